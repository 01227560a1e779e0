//! Removes the resources of other teams from an explanation.

use raftgate_api as api;
use raftgate_model::Kind;
use raftgate_model::access::Scope;
use raftgate_model::secret_text::HIDDEN;

/// Keeps the routes that the scope owns. The client still learns that another route or policy
/// decides about its request, but not which one or why.
pub(super) fn censor(report: &mut api::Explanation, scope: &Scope) {
    let is_own = |candidate: &api::Candidate| scope.owns(&candidate.route);
    let has_own_outcome = report.outcome.as_ref().is_some_and(is_own);
    report
        .candidates
        .retain(|candidate| is_own(candidate) || candidate.passed_over.is_none());
    for candidate in report.outcome.iter_mut().chain(&mut report.candidates) {
        if !is_own(candidate) {
            *candidate = api::Candidate {
                kind: std::mem::take(&mut candidate.kind),
                route: HIDDEN.to_owned(),
                host: HIDDEN.to_owned(),
                path: HIDDEN.to_owned(),
                ..api::Candidate::default()
            };
        }
        if let Some(reason) = &mut candidate.passed_over
            && reason.condition == "precedence"
            && !has_own_outcome
        {
            "a route outside the scope wins".clone_into(&mut reason.detail);
        }
    }
    if let Some(reason) = &mut report.unmatched {
        "no rule matches the request".clone_into(reason);
    }
    if let Some(refusal) = report.refused.as_mut().filter(|it| it.status == 400) {
        "the path is another spelling of a path that a policy guards"
            .clone_into(&mut refusal.detail);
    }
    let certificate = report.tls.iter_mut().flat_map(|tls| &mut tls.certificate);
    for name in certificate.filter(|name| !scope.knows(Kind::Certificate, name)) {
        HIDDEN.clone_into(name);
    }
    if !has_own_outcome {
        report.redirect.take_if(|_| report.outcome.is_some());
        if let Some(refusal) = report
            .refused
            .as_mut()
            .filter(|refusal| refusal.status >= 500 && report.outcome.is_some())
        {
            "a route outside the scope cannot serve the request".clone_into(&mut refusal.detail);
        }
        report.backends.clear();
        report.mirrors.clear();
        report.policies.clear();
    }
    let backends = report.backends.iter_mut().map(|it| &mut it.target);
    for target in backends.chain(report.mirrors.iter_mut().map(|it| &mut it.target)) {
        if !scope.owns(&target.service) {
            target.endpoints = None;
            target.files = target.files.take().map(|_| "files".to_owned());
            target.client_certificate = None;
            target.backend_policy = None;
        }
    }
    for step in &mut report.policies {
        if !scope.knows(Kind::Policy, &step.policy) {
            HIDDEN.clone_into(&mut step.policy);
            step.managed_by = None;
        }
        if !scope.owns(&step.policy) {
            step.hide_details();
        }
    }
}
