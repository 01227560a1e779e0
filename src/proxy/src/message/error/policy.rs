//! The errors of guards, logins, quotas and scripts.

use std::borrow::Cow;
use std::time::Duration;

use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, StatusCode};
use raftgate_model::Name;
use raftgate_table::policy::{CROSS_ORIGIN, Reason};
use raftgate_table::quota::Denial;

use super::{ProxyError, retry_after};

/// The longest `Retry-After` for which a client should sleep instead of failing.
const SLEEP_SECONDS_MAX: u64 = 60;
/// The header with which the SDKs of OpenAI and Anthropic fail immediately.
const NO_RETRY: (HeaderName, HeaderValue) = (
    HeaderName::from_static("x-should-retry"),
    HeaderValue::from_static("false"),
);
const DENIED: &str = "the authorization service denied the request";

impl ProxyError {
    /// Returns 403 for a request that would get around a guard.
    pub(crate) fn forbidden(detail: &'static str) -> ProxyError {
        ProxyError::new(StatusCode::FORBIDDEN, "http_request_denied", detail)
    }

    pub(crate) fn blocked() -> ProxyError {
        ProxyError::new(
            StatusCode::FORBIDDEN,
            "http_request_denied",
            "the caller is blocked",
        )
    }

    pub(crate) fn unauthorized(detail: &'static str) -> ProxyError {
        ProxyError::new(StatusCode::UNAUTHORIZED, "http_request_denied", detail)
    }

    /// Returns the error for a request that a policy rejected. The client learns only enough to
    /// retry, and the details go to the log.
    pub(crate) fn refused_by_policy(policy: &Name, reason: &Reason) -> ProxyError {
        let denied =
            |status, detail: &'static str| ProxyError::new(status, "http_request_denied", detail);
        match reason {
            Reason::Missing => ProxyError::configuration(format!(
                "policy {policy} does not exist or cannot be used"
            )),
            Reason::Blocked => ProxyError::blocked(),
            Reason::Address(_) => {
                denied(StatusCode::FORBIDDEN, "the client's address is not allowed")
            }
            // Only gRPC calls get here. They receive a status instead of the fixed response's body.
            Reason::Responds(response) => denied(
                response.status_code,
                "the gateway handles these requests itself",
            ),
            Reason::Unauthenticated {
                detail: CROSS_ORIGIN,
                ..
            } => denied(StatusCode::FORBIDDEN, CROSS_ORIGIN),
            Reason::Unauthenticated { challenges, .. } if challenges.is_empty() => denied(
                StatusCode::FORBIDDEN,
                "a valid client certificate is required",
            ),
            Reason::Unauthenticated { challenges, .. } => {
                let help = challenges
                    .iter()
                    .map(|challenge| (WWW_AUTHENTICATE, challenge.clone()))
                    .collect();
                ProxyError {
                    help,
                    ..denied(StatusCode::UNAUTHORIZED, "valid credentials are required")
                }
            }
            Reason::WrongPasswords(wait) => {
                let detail = "too many wrong passwords or tokens from this address";
                ProxyError {
                    help: vec![retry_after(*wait)],
                    ..denied(StatusCode::TOO_MANY_REQUESTS, detail)
                }
            }
            Reason::TooManyOpen { wait, .. } => ProxyError {
                help: vec![super::retry_after(*wait)],
                violated_policy: Some(policy.clone()),
                ..denied(StatusCode::TOO_MANY_REQUESTS, "too many open requests")
            },
            Reason::TooMany { wait, .. } => {
                let seconds = wait.as_nanos().div_ceil(1_000_000_000).max(1) as u64;
                ProxyError {
                    help: [(RETRY_AFTER, seconds.into())]
                        .into_iter()
                        .chain((seconds > SLEEP_SECONDS_MAX).then_some(NO_RETRY))
                        .collect(),
                    violated_policy: Some(policy.clone()),
                    ..denied(StatusCode::TOO_MANY_REQUESTS, "too many requests")
                }
            }
            // Only gRPC calls get here. Other clients receive the authorization service's response.
            Reason::Denied(response) if response.status().is_redirection() => {
                denied(StatusCode::UNAUTHORIZED, DENIED)
            }
            Reason::Denied(response) => denied(response.status(), DENIED),
            Reason::NoAnswer(_) | Reason::NoKeys => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "credentials cannot be checked right now; try again later",
            ),
            Reason::Busy => ProxyError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "proxy_internal_error",
                "too many password checks are in progress",
            ),
            Reason::Forbidden { .. } => denied(
                StatusCode::FORBIDDEN,
                "the caller is not allowed to make this request",
            ),
        }
    }

    pub(crate) fn over_quota(policy: &Name, denial: &Denial) -> ProxyError {
        let wait = match denial {
            Denial::NoCaller => return ProxyError::forbidden(denial.detail()),
            Denial::Full => {
                return ProxyError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "proxy_internal_error",
                    denial.detail(),
                );
            }
            Denial::Busy | Denial::Isolated => Duration::from_secs(1),
            Denial::Exhausted(state) => state.next_within,
        };
        ProxyError {
            detail: denial.detail().into(),
            ..ProxyError::refused_by_policy(
                policy,
                &Reason::TooMany {
                    wait,
                    of: String::new(),
                },
            )
        }
    }

    pub(crate) fn with_challenge(mut self, challenge: Option<HeaderValue>) -> ProxyError {
        self.help
            .splice(..0, challenge.map(|value| (WWW_AUTHENTICATE, value)));
        self
    }

    /// Returns the error of a login or a logout.
    pub(crate) fn of_login(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> ProxyError {
        let error = if status.is_server_error() {
            "proxy_internal_error"
        } else {
            "http_request_denied"
        };
        ProxyError {
            is_for_people: true,
            ..ProxyError::new(status, error, detail)
        }
    }

    /// Lets the page of a 403 link to `url`, which starts a login as another user.
    pub(crate) fn offering_other_user(self, url: Option<String>) -> ProxyError {
        let url = url.filter(|_| self.status == StatusCode::FORBIDDEN);
        ProxyError {
            other_user: url.map(Box::from),
            ..self
        }
    }

    /// Returns 500 for a script that has failed. Only the log has the cause.
    pub(crate) fn script_failed(policy: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "proxy_internal_error",
            format!("the script of policy {policy} has failed"),
        )
    }

    /// Returns 504 for a script that has used up the time of its request.
    pub(crate) fn script_timeout(policy: &Name) -> ProxyError {
        ProxyError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "proxy_internal_error",
            format!("the script of policy {policy} did not end within the rule's timeout"),
        )
    }

    /// Returns 503 for a body that exceeds the memory for scripts.
    pub(crate) fn scripts_busy() -> ProxyError {
        ProxyError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "proxy_internal_error",
            "too many bodies are in memory for scripts",
        )
    }
}
