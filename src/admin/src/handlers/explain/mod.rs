//! `POST /v1/explain`: reports which rule matches a request, and why the other rules do not. The
//! request is evaluated against the live table or the table of an earlier revision.
//!
//! The checks that the proxy performs before matching also apply here. An invalid request target is
//! a validation error. If the proxy does not forward the request's method, no rule matches, and the
//! status and reason are reported in `refused`.

mod cache;
mod censor;
mod https;
mod owners;
mod question;
mod scripts;
mod stream;

use std::sync::Arc;

use axum::extract::Request;
use http::StatusCode;
use http::header::HOST;
use raftgate_api as api;
use raftgate_api::openapi::Right;
use raftgate_checks::Fact;
use raftgate_model::login::CALLBACK_PATH;
use raftgate_model::spec::Filter;
use raftgate_model::{Kind, Name, Revision};
use raftgate_table::decision::Target;
use raftgate_table::decision::{Decision, Ending, Facts, Obstacle};
use raftgate_table::policy::{self, Section};
use raftgate_table::{
    AttachedPolicy, Attachment, Bypass, CandidateReport, Matched, Service, Snapshot, is_grpc,
};

use self::question::Question;
use super::endpoints::{endpoint, files};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::body::{Received, offload};
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at, sorted, system_time};

const PASSED_ON: &str =
    "a TLS listener takes the new connections for this host; try the URL with tls://";
const BLOCKED: &str = "the client's address is blocked; see `raftgate block --list`";
const ONLY_FOR_LOGINS: &str = "the gateway accepts only the return from a login at this path";

/// `POST /v1/explain`
pub(crate) async fn post(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
    let (question, _share) = received.json().await?;
    if stream::is_asked(&question) {
        let mut report = stream::explain(&shared, &call.principal, &question).await?;
        owners::name(&shared.admin.cluster.state(), &mut report);
        if let Some(scope) = &call.principal.scope {
            censor::censor(&mut report, scope);
        }
        return Ok(ok_at(report.revision, &report));
    }
    let mut question = Question::read(
        &question,
        &shared.admin.listeners(),
        &shared.admin.settings.get().local,
    )
    .map_err(Problem::invalid)?;
    if let Some(scope) = &call.principal.scope {
        scope.check_request(&question.host, &question.path)?;
    }
    let snapshot = snapshot_at(&shared, question.revision).await?;
    let of_body = question.examine(&snapshot).err();
    let view = question.view();
    let node = shared.admin.node_listeners();
    let sharing = node.open.iter().filter(|it| {
        it.address == question.listener.address && it.address.port() != 0 && !it.role.is_udp()
    });
    let sharing: Vec<_> = sharing.cloned().collect();
    let is_passed_on = snapshot.stream_listener(&sharing, &question.host).is_some();
    let is_login_path = snapshot.has_logins() && question.path == CALLBACK_PATH;
    let routes = question.listener.routes();
    let mut explanation = snapshot.explain_among(routes, &view);
    let route = explanation
        .outcome
        .as_ref()
        .and_then(|outcome| Name::in_effect(&outcome.route).ok());
    let client = question.client().unwrap_or(question.source);
    let block = snapshot.blocks().of_address(client, route.as_ref());
    let refusal = is_passed_on
        .then_some((StatusCode::MISDIRECTED_REQUEST, PASSED_ON))
        .or(question.refusal())
        .or(block.map(|_| (StatusCode::FORBIDDEN, BLOCKED)))
        .or(is_login_path.then_some((StatusCode::BAD_REQUEST, ONLY_FOR_LOGINS)));
    let redirect = https::listener_redirect(&snapshot, &question).filter(|_| refusal.is_none());
    let refusal = refusal.or(of_body
        .filter(|_| redirect.is_none())
        .map(|body| (body.status(), body.detail())));
    if refusal.is_some() || redirect.is_some() {
        // The proxy responds to this request before it matches any rule.
        explanation.outcome = None;
        explanation.candidates = Vec::new();
        explanation.truncated = false;
        explanation.unmatched = None;
    }
    let matched = explanation
        .outcome
        .as_ref()
        .and_then(|_| Arc::clone(&snapshot).answer_among(routes, &view).ok());
    let grpc = refusal.is_none() && is_grpc(view.method, view.headers);
    let refusal = refusal.map(|(status, detail)| (status, detail.to_owned()));

    let mut report = api::Explanation {
        revision: explanation.revision,
        request: api::ExplainedRequest {
            listener: question.listener.name().to_owned(),
            host: view.host.to_owned(),
            path: view.path.to_owned(),
            method: view.method.to_string(),
        },
        outcome: explanation.outcome.map(candidate),
        candidates: explanation.candidates.into_iter().map(candidate).collect(),
        truncated: explanation.truncated,
        unmatched: explanation.unmatched,
        host_levels: explanation.host_levels,
        grpc,

        tls: question
            .is_secured
            .then(|| https::handshake(&snapshot, &question.listener, &question.host))
            .filter(|_| !is_passed_on),
        redirect,
        refused: refusal.map(|(status, detail)| api::Refusal {
            status: status.as_u16(),
            detail,
        }),
        ..api::Explanation::default()
    };
    if let Some(matched) = matched {
        describe_decision(&shared, &matched, &question, &call.principal, &mut report).await;
    }
    owners::name(&shared.admin.cluster.state(), &mut report);
    if let Some(scope) = &call.principal.scope {
        censor::censor(&mut report, scope);
    }
    Ok(ok_at(snapshot.revision, &report))
}

/// Adds the decision for the first backend, and the request that each backend gets.
async fn describe_decision(
    shared: &Shared,
    matched: &Matched,
    question: &Question,
    client: &Principal,
    report: &mut api::Explanation,
) {
    let table = &matched.snapshot;
    let request = question.view();
    let facts = question.facts(table);
    let choices = matched.resolve_all(&request, &facts);
    let chosen = choices.iter().find(|choice| choice.share > 0.0);
    let decisions = chosen.map(|choice| choice.usual()).unwrap_or_default();
    let Some(&first) = decisions.first() else {
        return;
    };
    let is_certain = choices.len() == 1 || !first.meets_guards;
    report.preflight = matches!(first.ending, Ending::Preflight);
    report.redirect = https::rule_redirect(matched, &first.ending, question).filter(|_| is_certain);
    if first.meets_guards {
        report.backends = backends(shared, table, matched);
        report.mirrors = mirrors(shared, table, matched);
        report.policies = policies(
            shared,
            matched,
            decisions.last().unwrap_or(&first),
            question,
            client,
        )
        .await;
    }
    for (index, backend) in report.backends.iter_mut().enumerate() {
        let facts = Facts {
            backend: Some(index),
            ..facts
        };
        if let Some(target) = matched.resolve(&request, &facts).reached() {
            describe_target(backend, &target, matched, question, client);
        }
    }
    let has_passed = report.policies.iter().all(|step| !step.refuses());
    // `outcome` and `backends` describe these problems.
    let is_described = |obstacle: &Obstacle<'_>| {
        matched.rule.unservable().is_some()
            || matches!(
                obstacle,
                Obstacle::MissingService(_) | Obstacle::MissingCertificate(..)
            )
    };
    let obstacle = first
        .obstacle()
        .filter(|obstacle| is_certain && has_passed && !is_described(obstacle));
    report.refused = obstacle.map(|obstacle| api::Refusal {
        status: obstacle.status().as_u16(),
        detail: with_remedy(&matched.snapshot, obstacle).render(
            "|a route outside the scope guards the request",
            &|kind, name| client.knows(kind, name),
        ),
    });
}

/// Adds the fallbacks, credentials, host and path with which a backend is called.
fn describe_target(
    backend: &mut api::Backend,
    target: &Target<'_>,
    matched: &Matched,
    question: &Question,
    client: &Principal,
) {
    backend.fallbacks = matched
        .snapshot
        .with_fallbacks(target.service)
        .skip(1)
        .map(|service| service.id.name.to_string())
        .filter(|name| client.sees(name))
        .collect();
    let credentials = target
        .service
        .spec
        .credentials
        .iter()
        .flat_map(|credentials| &credentials.headers);
    backend.credentials = credentials.map(|(name, _)| name.to_string()).collect();
    let keeps_host = !target.service.spec.sends_endpoint_host;
    let own_host = question
        .headers
        .get(HOST)
        .filter(|_| keeps_host)
        .and_then(|host| host.to_str().ok());
    backend.host = matched
        .host_for(Some(target))
        .or(own_host)
        .filter(|_| !target.fixes_host())
        .map(str::to_owned);
    let is_preserved = matched.rule.rule.preserves_path();
    backend.path = Some(
        matched
            .path_for(
                target,
                if is_preserved {
                    &question.sent_path
                } else {
                    &question.path
                },
            )
            .into_owned(),
    );
}

fn candidate(report: CandidateReport) -> api::Candidate {
    let passed_over = report.passed_over.map(|reason| api::PassedOver {
        condition: sorted(&reason.condition)
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        detail: reason.detail,
    });
    api::Candidate {
        kind: report.kind.to_owned(),
        route: report.route,
        rule: report.rule,
        rule_name: report.rule_name,
        match_index: report.match_index,
        host: report.host,
        path: report.path,
        unservable: report.unservable,
        passed_over,
        managed_by: None,
    }
}

/// Returns the live table, or rebuilds the table of an earlier revision by undoing later changes.
async fn snapshot_at(
    shared: &Shared,
    revision: Option<Revision>,
) -> Result<Arc<Snapshot>, Problem> {
    let live = shared.admin.live.load();
    let Some(revision) = revision.filter(|revision| *revision != live.revision) else {
        return Ok(live);
    };
    let state = shared.admin.cluster.state();
    if revision > live.revision {
        let detail = format!(
            "revision {revision} is not live on this node yet (the live revision is {})",
            live.revision
        );
        return Err(Problem::not_found(detail).at(live.revision));
    }
    let newest = state.revision();
    let gone = move || {
        Problem::gone(format!(
            "the history no longer contains the changes after revision {revision}"
        ))
        .at(newest)
    };
    offload(usize::MAX, move || {
        let present = state.at(live.revision).ok_or_else(gone)?;
        let past = state.at(revision).ok_or_else(gone)?;
        Ok(Arc::new(live.updated(&present, &past)))
    })
    .await
}

/// Lists the backends of the matching rule.
fn backends(shared: &Shared, snapshot: &Snapshot, matched: &Matched) -> Vec<api::Backend> {
    let is_redirect = |filter: &Filter| matches!(filter, Filter::RequestRedirect(_));
    let references = matched
        .rule
        .rule
        .backend_refs
        .iter()
        .map(|reference| api::Backend {
            target: service(shared, snapshot, &reference.name),
            weight: reference.weight,
            redirects: reference.filters.iter().any(is_redirect),
            ..api::Backend::default()
        });
    references.collect()
}

/// Lists the mirrors of the matching rule and the fraction of requests that each receives.
fn mirrors(shared: &Shared, snapshot: &Snapshot, matched: &Matched) -> Vec<api::Mirror> {
    let mirrors = matched
        .rule
        .rule
        .filters
        .iter()
        .filter_map(|filter| match filter {
            Filter::RequestMirror(mirror) => Some(mirror),
            _ => None,
        });
    let mirrors = mirrors.map(|mirror| api::Mirror {
        target: service(shared, snapshot, &mirror.service),
        fraction: api::Fraction {
            numerator: mirror.share.numerator,
            denominator: mirror.share.denominator,
        },
    });
    mirrors.collect()
}

/// Evaluates the policies of a decision step by step.
async fn policies(
    shared: &Shared,
    matched: &Matched,
    decision: &Decision<'_>,
    question: &Question,
    client: &Principal,
) -> Vec<api::PolicyStep> {
    let snapshot = &matched.snapshot;
    let passed = decision
        .target
        .map_or_else(Vec::new, |target| matched.services_to(&target));
    let service = passed.first().copied();
    let chain = &decision.policies;
    let policy_request = policy::Question {
        method: &question.method,
        headers: &question.headers,
        query: question.query.as_deref(),
        host: &question.host,
        matched,
        client: question.client(),
        certificate: None,
        consumers: snapshot.consumers(),
    };
    let may_test = client.scope.is_none() && Right::Write.roles().contains(&client.role);
    let (mut steps, result) =
        policy::explain_passed(chain, &policy_request, &shared.checks, may_test).await;
    for step in &mut steps {
        let login = chain
            .get(step.policy)
            .and_then(|it| snapshot.login(&it.name));
        if let Some(details) = step.verdict.details.as_mut().filter(|_| login.is_some())
            && details.ends_with(policy::NO_CREDENTIAL)
        {
            *details += "; a browser is sent to the provider instead";
        }
    }
    let of_quotas = result
        .as_ref()
        .filter(|_| may_test)
        .map(|passed| super::usage::steps(shared, snapshot, chain, &passed.callers));
    let of_cache = cache::step(matched, chain, question, result.as_ref(), service);
    steps.extend(scripts::steps(matched, chain, service, question, result, client).await);
    let describe = |steps| policy_steps(steps, chain, &passed, question.listener.name());
    let of_cache = describe(Vec::from_iter(of_cache))
        .into_iter()
        .map(|step| api::PolicyStep {
            section: Some("cache".to_owned()),
            ..step
        });
    let of_quotas = describe(of_quotas.unwrap_or_default())
        .into_iter()
        .map(|step| api::PolicyStep {
            section: Some("quota".to_owned()),
            ..step
        });
    describe(steps)
        .into_iter()
        .chain(of_quotas)
        .chain(of_cache)
        .collect()
}

/// Describes the steps of the policies in `chain`, which belong to these services and this listener.
fn policy_steps(
    steps: Vec<policy::CheckedStep>,
    chain: &[AttachedPolicy],
    passed: &[&Service],
    listener: &str,
) -> Vec<api::PolicyStep> {
    let steps = steps.into_iter().filter_map(|step| {
        let attached = chain.get(step.policy)?;
        let from = match attached.from {
            Attachment::Rule(filter) => format!("filter {filter} of the rule"),
            Attachment::Route => "route".to_owned(),
            Attachment::Service => {
                let index = passed
                    .iter()
                    .position(|it| it.spec.policies.contains(&attached.name))?;
                let condition = if index > 0 {
                    ", if the file is missing"
                } else {
                    ""
                };
                format!("service {}{condition}", passed[index].id.name)
            }
            Attachment::Listener => format!("listener {listener}"),
        };
        Some(api::PolicyStep {
            policy: attached.name.to_string(),
            managed_by: None,
            from,
            // A script runs outside the order of the sections.
            section: step
                .section
                .map(Section::as_str)
                .or((!attached.is_missing()).then_some("script"))
                .map(str::to_owned),
            verdict: step.verdict,
        })
    });
    steps.collect()
}

/// Describes a service that a rule refers to. If the service exists, the description includes this
/// node's view of its endpoints.
fn service(shared: &Shared, snapshot: &Snapshot, name: &Name) -> api::ReferencedService {
    let service = snapshot.service(name);
    let endpoints = service.map(|service| {
        shared
            .admin
            .endpoints
            .endpoints(service)
            .iter()
            .map(endpoint)
            .collect::<Vec<_>>()
    });
    let client_certificate = service
        .and_then(|service| service.spec.client_certificate())
        .map(|certificate| api::ClientCertificate {
            name: certificate.to_string(),
            served: snapshot.certificate(certificate).is_some(),
        });
    let open_until = service.and_then(|service| shared.admin.endpoints.open_until(service));
    api::ReferencedService {
        service: name.to_string(),
        exists: service.is_some(),
        endpoints,
        protocol: service.map(|service| service.spec.protocol.as_str().to_owned()),
        files: files(snapshot, name),
        backend_policy: None,
        client_certificate,
        breaker_open_until: open_until.map(system_time),
    }
}

/// Describes an obstacle, with the option that removes it if it comes from a fixed response.
fn with_remedy(table: &Snapshot, obstacle: &Obstacle<'_>) -> Fact {
    match obstacle {
        Obstacle::Ambiguous(Bypass::Guarded {
            policy: Some(name), ..
        }) if table
            .policy(name)
            .is_some_and(|policy| policy.spec.respond.is_some()) =>
        {
            format!("{obstacle}; if its response hides nothing, set `respond.hidesNothing`").into()
        }
        Obstacle::GuardedCall(rule, policy) | Obstacle::Detached(rule, policy) => {
            Fact::from(obstacle.to_string())
                .revealing(rule.kind(), &rule.route)
                .revealing(Kind::Policy, policy)
        }
        _ => obstacle.to_string().into(),
    }
}
