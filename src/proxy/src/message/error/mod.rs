//! The gateway's own error responses, with one constructor for each cause.
//!
//! Each response has a `Proxy-Status` header (RFC 9209) with a registered error type, and a problem
//! document (RFC 9457) as its body.

mod policy;
mod request;
mod service;

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use raftgate_model::Name;
use raftgate_model::header_value;
use raftgate_observe::{RequestOutcome, Side};

use super::error_page::Hint;

const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");
const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");
const METHODS: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE, OPTIONS, TRACE, PATCH");
/// The maximum length of the detail in `Proxy-Status`, in characters.
const DETAIL_CHARS_MAX: usize = 300;

/// An error that the gateway responds with in place of a backend's response.
#[derive(Debug)]
pub(crate) struct ProxyError {
    status: StatusCode,
    error: &'static str,
    detail: Cow<'static, str>,
    /// The outcome of a request that ends with this error.
    outcome: RequestOutcome,
    /// Whether the connection must close because further input cannot be trusted.
    ends_connection: bool,
    /// Whether gRPC clients also get an HTTP error, because the problem is below the gRPC layer.
    is_http_only: bool,
    /// The headers that help the client retry, such as `Retry-After`.
    help: Vec<(HeaderName, HeaderValue)>,
    /// The policy whose rate limit was exceeded.
    violated_policy: Option<Name>,
    /// Whether a browser shows the detail too.
    is_for_people: bool,
    /// The URL at which a browser can log in as another user.
    other_user: Option<Box<str>>,
}

impl ProxyError {
    fn new(
        status: StatusCode,
        error: &'static str,
        detail: impl Into<Cow<'static, str>>,
    ) -> ProxyError {
        let side = match error {
            _ if status.is_server_error() => Side::Gateway,
            "http_request_denied" => Side::Policy,
            _ => Side::Client,
        };
        ProxyError {
            status,
            error,
            detail: detail.into(),
            outcome: RequestOutcome::of(status.as_u16(), side),
            ends_connection: false,
            is_http_only: false,
            help: Vec::new(),
            violated_policy: None,
            is_for_people: false,
            other_user: None,
        }
    }

    /// Makes `side` responsible for the error.
    fn caused_by(mut self, side: Side) -> ProxyError {
        self.outcome = RequestOutcome::of(self.status.as_u16(), side);
        self
    }

    pub(crate) fn outcome(&self) -> RequestOutcome {
        self.outcome
    }

    /// Returns 500 for a rule that cannot be served as configured.
    pub(crate) fn configuration(detail: impl Into<Cow<'static, str>>) -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_configuration_error",
            detail,
        )
    }

    /// Removes the names of services, routes and policies. Only computed details contain them.
    pub(crate) fn hide_names(&mut self) {
        self.violated_policy = None;
        if matches!(self.detail, Cow::Owned(_)) {
            self.detail = Cow::Borrowed("the gateway cannot serve the request");
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the proxy error type (RFC 9209 §2.3).
    pub(crate) fn error(&self) -> &'static str {
        self.error
    }

    pub(crate) fn hint(&self) -> Option<Hint> {
        (self.is_for_people || self.other_user.is_some()).then(|| Hint {
            cause: self.is_for_people.then(|| self.detail.to_string()),
            other_user: self.other_user.clone(),
        })
    }

    pub(crate) fn is_http_only(&self) -> bool {
        self.is_http_only
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the headers that HTTP and gRPC error responses share, such as `Proxy-Status`.
    pub(crate) fn fields(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(6);
        let detail: String = self
            .detail
            .chars()
            .filter(|c| (' '..='~').contains(c))
            .take(DETAIL_CHARS_MAX)
            .collect();
        let quoted = detail.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = header_value(format!(
            "raftgate; error={}; details=\"{quoted}\"",
            self.error
        )) {
            headers.insert(PROXY_STATUS, value);
        }
        if self.ends_connection {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        for (name, value) in &self.help {
            headers.append(name, value.clone());
        }
        headers
    }

    /// Returns the headers and body of the HTTP error response.
    pub(crate) fn answer(&self) -> (HeaderMap, Bytes) {
        let mut headers = self.fields();
        headers.insert(CONTENT_TYPE, PROBLEM);
        match self.status {
            StatusCode::METHOD_NOT_ALLOWED => {
                headers.entry(ALLOW).or_insert(METHODS);
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                headers
                    .entry(RETRY_AFTER)
                    .or_insert(HeaderValue::from_static("1"));
            }
            _ => {}
        }
        let mut problem = serde_json::json!({
            "type": "about:blank",
            "title": self.status.canonical_reason().unwrap_or_default(),
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            // OpenAI's SDK shows only this member.
            problem["error"] = serde_json::json!({"message": self.detail});
        }
        if let Some(policy) = &self.violated_policy {
            problem["type"] = QUOTA_EXCEEDED.into();
            problem["violated-policies"] = [policy.as_str()].as_slice().into();
        }
        (headers, Bytes::from(format!("{problem}\n")))
    }
}

/// The problem type defined in draft-ietf-httpapi-ratelimit-headers.
const QUOTA_EXCEEDED: &str = "https://iana.org/assignments/http-problem-types#quota-exceeded";

/// Returns a `Retry-After` header, clamped to between one second and one minute.
fn retry_after(wait: Duration) -> (HeaderName, HeaderValue) {
    let seconds = wait.as_millis().div_ceil(1000).clamp(1, 60) as u64;
    (RETRY_AFTER, HeaderValue::from(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_cannot_break_out_of_the_header() {
        let error = ProxyError::configuration("a \"b\" \\ \r\n\u{e9} c");
        let (headers, body) = error.answer();
        let expected = "raftgate; error=proxy_configuration_error; details=\"a \\\"b\\\" \\\\  c\"";
        assert_eq!(headers[PROXY_STATUS], expected);
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(problem["detail"], "a \"b\" \\ \r\n\u{e9} c");
        assert_eq!(problem["status"], 500);
    }
}
