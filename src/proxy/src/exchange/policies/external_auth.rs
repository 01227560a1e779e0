//! Checks a request with an authorization service, like Traefik's `forwardAuth` and nginx's
//! `auth_request`.
//!
//! The authorization request has the client's method and headers but no body, and describes the
//! original target in `X-Forwarded-*` headers. It uses the worker's own connections to the service.

use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, RANGE, SET_COOKIE, TRAILER,
};
use http::uri::PathAndQuery;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, request,
};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout_at};

use super::credentials::hide;
use crate::connection::ClientConnection;
use crate::exchange::admit::Admitted;
use crate::exchange::forward::outcome::{is_provoked, note_status};
use crate::exchange::forward::overload;
use crate::exchange::prepare::backend::{names_endpoint, set_host};
use crate::exchange::prepare::first_report::await_first_report;
use crate::message::header_set::HeaderSet;
use crate::message::headers;
use crate::message::overrides::{describes_target, remove_where};
use crate::model::client_info::{X_FORWARDED_HOST, is_told_of_senders};
use crate::model::spec::{ExternalAuth, Filter};
use crate::policy::{AuthAnswer, AuthService, Hidden};
use crate::table::{AttachedPolicy, Matched, Service};
use crate::upstream::{InFlight, RequestBody, Reuse, UpstreamBody, Upstreams};

const X_FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const X_FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// The maximum size of a response that is passed on to the client, such as a login page.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
const TIMED_OUT: &str = "the authorization service did not respond in time";
/// The maximum number of attempts if a connection cannot be opened or is closed before a response
/// arrives.
const TRIES_MAX: usize = 3;

/// The client for authorization services, which are looked up in the table that matched the
/// request.
pub(crate) struct AuthServices<'a> {
    pub(crate) connection: &'a Rc<ClientConnection>,
    pub(crate) head: &'a request::Parts,
    pub(crate) admitted: &'a Admitted<'a>,
    pub(crate) matched: &'a Matched,
    pub(crate) chain: &'a [AttachedPolicy],
    /// The identity headers that the client sent, which are no longer in `head`.
    pub(crate) removed: &'a HeaderMap,
}

impl AuthService for AuthServices<'_> {
    async fn ask(&self, settings: &ExternalAuth, hidden: &[Hidden]) -> AuthAnswer {
        match self.within_limits(settings, hidden).await {
            Ok(AuthAnswer::Responds(response)) => self.refusal(settings, hidden, response),
            outcome => outcome.unwrap_or_else(AuthAnswer::Unavailable),
        }
    }
}

impl AuthServices<'_> {
    /// Sends the authorization request, subject to the service's limits and circuit breaker.
    async fn within_limits(
        &self,
        settings: &ExternalAuth,
        hidden: &[Hidden],
    ) -> Result<AuthAnswer, &'static str> {
        let deadline = Instant::now() + settings.timeout;
        let service = self
            .matched
            .snapshot
            .service(&settings.service)
            .ok_or("the authorization service does not exist")?;
        let service = &match service.awaits_registry {
            true => {
                await_first_report(self.connection.worker(), service, Some(settings.timeout)).await
            }
            false => Arc::clone(service),
        };
        let mut admission = None;
        if let Some(policy) = &service.spec.overload {
            let Matched { snapshot, rule, .. } = self.matched;
            let guest = snapshot.guest(&rule.route, &service.id.name);
            let admitted = timeout_at(
                deadline,
                overload::admit(self.connection.worker(), service, policy, guest),
            )
            .await;
            admission = admitted.ok().and_then(Result::ok).ok_or(
                "the authorization service has reached its limits or its circuit breaker is \
                     open",
            )?;
        }
        let mut is_excused = false;
        let outcome = self
            .exchange(service, settings, hidden, deadline, &mut is_excused)
            .await;
        if let Some(admission) = admission.as_mut().filter(|_| !is_excused) {
            overload::note_outcome(admission, service, outcome.is_err());
        }
        outcome
    }

    /// Sends the authorization request. It has no body and no side effects, so it is retried
    /// regardless of its method. Sets `is_excused` if the client may have caused the failure.
    async fn exchange(
        &self,
        service: &Arc<Service>,
        settings: &ExternalAuth,
        hidden: &[Hidden],
        deadline: Instant,
        is_excused: &mut bool,
    ) -> Result<AuthAnswer, &'static str> {
        let certificate = self.matched.snapshot.client_certificate(service);
        let certificate = certificate
            .map_err(|_| "the client certificate for the authorization service is missing")?;
        let upstreams = &self.connection.worker().upstreams;
        upstreams.follow_starts(service, &self.matched.snapshot);
        let connect_timeout = service.spec.connect_timeout;
        let mut tried = Vec::new();
        let mut reuse = Reuse::Any;
        loop {
            let endpoint = upstreams.endpoint(service, certificate, &tried);
            let endpoint =
                endpoint.map_err(|_| "the authorization service has no healthy endpoint")?;
            tried.push(Rc::clone(&endpoint));
            let in_flight = Upstreams::begin_request(service, &endpoint);
            let may_retry = |is_stale: bool| {
                tried.len() < TRIES_MAX && (is_stale || upstreams.has_untried(service, &tried))
            };
            let connection =
                match timeout_at(deadline, endpoint.connection(connect_timeout, reuse)).await {
                    Ok(Ok(connection)) => connection,
                    Ok(Err(_)) if may_retry(false) => continue,
                    Ok(Err(_)) => return Err("could not connect to the authorization service"),
                    Err(_) => {
                        endpoint.give_up(connect_timeout);
                        return Err(TIMED_OUT);
                    }
                };
            let request = self.request(settings, hidden);
            *is_excused = request.is_none();
            let mut request =
                request.ok_or("the request to the authorization service is not valid")?;
            if names_endpoint(self.matched, service, [&[], &[]]) {
                set_host(request.headers_mut(), &endpoint);
            }
            let error = match timeout_at(
                deadline,
                connection.send(&endpoint, Box::new(request), |_| {}),
            )
            .await
            {
                Ok(Ok(response)) => {
                    note_status(upstreams, service, &endpoint, response.status());
                    *is_excused = is_provoked(response.status());
                    match in_flight {
                        Some(request) if response.status().is_server_error() && !*is_excused => {
                            upstreams.note_failed_request(request);
                        }
                        request => request.iter().for_each(InFlight::note_response),
                    }
                    return timeout_at(deadline, interpret_response(settings, response))
                        .await
                        .unwrap_or(Err(TIMED_OUT));
                }
                Ok(Err(error)) => error,
                Err(_) => {
                    upstreams.note_error(service, &endpoint, &"no response in time");
                    return Err(TIMED_OUT);
                }
            };
            if error.is_of_endpoint() {
                upstreams.note_error(service, &endpoint, &error.failure);
            }
            if !may_retry(error.is_reused) {
                *is_excused = error.failure.is_of_request();
                return Err("the authorization service closed the connection");
            }
            reuse = Reuse::No;
        }
    }

    /// Returns the path and query of the client's request, without the `hidden` credentials.
    pub(super) fn target(&self, hidden: &[Hidden]) -> Option<Uri> {
        // Use the normalised path, which rules match against and the backend receives. Otherwise
        // the service could authorize a different path from the one that is served.
        let path = self.admitted.path.of(&self.head.uri);
        let query = self.head.uri.query();
        let target = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let mut uri = Uri::from(PathAndQuery::try_from(target).ok()?);
        hide(hidden, &mut HeaderMap::new(), &mut uri);
        Some(uri)
    }

    fn request(&self, settings: &ExternalAuth, hidden: &[Hidden]) -> Option<Request<RequestBody>> {
        let head = self.head;
        let mut sent = head.headers.clone();
        let mut uri = self.target(hidden)?;
        for name in &settings.allowed_response_headers {
            if !sent.contains_key(name) {
                sent.extend(
                    self.removed
                        .get_all(name)
                        .iter()
                        .map(|value| (name.clone(), value.clone())),
                );
            }
        }
        hide(hidden, &mut sent, &mut uri);
        let target = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let auth_target = match &settings.path_override {
            Some(path) => path.to_string(),
            None => format!("{}{target}", settings.path),
        };
        let mut request = Request::new(RequestBody::Empty);
        *request.method_mut() = if settings.path_override.is_some() {
            Method::GET
        } else {
            head.method.clone()
        };
        *request.uri_mut() = Uri::from(PathAndQuery::try_from(auth_target).ok()?);
        headers::remove_hop_by_hop(&mut sent, HeaderSet::of(&head.headers));
        // Remove the headers that relate to a body, because none is sent.
        for name in [
            CONTENT_LENGTH,
            CONTENT_TYPE,
            EXPECT,
            RANGE,
            TRAILER,
            ACCEPT_ENCODING,
        ] {
            sent.remove(name);
        }
        if let Some(allowed) = &settings.allowed_headers {
            let is_core = |name: &HeaderName| {
                matches!(name.as_str(), "host" | "authorization" | "cookie")
                    || is_told_of_senders(name.as_str())
            };
            remove_where(&mut sent, |name| !is_core(name) && !allowed.contains(name));
        }
        // Even a trusted proxy may forward these headers unchanged from its own client.
        remove_where(&mut sent, describes_target);
        sent.insert(X_FORWARDED_HOST, self.admitted.authority.field.clone());
        sent.insert(
            X_FORWARDED_METHOD,
            HeaderValue::from_str(head.method.as_str()).ok()?,
        );
        sent.insert(X_FORWARDED_URI, HeaderValue::from_str(target).ok()?);
        sent.insert(HOST, self.admitted.authority.field.clone());
        self.describe_like_nginx(settings, target, &mut sent)?;
        *request.headers_mut() = sent;
        Some(request)
    }
}

/// Interprets the service's response. A 2xx status allows the request, 1xx and 5xx are errors, and
/// any other response is returned to the client.
async fn interpret_response(
    settings: &ExternalAuth,
    response: Response<UpstreamBody>,
) -> Result<AuthAnswer, &'static str> {
    let status = response.status();
    if status.is_server_error() || status.is_informational() {
        return Err("the authorization service responded with an error");
    }
    let (mut head, mut body) = response.into_parts();
    let mut content = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| "the response from the authorization service was truncated")?;
        if let Some(data) = frame.data_ref() {
            content.extend_from_slice(data);
            if content.len() > RESPONSE_BYTES_MAX {
                return Err("the response from the authorization service is larger than 1 MiB");
            }
        }
    }
    if status.is_success() {
        let allowed = settings.allowed_response_headers.iter().flat_map(|name| {
            head.headers
                .get_all(name)
                .iter()
                .map(|value| (name.clone(), value.clone()))
        });
        let cookies = head.headers.get_all(SET_COOKIE).iter().cloned().collect();
        return Ok(AuthAnswer::Passes {
            headers: allowed.collect(),
            cookies,
        });
    }
    let present = HeaderSet::of(&head.headers);
    let no_filters: [&[Filter]; 2] = [&[], &[]];
    headers::prepare_response(&mut head.headers, present, head.version, no_filters);
    head.headers.remove(CONTENT_LENGTH);
    Ok(AuthAnswer::Responds(Box::new(passed_on(
        status,
        head.headers,
        content.freeze(),
    ))))
}

fn passed_on(status: StatusCode, headers: HeaderMap, content: Bytes) -> Response<Bytes> {
    let mut response = Response::new(content);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
