//! Runs the scripts of an explained request. Their output can reveal their secrets, so only their
//! editors get it.

use std::sync::Arc;

use super::Question;
use crate::access::Principal;
use crate::api::openapi::Right;
use crate::policy::{Passed, Step};
use crate::protocol::body::offload;
use crate::script::{self, Facts, Job, Message, Start};
use crate::table::{AttachedPolicy, Matched};

/// Returns a step for each script. `passed` is `None` if an earlier step refuses the request.
pub(super) async fn steps(
    matched: &Matched,
    chain: &[AttachedPolicy],
    question: &Question,
    passed: Option<Passed>,
    client: &Principal,
) -> Vec<Step> {
    let facts = Arc::new(Facts {
        protocol: "HTTP/1.1",
        is_https: question.is_secured,
        client: question.client(),
        peer: question.client(),
        route: Some(matched.rule.route.clone()),
        caller: passed
            .iter()
            .flat_map(|it| &it.callers)
            .next()
            .map(|it| it.for_scripts()),
        ..Facts::default()
    });
    let query = question.query.as_ref().map(|query| format!("?{query}"));
    let target = format!("{}{}", question.path, query.unwrap_or_default())
        .parse()
        .ok();
    let mut request = passed.and(target).map(|target| {
        Message::new(
            Start::Request(question.method.clone(), target),
            question.headers.clone(),
            true,
        )
    });
    let mut steps = Vec::new();
    for (attached, script) in matched.snapshot.scripts(chain) {
        let is_editor =
            Right::Write.roles().contains(&client.role) && client.sees(attached.name.as_str());
        let verdict = match request.take() {
            None => "not reached".to_owned(),
            Some(message) if !is_editor => {
                request = Some(message);
                "not checked: only an editor of the policy can run its script".to_owned()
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
                (verdict, request) = explained
                    .unwrap_or_else(|_| ("not checked: the node is stopping".to_owned(), None));
                verdict
            }
        };
        let policy = chain
            .iter()
            .position(|it| it.name == attached.name)
            .unwrap_or_default();
        steps.push(Step {
            policy,
            section: None,
            verdict,
        });
    }
    steps
}
