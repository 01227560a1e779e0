//! `POST /v1/explain`: reports which rule matches a request, and why the other rules do not. The
//! request is evaluated against the live table or the table of an earlier revision.
//!
//! The checks that the proxy performs before matching also apply here. An invalid request target is
//! a validation error. If the proxy does not forward the request's method, no rule matches, and the
//! status and reason are reported in `refused`.

mod cache;
mod censor;
mod https;
mod scripts;
mod stream;

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version, header};
use serde_json::Value;

use super::endpoints::{endpoint, files};
use crate::Shared;
use crate::access::Principal;
use crate::api::openapi::Right;
use crate::api::{self, field_names};
use crate::config::LocalConfig;
use crate::listeners::Listener;
use crate::model::client_info::{self, ClientInfo};
use crate::model::login::CALLBACK_PATH;
use crate::model::path::{
    EscapedSlashes, PRESERVED_DOTS, PathError, SlashRefusal, check_slashes, escaped_for_clients,
    has_dot_segment, is_whole_server, normalize,
};
use crate::model::redirect::HttpsRedirect;
use crate::model::spec::{FieldError, Filter};
use crate::model::{MethodRefusal, Name, Revision, hostname};
use crate::policy::{self, Section, client_address};
use crate::protocol::body::{Received, offload};
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::{json_at, sorted, system_time};
use crate::table::{
    AttachedPolicy, Attachment, CandidateReport, Matched, OpenListener, RequestView, Service,
    Snapshot, is_grpc,
};
use crate::write::content::{Fields, at, type_of};

/// The client address to assume if `sourceAddress` is absent.
const SOURCE_DEFAULT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

const PASSED_ON: &str =
    "a TLS listener takes the new connections for this host; try the URL with tls://";
const ONLY_FOR_LOGINS: &str = "the gateway accepts only the return from a login at this path";

/// `POST /v1/explain`
pub(crate) async fn post(
    State(shared): State<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.bodies, call.deadline).await?;
    let (question, _share) = received.json().await?;
    if stream::is_asked(&question) {
        let mut report = stream::explain(&shared, &call.principal, &question).await?;
        name_owner(&shared, &mut report);
        if let Some(scope) = &call.principal.scope {
            censor::censor(&mut report, &call.principal, scope);
        }
        return Ok(json_at(StatusCode::OK, report.revision, &report));
    }
    let question = Question::read(
        &question,
        &shared.admin.listeners(),
        &shared.admin.live.local_config(),
    )
    .map_err(Problem::invalid)?;
    if let Some(scope) = &call.principal.scope {
        scope.check_request(&question.host, &question.path)?;
    }
    let snapshot = snapshot_at(&shared, question.revision).await?;
    let view = question.view();
    let node = shared.admin.node_listeners();
    let sharing = node
        .open
        .iter()
        .filter(|it| it.address == question.listener.address && it.address.port() != 0);
    let sharing: Vec<_> = sharing.cloned().collect();
    let is_passed_on = snapshot.stream_listener(&sharing, &question.host).is_some();
    let is_login_path = snapshot.has_logins() && question.path == CALLBACK_PATH;
    let refusal = is_passed_on
        .then_some((StatusCode::MISDIRECTED_REQUEST, PASSED_ON))
        .or(question.refusal())
        .or(is_login_path.then_some((StatusCode::BAD_REQUEST, ONLY_FOR_LOGINS)));
    let mut explanation = snapshot.explain(&view);
    let redirect = https::listener_redirect(&snapshot, &question).filter(|_| refusal.is_none());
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
        .and_then(|_| snapshot.find(&view));
    let bypass = matched.as_ref().and_then(|it| question.path_refusal(it));
    let is_preflight = matched
        .as_ref()
        .is_some_and(|matched| matched.responds_to_preflight(&view));
    let grpc = refusal.is_none() && is_grpc(view.method, view.headers);
    let refusal = refusal.map(|(status, detail)| (status, detail.to_owned()));
    let refusal = refusal.or(bypass.map(|bypass| (StatusCode::BAD_REQUEST, bypass)));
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
        preflight: is_preflight,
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
    if let Some(matched) = matched.filter(|_| report.refused.is_none() && !is_preflight) {
        report.redirect = https::rule_redirect(&matched, &question);
        report.backends = backends(&shared, &snapshot, &matched);
        report.mirrors = mirrors(&shared, &snapshot, &matched);
        report.policies = policies(&shared, &snapshot, &matched, &question, &call.principal).await;
    }
    name_owner(&shared, &mut report);
    if let Some(scope) = &call.principal.scope {
        censor::censor(&mut report, &call.principal, scope);
    }
    Ok(json_at(StatusCode::OK, snapshot.revision, &report))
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

/// Evaluates the applicable policies step by step. If the rule has several backends, only the first
/// backend's policies are included.
async fn policies(
    shared: &Shared,
    snapshot: &Snapshot,
    matched: &Matched,
    question: &Question,
    client: &Principal,
) -> Vec<api::PolicyStep> {
    let service = matched
        .rule
        .rule
        .backend_refs
        .iter()
        .find(|backend| backend.weight > 0);
    let service = service.and_then(|backend| snapshot.service(&backend.name));
    let passed = Vec::from_iter(
        service
            .into_iter()
            .flat_map(|it| snapshot.with_fallbacks(it)),
    );
    let chain = snapshot.policy_chain_through(&matched.rule, question.listener.name(), &passed);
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
        policy::explain_passed(&chain, &policy_request, &shared.checks, may_test).await;
    for step in &mut steps {
        let login = chain
            .get(step.policy)
            .and_then(|it| snapshot.login(&it.name));
        if login.is_some() && step.verdict.ends_with(policy::NO_CREDENTIAL) {
            step.verdict += "; a browser is sent to the provider instead";
        }
    }
    let of_cache = cache::step(
        matched,
        &chain,
        question,
        result.as_ref(),
        service.map(|it| &**it),
    );
    steps.extend(scripts::steps(matched, &chain, question, result, client).await);
    let describe = |steps| policy_steps(steps, &chain, &passed, question.listener.name());
    let of_cache = describe(Vec::from_iter(of_cache))
        .into_iter()
        .map(|step| api::PolicyStep {
            section: Some("cache".to_owned()),
            ..step
        });
    describe(steps).into_iter().chain(of_cache).collect()
}

/// Describes the steps of the policies in `chain`, which belong to these services and this listener.
fn policy_steps(
    steps: Vec<policy::Step>,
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
            from,
            // A script has no `Section`, because that type is released.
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
        protocol: service.map(|service| match snapshot.service_options(name) {
            Some(options) if options.is_tcp => "tcp".to_owned(),
            _ => service.spec.protocol.as_str().to_owned(),
        }),
        files: files(snapshot, name),
        client_certificate,
        breaker_open_until: open_until.map(system_time),
    }
}

/// The request to explain.
#[derive(Debug)]
struct Question {
    listener: OpenListener,
    /// Whether any listener on the address accepts the host.
    is_accepted: bool,
    is_secured: bool,
    redirect_to_https: Option<HttpsRedirect>,
    host: String,
    path: String,
    /// Whether the path has a `%2F` that is forwarded only if its decoded form is safe.
    has_checked_slash: bool,
    /// Whether the path had a dot segment before it was normalised.
    has_dot_segment: bool,
    query: Option<String>,
    method: Method,
    headers: HeaderMap,
    /// The listener's trusted proxies.
    trusted_proxies: Vec<(IpAddr, u8)>,
    /// The revision to evaluate, or `None` for the live one.
    revision: Option<Revision>,
}

impl Question {
    fn read(
        body: &Value,
        listeners: &[Listener],
        local: &LocalConfig,
    ) -> Result<Question, Vec<FieldError>> {
        let fields = Fields::read(body, "", field_names::<api::ExplainRequest>())?;
        Question::of(&fields, listeners, local).map_err(|error| vec![error])
    }

    fn of(
        fields: &Fields<'_>,
        listeners: &[Listener],
        local: &LocalConfig,
    ) -> Result<Question, FieldError> {
        let method = fields
            .get("method")
            .map_or(Ok("GET"), |_| fields.string("method"))?;
        let method = method
            .parse()
            .map_err(|_| at("/method", format!("{method:?} is not a method")))?;
        let mut headers = headers(fields.get("headers"))?;
        let url = fields.string("url")?;
        if url.contains('#') {
            return Err(at(
                "/url",
                "a fragment (`#...`) is never sent to a server; remove it",
            ));
        }
        let uri: Uri = escaped_for_clients(url)
            .parse()
            .map_err(|error| at("/url", format!("is not a URL: {error}")))?;
        if let Some(scheme) = uri
            .scheme_str()
            .filter(|scheme| !["http", "https"].contains(scheme))
        {
            return Err(at(
                "/url",
                format!("the URL scheme must be http, https, tcp or tls, not {scheme}"),
            ));
        }
        let named = listener(fields, &uri, listeners)?;
        let host = host(&uri, &mut headers)?;
        let taking = taking(named, listeners, &host);
        let listener = taking.unwrap_or(named);
        set_forwarding_headers(&mut headers, listener, source(fields)?)?;
        let normal = normalize(uri.path(), listener.escaped_slashes);
        let has_checked_slash =
            normal == Err(PathError::EscapedSlash) && local.checks_slashes.contains(&listener.name);
        let path = match is_whole_server(&method, uri.path()) {
            true => Ok(Cow::Borrowed("*")),
            false if has_checked_slash => normalize(uri.path(), EscapedSlashes::Keep),
            false => normal,
        };
        let path = path.map_err(|error| at("/url", error.to_string()))?;
        if has_checked_slash {
            check_slashes(&path).map_err(|refusal| at("/url", refusal.detail()))?;
        }
        Ok(Question {
            listener: listener.open.clone(),
            is_accepted: taking.is_some(),
            is_secured: listener.tls,
            redirect_to_https: listener.redirect_to_https,
            host,
            path: path.into_owned(),
            has_checked_slash,
            has_dot_segment: has_dot_segment(uri.path()),
            query: uri.query().map(str::to_owned),
            method,
            headers,
            trusted_proxies: listener.trusted_proxies.clone(),
            revision: revision(fields)?,
        })
    }

    /// Returns the error response, if any, that the proxy sends before matching rules.
    fn refusal(&self) -> Option<(StatusCode, &'static str)> {
        let refusal =
            MethodRefusal::of(&self.method).map(|refusal| (refusal.status(), refusal.detail()));
        refusal.or((!self.is_accepted).then_some((
            StatusCode::NOT_FOUND,
            "no listener on this address accepts the host",
        )))
    }

    /// Returns the reason why the proxy refuses the path for the rule that it matches.
    fn path_refusal(&self, matched: &Matched) -> Option<String> {
        let view = self.view();
        let is_preserved = matched.rule.options().is_some_and(|it| it.preserves_path);
        match matched.bypass(&view) {
            Some(bypass) => Some(bypass.to_string()),
            None if self.has_checked_slash && matched.leads_elsewhere(&view) => {
                let reading = matched.foreign_reading(&view).map(|(path, other)| {
                    let index = other.rule_index;
                    format!(" ({path} reaches rule {index} of route {})", other.route)
                });
                Some(SlashRefusal::Elsewhere.detail().to_owned() + &reading.unwrap_or_default())
            }
            None => (is_preserved && self.has_dot_segment).then(|| PRESERVED_DOTS.to_owned()),
        }
    }

    fn client(&self) -> Option<IpAddr> {
        client_address(&self.headers, &self.trusted_proxies)
    }

    fn view(&self) -> RequestView<'_> {
        RequestView {
            listener: self.listener.in_requests(),
            host: &self.host,
            path: &self.path,
            query: self.query.as_deref(),
            method: &self.method,
            headers: &self.headers,
        }
    }
}

fn revision(fields: &Fields<'_>) -> Result<Option<Revision>, FieldError> {
    let Some(value) = fields.get("revision") else {
        return Ok(None);
    };
    let number = value.as_u64().ok_or_else(|| {
        at(
            "/revision",
            format!("expected a revision, found {}", type_of(value)),
        )
    })?;
    Ok(Some(Revision(number)))
}

/// Returns the client address of the request.
fn source(fields: &Fields<'_>) -> Result<IpAddr, FieldError> {
    if fields.get("sourceAddress").is_none() {
        return Ok(SOURCE_DEFAULT);
    }
    let text = fields.string("sourceAddress")?;
    text.parse()
        .map_err(|_| at("/sourceAddress", format!("{text:?} is not an IP address")))
}

/// Sets the forwarding headers as the proxy does before matching. Assumes that there is no client
/// certificate.
fn set_forwarding_headers(
    headers: &mut HeaderMap,
    listener: &Listener,
    source: IpAddr,
) -> Result<(), FieldError> {
    // The proxy does not match rules for a request without a host.
    let Some(authority) = headers.get(header::HOST).cloned() else {
        return Ok(());
    };
    let address = HeaderValue::try_from(source.to_string())
        .map_err(|_| at("/sourceAddress", "not a valid header value"))?;
    let is_trusted = client_info::belongs_to(&listener.trusted_proxies, source);
    let makes_claims = headers
        .keys()
        .any(|name| client_info::is_claim(name.as_str()));
    client_info::set_client_certificate(headers, None, is_trusted);
    let sender = ClientInfo {
        address: &address,
        is_trusted,
        is_secured: listener.tls,
        makes_claims,
        version: Version::HTTP_11,
    };
    client_info::set_forwarded(headers, &authority, true, sender);
    if let Some(port) = listener
        .open
        .role
        .port
        .filter(|_| !(is_trusted && makes_claims))
    {
        headers.insert(client_info::X_FORWARDED_PORT, port.into());
    }
    Ok(())
}

/// Returns the listener named in the request. Falls back to the listener on the URL's port,
/// then to the first listener with the URL's scheme, and then to the first listener.
fn listener<'a>(
    fields: &Fields<'_>,
    uri: &Uri,
    listeners: &'a [Listener],
) -> Result<&'a Listener, FieldError> {
    let given = fields
        .get("listener")
        .map(|_| fields.string("listener"))
        .transpose()?;
    let is_ipv6 = uri.host().is_some_and(|host| host.starts_with('['));
    let is_https = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let at_port = listeners
        .iter()
        .filter(|listener| listener.open.port() == port || listener.address.port() == port);
    let found = match given {
        Some(name) => listeners.iter().find(|listener| listener.name == name),
        None => at_port
            .min_by_key(|listener| listener.address.is_ipv6() != is_ipv6)
            .or_else(|| listeners.iter().find(|listener| listener.tls == is_https))
            .or(listeners.first()),
    };
    found.ok_or_else(|| {
        let known: Vec<&str> = listeners
            .iter()
            .map(|listener| listener.name.as_str())
            .collect();
        at(
            "/listener",
            format!(
                "this node has no such listener; available listeners: {}",
                known.join(", ")
            ),
        )
    })
}

/// Among the listeners on the same address as `named`, returns the one with the most specific
/// hostname that accepts `host`.
fn taking<'a>(named: &'a Listener, listeners: &'a [Listener], host: &str) -> Option<&'a Listener> {
    let shares = |other: &Listener| {
        other.name == named.name || (other.address == named.address && named.address.port() != 0)
    };
    hostname::taking(
        listeners.iter().filter(|other| shares(other)),
        |other| other.hostname.as_deref(),
        host,
    )
}

/// Returns the host from the URL, falling back to the `Host` header. The host is normalized in the
/// same way as in the proxy: it is lowercased, and any port or trailing dot is removed. Stores the
/// original authority in `Host`.
fn host(uri: &Uri, headers: &mut HeaderMap) -> Result<String, FieldError> {
    if let Some(authority) = uri.authority() {
        let field = HeaderValue::from_str(authority.as_str())
            .map_err(|_| at("/url", "the host is not a valid header value"))?;
        headers.insert(header::HOST, field);
    }
    let path = if uri.authority().is_some() {
        "/url"
    } else {
        "/headers/host"
    };
    let mut given = headers.get_all(header::HOST).iter();
    let Some(field) = given.next() else {
        return Ok(String::new());
    };
    if given.next().is_some() {
        return Err(at(
            path,
            "duplicate Host header; the proxy would respond with 400",
        ));
    }
    let host = field.to_str().ok().and_then(hostname::host_of);
    let host = host.ok_or_else(|| {
        at(
            path,
            format!("{field:?} is not a valid host and port; the proxy would respond with 400"),
        )
    })?;
    Ok(hostname::without_dot(host).to_ascii_lowercase())
}

/// Parses an object that maps header names to a value or a list of values.
fn headers(value: Option<&Value>) -> Result<HeaderMap, FieldError> {
    let mut headers = HeaderMap::new();
    let Some(value) = value else {
        return Ok(headers);
    };
    let object = value.as_object().ok_or_else(|| {
        at(
            "/headers",
            format!("expected an object, found {}", type_of(value)),
        )
    })?;
    for (text, values) in object {
        let path = format!("/headers/{text}");
        let name =
            HeaderName::from_bytes(text.as_bytes()).map_err(|_| at(&path, "not a header name"))?;
        let values = values
            .as_array()
            .map_or(std::slice::from_ref(values), Vec::as_slice);
        for value in values {
            let text = value.as_str().ok_or_else(|| {
                at(
                    &path,
                    format!("expected a string, found {}", type_of(value)),
                )
            })?;
            let value = HeaderValue::from_str(text).map_err(|_| at(&path, "not a header value"))?;
            let appended = headers.try_append(name.clone(), value);
            appended.map_err(|_| at("/headers", "too many headers"))?;
        }
    }
    Ok(headers)
}

/// Adds the Kubernetes object of the route that handles the request.
fn name_owner(shared: &Shared, report: &mut api::Explanation) {
    if let Some(outcome) = &mut report.outcome
        && let (Ok(kind), Ok(name)) = (outcome.kind.parse(), Name::new(&outcome.route))
        && let Some(route) = shared
            .admin
            .cluster
            .state()
            .get(&crate::model::ResourceKey::new(kind, name))
    {
        let owner = crate::model::managed::ManagedBy::of(&route.spec);
        outcome.managed_by = owner.map(|it| format!("{} {}/{}", it.kind, it.namespace, it.name));
    }
}

#[cfg(test)]
mod tests;
