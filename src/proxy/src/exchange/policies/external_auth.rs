//! Checks a request with an authorization service, like Traefik's `forwardAuth` and nginx's
//! `auth_request`.
//!
//! The authorization request has the client's method and headers but no body, and describes the
//! original target in `X-Forwarded-*` headers. It uses the worker's own connections to the service.

use std::rc::Rc;

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, RANGE, SET_COOKIE, TRAILER,
};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method, Request, Response, Uri, request};
use raftgate_model::client_info::{X_FORWARDED_HOST, is_told_of_senders};
use raftgate_model::folding::readings;
use raftgate_model::header_value;
use raftgate_model::overrides::{describes_target, remove_where};
use raftgate_model::spec::{ExternalAuth, Filter};
use raftgate_table::policy::{AuthAnswer, AuthService, Hidden, IntrospectionCall, hide};
use raftgate_table::troubles::Event;
use raftgate_table::{AttachedPolicy, Attachment, Matched};
use raftgate_upstream::{RequestBody, introspect};
use serde_json::{Map, Value};

use super::service_call::{CallError, ServiceCall};
use crate::connection::Downstream;
use crate::exchange::admit::Admitted;
use crate::exchange::exchange_record::trace::Tracing;
use crate::exchange::prepare::backend::Backend;
use crate::message::header_set::HeaderSet;
use crate::message::headers;

const X_FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const X_FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// The maximum size of a response that is passed on to the client, such as a login page.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The client for authorization services, which are looked up in the table that matched the
/// request.
pub(crate) struct AuthServices<'a> {
    pub(crate) connection: &'a Rc<Downstream>,
    pub(crate) head: &'a request::Parts,
    pub(crate) admitted: &'a Admitted<'a>,
    pub(crate) matched: &'a Matched,
    pub(crate) chain: &'a [AttachedPolicy],
    pub(crate) backend: Option<&'a Backend<'a>>,
    /// The identity headers that the client sent, which are no longer in `head`.
    pub(crate) removed: &'a HeaderMap,
    pub(crate) tracing: Option<&'a Tracing>,
}

impl AuthService for AuthServices<'_> {
    async fn introspect(&self, call: &IntrospectionCall<'_>) -> Option<Map<String, Value>> {
        let live = &self.connection.worker().live;
        let report = |cause| {
            live.troubles()
                .note(Event::Introspection, call.policy, cause)
        };
        introspect(live, call).await.map_err(report).ok()
    }

    async fn ask(&self, settings: &ExternalAuth, hidden: &[Hidden]) -> AuthAnswer {
        let call = ServiceCall {
            connection: self.connection,
            matched: self.matched,
            service: &settings.service,
            timeout: settings.timeout,
            // The request has no body and no side effects, whatever its method is.
            is_repeatable: true,
            response_bytes_max: RESPONSE_BYTES_MAX,
            traced: self
                .tracing
                .map(|tracing| tracing.begin_call("authorization", settings.service.as_str())),
        };
        let response = call.send(|| self.request(settings, hidden)).await;
        if let Some(outcome) = response
            .as_ref()
            .ok()
            .and_then(|it| self.standard_success(settings, it))
        {
            return outcome;
        }
        match response
            .map_err(describe)
            .and_then(|it| interpret_response(settings, it))
        {
            Ok(AuthAnswer::Responds(response)) => self.refusal(settings, hidden, response),
            outcome => outcome.unwrap_or_else(AuthAnswer::Unavailable),
        }
    }
}

/// Returns true if a server may read `..` in a target's path, which would leave a prefix that is put before it.
fn may_climb(target: &str) -> bool {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    readings(path).is_none_or(|all| {
        all.iter()
            .any(|reading| reading.path.split('/').any(|segment| segment == ".."))
    })
}

fn describe(error: CallError) -> &'static str {
    match error {
        CallError::NoService => "the authorization service does not exist",
        CallError::OverLimit => {
            "the authorization service has reached its limits or its circuit breaker is open"
        }
        CallError::NoCertificate => {
            "the client certificate for the authorization service is missing"
        }
        CallError::NoEndpoint => "the authorization service has no healthy endpoint",
        CallError::NoConnection => "could not connect to the authorization service",
        CallError::InvalidRequest => "the request to the authorization service is not valid",
        CallError::TimedOut => "the authorization service did not respond in time",
        CallError::Closed => "the authorization service closed the connection",
        CallError::Truncated => "the response from the authorization service was truncated",
        CallError::TooLarge => "the response from the authorization service is larger than 1 MiB",
    }
}

impl AuthServices<'_> {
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
        let is_of_service = |backend: &&Backend<'_>| {
            self.chain.iter().any(|attached| {
                let own = attached
                    .spec()
                    .and_then(|spec| spec.external_auth.as_deref());
                attached.from == Attachment::Service
                    && own.is_some_and(|own| std::ptr::eq(own, settings))
                    && backend.service.spec.policies.contains(&attached.name)
            })
        };
        let moved = self
            .backend
            .filter(is_of_service)
            .and_then(|backend| backend.fallback_target(uri.path_and_query()?));
        let target = moved
            .as_ref()
            .or(uri.path_and_query())
            .map_or("/", PathAndQuery::as_str);
        let auth_target = match &settings.path_override {
            Some(path) => path.to_string(),
            None if !settings.path.is_empty() && may_climb(target) => return None,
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
        sent.insert(X_FORWARDED_METHOD, header_value(head.method.as_str()).ok()?);
        sent.insert(X_FORWARDED_URI, header_value(target).ok()?);
        sent.insert(HOST, self.admitted.authority.field.clone());
        self.set_headers(settings, target, &mut sent)?;
        *request.headers_mut() = sent;
        Some(request)
    }
}

/// Interprets the service's response. A 2xx status allows the request, 1xx and 5xx are errors, and
/// any other response is returned to the client.
fn interpret_response(
    settings: &ExternalAuth,
    response: Response<Bytes>,
) -> Result<AuthAnswer, &'static str> {
    let status = response.status();
    if status.is_server_error() || status.is_informational() {
        return Err("the authorization service responded with an error");
    }
    let (mut head, content) = response.into_parts();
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
    let mut response = Response::new(content);
    *response.status_mut() = status;
    *response.headers_mut() = head.headers;
    Ok(AuthAnswer::Responds(Box::new(response)))
}
