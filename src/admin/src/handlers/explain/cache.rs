//! Describes how an explained request would use the cache.

use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use raftgate_model::spec::Filter;
use raftgate_model::step_verdict::StepResult::{NotRun, Passes};
use raftgate_table::policy::{
    CheckedStep, Passed, cache_bypass, has_unkeyed_cookie, identity_by_rule,
    keeping_needed_headers, may_be_credential, remove_ignored,
};
use raftgate_table::{AttachedPolicy, Matched, Service};

use super::Question;

/// Returns the step of the policy whose cache applies. `passed` is `None` if a guard refuses the request.
pub(super) fn step(
    matched: &Matched,
    chain: &[AttachedPolicy],
    question: &Question,
    passed: Option<&Passed>,
    service: Option<&Service>,
) -> Option<CheckedStep> {
    let table = &matched.snapshot;
    let (policy, settings) = table.cache_of(chain)?;
    let rule = &matched.rule.rule;
    let of_policies = chain
        .iter()
        .filter_map(|it| it.spec())
        .flat_map(|it| &it.filters);
    let filters = rule
        .filters
        .iter()
        .chain(rule.backend_refs.iter().flat_map(|it| &it.filters))
        .chain(of_policies);
    let settings = keeping_needed_headers(settings, matched, chain, filters.clone());
    let mut headers = question.headers.clone();
    let persistence = matched.rule.rule.session_persistence();
    let by_match = persistence.and_then(|it| {
        it.name_by_match(
            &matched.rule.route,
            &matched.rule.rule,
            matched.rule.rule_index,
        )
    });
    let own_cookie = by_match.as_deref().or(persistence.map(|it| it.name()));
    remove_ignored(&settings.key, own_cookie, &mut headers);
    let headers = &headers;
    let has_body = headers.contains_key(TRANSFER_ENCODING)
        || headers.get(CONTENT_LENGTH).is_some_and(|it| it != "0");
    let of_files = service
        .and_then(|service| service.spec.files.as_ref())
        .map(|_| "files are not cached");

    let identity = identity_by_rule(
        passed.is_some_and(|it| !it.callers.is_empty()),
        chain,
        &settings.key,
        filters.clone(),
    );
    let set = filters.filter_map(|filter| match filter {
        Filter::RequestHeaderModifier(it) => Some(it.set.iter().chain(&it.add).map(|it| &it.name)),
        _ => None,
    });
    let credential = headers
        .keys()
        .chain(set.flatten())
        .find(|it| may_be_credential(it) && !settings.key.covers(it));
    let credential = credential.map(|name| format!("{name} may be a credential"));
    let identity = identity.or(credential.as_deref());
    let otherwise = if settings.is_per_caller {
        "; others are stored per caller"
    } else {
        ""
    };
    let of_scripts = if table.scripts(chain).is_empty() {
        ""
    } else {
        "; if a script changes or reads a header, only with `public` or `s-maxage`"
    };
    let verdict = match (
        cache_bypass(&question.method, headers, has_body).or(of_files),
        identity,
    ) {
        _ if passed.is_none() => NotRun.with("reached"),
        (Some(reason), _) => Passes.because(format!("bypasses the cache, because {reason}")),
        (_, Some(reason)) => Passes.because(format!(
            "shares only responses with `public` or `s-maxage`, because {reason}{otherwise}"
        )),
        _ if has_unkeyed_cookie(&settings.key, headers) => Passes.because(format!(
            "stores only responses with `public` or `s-maxage`, because the request has \
             cookies{otherwise}"
        )),
        _ if settings.ttl_for(200).is_none_or(|it| it.is_zero()) => Passes.because(format!(
            "uses the cache for responses that state a lifetime{of_scripts}"
        )),
        _ => Passes.because(format!("uses the cache{of_scripts}")),
    };

    Some(CheckedStep {
        policy,
        section: None,
        verdict,
    })
}
