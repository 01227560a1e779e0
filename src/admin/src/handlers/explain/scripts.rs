//! Runs the scripts of an explained request. Their output can reveal their secrets, so only their
//! editors get it.

use std::sync::Arc;

use http::Uri;
use raftgate_api::openapi::Right;
use raftgate_model::spec::Filter;
use raftgate_model::step_verdict::StepResult::NotRun;
use raftgate_script::{self as script, Facts, Job, Message};
use raftgate_table::policy::{CheckedStep, IdentityHeaders, Passed, hide};
use raftgate_table::{AttachedPolicy, Matched, Service};

use super::Question;
use crate::access::Principal;
use crate::protocol::body::offload;

/// Returns the request as the policies leave it.
fn request_of(question: &Question, passed: &Passed, identity: &IdentityHeaders) -> Option<Message> {
    let query = question.query.as_ref().map(|query| format!("?{query}"));
    let mut uri: Uri = format!("{}{}", question.path, query.unwrap_or_default())
        .parse()
        .ok()?;
    let mut headers = question.headers.clone();
    identity.remove_forged(&mut headers);
    hide(&passed.hidden, &mut headers, &mut uri);
    identity.remove_replaced(&mut headers);
    let target = uri.into_parts().path_and_query?;
    Some(script::rehearsed_request(
        question.method.clone(),
        target,
        headers,
    ))
}

fn is_path_fixed(matched: &Matched, service: Option<&Service>) -> bool {
    let rule = &matched.rule.rule;

    let of_backend = rule
        .backend_refs
        .iter()
        .filter(|it| service.is_some_and(|own| own.id.name == it.name));
    let mut filters = rule
        .filters
        .iter()
        .chain(of_backend.flat_map(|it| &it.filters));
    service.is_some_and(|service| service.spec.files.is_some())
        || filters.any(|it| matches!(it, Filter::UrlRewrite(it) if it.path.is_some()))
}

/// Returns a step for each script. `passed` is `None` if an earlier step refuses the request.
pub(super) async fn steps(
    matched: &Matched,
    chain: &[AttachedPolicy],
    service: Option<&Service>,
    question: &Question,
    passed: Option<Passed>,
    client: &Principal,
) -> Vec<CheckedStep> {
    let identity = IdentityHeaders::of(&matched.snapshot, chain, service);
    let mut request = passed
        .as_ref()
        .and_then(|it| request_of(question, it, &identity));
    let facts = Arc::new(Facts {
        client: question.client(),
        peer: Some(question.source),
        route: Some(matched.rule.route.clone()),
        caller: passed
            .iter()
            .flat_map(|it| &it.callers)
            .next()
            .map(|it| it.for_scripts()),
        identity_headers: identity.names,
        is_path_fixed: is_path_fixed(matched, service),
        ..request.as_ref().map(Facts::of).unwrap_or_default()
    });
    let mut steps = Vec::new();
    for (attached, script) in matched.snapshot.scripts(chain) {
        let is_editor =
            Right::Write.roles().contains(&client.role) && client.sees(attached.name.as_str());
        let verdict = match request.take() {
            None => NotRun.with("reached"),
            Some(message) if !is_editor => {
                request = Some(message);
                NotRun
                    .with("checked")
                    .because("only an editor of the policy can run its script")
            }
            Some(message) => {
                let job = Job::new(
                    attached.name.clone(),
                    Arc::clone(script),
                    Arc::clone(&facts),
                    message,
                );
                let explained = offload(usize::MAX, move || Ok(script::explain(job))).await;
                let verdict;
                (verdict, request) = explained.unwrap_or_else(|_| {
                    (NotRun.with("checked").because("the node is stopping"), None)
                });
                verdict
            }
        };
        let policy = chain
            .iter()
            .position(|it| it.name == attached.name)
            .unwrap_or_default();
        steps.push(CheckedStep {
            policy,
            section: None,
            verdict,
        });
    }
    steps
}
