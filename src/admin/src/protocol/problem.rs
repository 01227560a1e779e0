//! Problem details (RFC 9457), the format of every admin API error.
//!
//! A [`Problem`] is created where the error is detected and knows nothing about the request.
//! [`super::call`] adds the request-specific fields. In particular, a problem returned for a write
//! always has an `outcome`, which defaults to "not applied".

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use raftgate_api::{self as api, PROBLEM_TYPE_PREFIX, WriteOutcome};
use raftgate_model::Revision;
use raftgate_model::access::{AccessRefusal, ScopeError};
use raftgate_model::secret_text::masked;
use raftgate_model::spec::FieldError;
use raftgate_raft::ReadError;
use serde_json::Value;

use super::render::sorted;

/// The maximum number of errors in a problem. A longer list would not be useful and could make the
/// response larger than the request.
pub(crate) const ERRORS_MAX: usize = 100;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    status: StatusCode,
    /// The last part of the `type` URI, which identifies the kind of problem.
    slug: &'static str,
    title: &'static str,
    detail: Box<str>,
    errors: Box<[FieldError]>,
    outcome: Option<WriteOutcome>,
    /// The resource's current revision after a failed precondition, or `Some(None)` if it does not
    /// exist.
    present: Option<Option<Revision>>,
    /// The revision on which the response is based, if known.
    pub(crate) revision: Option<Revision>,
    /// The name of the credential that was not accepted, for the audit log.
    pub(crate) credential: Option<Box<str>>,
}

impl Problem {
    fn new(
        status: StatusCode,
        slug: &'static str,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Problem {
        let detail: String = detail.into();
        Problem {
            status,
            slug,
            title,
            detail: detail.into(),
            errors: Box::default(),
            outcome: None,
            present: None,
            revision: None,
            credential: None,
        }
    }

    /// 400: the request cannot be parsed.
    pub(crate) fn malformed(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::BAD_REQUEST,
            "malformed",
            "The request is malformed",
            detail,
        )
    }

    /// 400: the position in a list is invalid.
    pub(crate) fn foreign_continue() -> Problem {
        Problem::malformed(
            "query parameter \"continue\" is not a value that an earlier page returned",
        )
    }

    /// 401: the credentials are missing or the token is unknown.
    pub(crate) fn unauthorized(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "Authentication required",
            detail,
        )
    }

    /// 403: the client is authenticated but not allowed to make this call.
    pub(crate) fn forbidden(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::FORBIDDEN, "forbidden", "Not allowed", detail)
    }

    /// 404: the resource or path does not exist.
    pub(crate) fn not_found(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, "not-found", "Not found", detail)
    }

    /// 405: the path does not support the method.
    pub(crate) fn method_not_allowed(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "The method is not allowed here",
            detail,
        )
    }

    /// 408: the body did not arrive in time.
    pub(crate) fn slow_request(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::REQUEST_TIMEOUT,
            "request-timeout",
            "The request did not arrive in time",
            detail,
        )
    }

    /// 409: the request conflicts with the current state of the cluster.
    pub(crate) fn conflict(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::CONFLICT,
            "conflict",
            "Conflict with the current state of the cluster",
            detail,
        )
    }

    /// 409: the request is addressed to another cluster.
    pub(crate) fn other_cluster(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::CONFLICT,
            "other-cluster",
            "The request is meant for another cluster",
            detail,
        )
    }

    /// 410: the requested data is no longer retained.
    pub(crate) fn gone(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::GONE, "gone", "No longer kept", detail)
    }

    /// 412: a precondition failed.
    pub(crate) fn precondition(detail: impl Into<String>, present: Option<Revision>) -> Problem {
        let mut problem = Problem::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition-failed",
            "A precondition failed",
            detail,
        );
        problem.present = Some(present);
        problem
    }

    /// 413: the request exceeds a size limit.
    pub(crate) fn too_large(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-large",
            "The request is too large",
            detail,
        )
    }

    /// 415: the content type is not supported.
    pub(crate) fn media_type(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "media-type",
            "The content type is not supported",
            detail,
        )
    }

    /// 422: the body is well-formed but invalid. `errors` lists the invalid fields.
    pub(crate) fn invalid(errors: Vec<FieldError>) -> Problem {
        let detail = match errors.as_slice() {
            [] => "the content is invalid".to_owned(),
            [only] => describe(only),
            [first, rest @ ..] => format!("{} (and {} more)", describe(first), rest.len()),
        };
        let mut problem = Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "invalid",
            "The content is invalid",
            detail,
        );
        problem.errors = errors.into();
        problem
    }

    /// 422: like [`Problem::invalid`], but with a single error.
    pub(crate) fn invalid_at(path: impl Into<String>, message: impl Into<String>) -> Problem {
        Problem::invalid(vec![FieldError {
            path: path.into(),
            message: message.into(),
        }])
    }

    /// 422: the write would let somebody in. `errors` has the findings.
    pub(crate) fn opening(errors: Vec<FieldError>) -> Problem {
        Problem {
            slug: "opening",
            title: "The write would admit unintended clients",
            ..Problem::invalid(errors)
        }
    }

    /// 409: requests would lose a guard, and the client has not accepted that. `errors` has the findings.
    pub(crate) fn guard_loss(errors: Vec<FieldError>) -> Problem {
        let problem = Problem {
            status: StatusCode::CONFLICT,
            slug: api::GUARD_LOSS,
            title: "Requests would lose a guard",
            ..Problem::invalid(errors)
        };
        let parameter = api::ALLOW_GUARD_LOSS;
        problem.with_note(&format!(
            "to accept that, repeat the call with `{parameter}=true`"
        ))
    }

    /// 422: the idempotency key was already used for a different request.
    pub(crate) fn idempotency_key_reused() -> Problem {
        let detail = "this Idempotency-Key was already used for a different request; use a new \
                      key for each new request";
        Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "idempotency-key-reused",
            "The idempotency key was used before",
            detail,
        )
    }

    /// 409: a write with `ready` has new endpoints that not every node has found ready.
    pub(crate) fn not_ready(probes: &api::ProbeResults) -> Problem {
        let slug = if probes.missing.is_empty() {
            "not-ready"
        } else {
            "nodes-missing"
        };
        let lines = probes.obstacles().into_iter().take(ERRORS_MAX);
        let errors = lines
            .map(|message| FieldError {
                path: String::new(),
                message,
            })
            .collect();
        Problem {
            errors,
            ..Problem::new(
                StatusCode::CONFLICT,
                slug,
                "The new endpoints are not ready on all nodes",
                "",
            )
        }
    }

    /// 503: the store is passing to a new process.
    pub(crate) fn restarting() -> Problem {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "restarting",
            "Not available now",
            "this node is restarting in place; try again, use another node, or see its log",
        )
    }

    /// 503: the call has not begun, because its time limit is too short for the links between the members.
    pub(crate) fn slow_links() -> Problem {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "slow-links",
            "Not available now",
            "the links between the members are slow; repeat the call without Raftgate-Timeout and \
             Raftgate-Can-Wait",
        )
    }

    /// 503: nothing was changed, and the client may retry.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "Not available now",
            detail,
        )
    }

    /// 503: this node's state differs from the majority's, so the node cannot respond on behalf of
    /// the cluster.
    pub(crate) fn diverged(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "diverged",
            "This node has diverged from the cluster",
            detail,
        )
    }

    /// 504: the write may or may not have been applied.
    pub(crate) fn unknown_outcome(detail: impl Into<String>) -> Problem {
        let title = "The outcome of the write is unknown";
        let mut problem = Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "unknown-outcome",
            title,
            detail,
        );
        problem.outcome = Some(WriteOutcome::Unknown);
        problem
    }

    /// 500: the request triggered a bug in this program.
    pub(crate) fn internal(detail: impl Into<String>) -> Problem {
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "An internal error",
            detail,
        )
    }

    /// Sets the revision on which the response is based.
    pub(crate) fn at(mut self, revision: Revision) -> Problem {
        self.revision = Some(revision);
        self
    }

    /// Sets the name of the credential that was not accepted.
    pub(crate) fn about(mut self, credential: String) -> Problem {
        self.credential = Some(credential.into());
        self
    }

    /// Appends a remark to the explanation.
    pub(crate) fn with_note(mut self, note: &str) -> Problem {
        self.detail = format!("{}; {note}", self.detail).into();
        self
    }

    /// Adds the location of the error in the request, if known.
    pub(crate) fn with_error(mut self, error: Option<FieldError>) -> Problem {
        self.errors = self.errors.into_iter().chain(error).collect();
        self
    }

    /// Marks the problem as the response to a write. The outcome defaults to "not applied".
    pub(crate) fn of_write(mut self) -> Problem {
        self.outcome.get_or_insert(WriteOutcome::NotApplied);
        self
    }

    /// Converts an unknown outcome into a 503 error, because a staged chunk has no effect until it
    /// is activated.
    pub(crate) fn of_staging(self) -> Problem {
        match self.outcome {
            Some(WriteOutcome::Unknown) => Problem::unavailable(format!(
                "nothing was applied, because a part of the upload could not be staged: {}",
                self.detail
            )),
            _ => self,
        }
    }

    /// Returns the human-readable explanation.
    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns true if the same call may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        self.status.is_server_error()
    }

    fn body(&self) -> Value {
        let shown = |error: &FieldError| api::FieldError {
            path: masked(&error.path).into_owned(),
            message: masked(&error.message).into_owned(),
        };
        sorted(&api::Problem {
            r#type: format!("{PROBLEM_TYPE_PREFIX}{}", self.slug),
            title: self.title.to_owned(),
            status: self.status.as_u16(),
            detail: masked(&self.detail).into_owned(),
            errors: self.errors.iter().take(ERRORS_MAX).map(shown).collect(),
            present_revision: self.present,
            outcome: self.outcome,
        })
    }
}

impl From<ScopeError> for Problem {
    fn from(error: ScopeError) -> Problem {
        Problem::forbidden(error.to_string())
    }
}

impl From<AccessRefusal> for Problem {
    fn from(refusal: AccessRefusal) -> Problem {
        let detail = refusal.to_string();
        match refusal {
            AccessRefusal::Closed | AccessRefusal::Revoked => Problem::unauthorized(detail),
            AccessRefusal::AccountChanged => Problem::unavailable(detail),
            AccessRefusal::NoSuchAccount | AccessRefusal::NoSuchToken => Problem::not_found(detail),
            AccessRefusal::WrongVersion => Problem {
                present: None,
                ..Problem::precondition(detail, None)
            },
            AccessRefusal::NotInitialized
            | AccessRefusal::AlreadyInitialized
            | AccessRefusal::TokenIdInUse
            | AccessRefusal::TooManyAccounts
            | AccessRefusal::TooManyTokens
            | AccessRefusal::LastAdmin => Problem::conflict(detail),
        }
    }
}

fn describe(error: &FieldError) -> String {
    if error.path.is_empty() {
        error.message.clone()
    } else {
        format!("{}: {}", error.path, error.message)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.status, format!("{}\n", self.body())).into_response();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Bearer realm=\"raftgate\""),
            );
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Returns the problem for a failed linearizable read.
pub(crate) fn unreadable(error: &ReadError) -> Problem {
    if matches!(error, ReadError::Diverged(_)) {
        return Problem::diverged(format!(
            "{error}; use another node, or add ?consistency=local to read this node's own data"
        ));
    }
    Problem::unavailable(format!(
        "cannot perform a linearizable read: {error}; add ?consistency=local to read this node's \
         own data"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_lists_errors_and_their_paths() {
        let errors = (0..150)
            .map(|n| FieldError {
                path: format!("/rules/{n}"),
                message: "no".to_owned(),
            })
            .collect();
        let body = Problem::invalid(errors).of_write().body();
        assert_eq!(body["status"], 422);
        assert_eq!(body["detail"], "/rules/0: no (and 149 more)");
        assert_eq!(body["errors"].as_array().map(Vec::len), Some(ERRORS_MAX));
        assert_eq!(body["outcome"], "notApplied");
    }

    #[test]
    fn an_unknown_outcome_stays_unknown() {
        assert_eq!(
            Problem::unknown_outcome("lost").of_write().body()["outcome"],
            "unknown"
        );
    }

    #[test]
    fn a_resource_that_does_not_exist_has_the_present_revision_null() {
        let body = Problem::precondition("no such route", None).body();
        assert!(
            body.as_object()
                .is_some_and(|object| object.get("presentRevision") == Some(&Value::Null)),
            "{body}"
        );
    }
}
