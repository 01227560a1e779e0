//! The reasons why an attempt ends without a certificate.

use instant_acme::{Error, Problem};
use itertools::Itertools as _;
use raftgate_model::Timestamp;
use raftgate_raft::controller::WriteError;

const MESSAGE_CHARS_MAX: usize = 500;
/// The start of the problem types that RFC 8555 §6.7 defines.
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// The reason why a request has no response in the ACME protocol.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoResponse(pub(super) String);

/// The meaning of a failure for its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The order ends, and the long back-off applies.
    Refusal,
    /// The order continues after the short back-off.
    Interruption,
    /// A new order follows after the short back-off.
    LostOrder,
    /// Nothing is wrong, and the work continues at this time.
    Wait(Timestamp),
}

/// The origin of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    Ca,
    /// The CA, which has attributed the limit to single hosts.
    Hosts,
    DnsProvider,
}

/// The reason why an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) effect: Effect,
    pub(super) limit: Option<Limit>,
    /// The end of the server's `Retry-After`.
    pub(super) retry_after: Timestamp,
    /// The CA's problem type, such as `badNonce`.
    pub(super) problem: Option<String>,
    /// One line for the user.
    pub(super) message: String,
}

impl Failure {
    pub(super) fn interrupted(message: impl ToString) -> Failure {
        let message = message.to_string();
        let line = message
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c });
        Failure {
            effect: Effect::Interruption,
            limit: None,
            retry_after: Timestamp::default(),
            problem: None,
            message: line.take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    pub(super) fn refused(message: impl ToString) -> Failure {
        Failure::interrupted(message).with(Effect::Refusal)
    }

    pub(super) fn with(self, effect: Effect) -> Failure {
        Failure { effect, ..self }
    }

    /// Returns true if the CA was reset, or has closed the account.
    pub(super) fn has_lost_account(&self) -> bool {
        self.is("accountDoesNotExist")
            || (self.is("unauthorized") && self.message.contains("deactivated"))
    }

    /// Returns true if the CA responded with this problem type.
    pub(super) fn is(&self, problem: &str) -> bool {
        self.problem.as_deref() == Some(problem)
    }
}

impl From<&Problem> for Failure {
    fn from(problem: &Problem) -> Failure {
        let kind = problem.r#type.as_deref().unwrap_or("error");
        let kind = kind.strip_prefix(PROBLEM_PREFIX).unwrap_or(kind);
        let parts = problem.subproblems.iter().map(|part| &part.detail);
        let details = [&problem.detail]
            .into_iter()
            .chain(parts)
            .flatten()
            .join("; ");
        Failure {
            effect: match kind {
                "badNonce" | "serverInternal" | "rateLimited" => Effect::Interruption,
                _ => Effect::Refusal,
            },
            limit: (kind == "rateLimited").then_some(match problem.subproblems.is_empty() {
                true => Limit::Ca,
                false => Limit::Hosts,
            }),
            problem: Some(kind.to_owned()),
            ..Failure::interrupted(format!("the CA reports {kind}: {details}"))
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Api(problem) => Failure::from(&problem),
            Error::Json(error) => Failure::interrupted(format!(
                "the response is not ACME ({error}); `server` must be the URL of the CA's \
                 directory"
            )),
            Error::Other(error) if error.is::<NoResponse>() => Failure::interrupted(error),
            error => Failure::refused(error),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Failure {
        Failure::interrupted(format!("cannot write to the log: {error}"))
    }
}

/// Repeats a request while the CA rejects its nonce. `instant-acme` gives up after three.
pub(super) async fn with_fresh_nonce<T>(
    mut request: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    const REPETITIONS_MAX: usize = 10;
    for _ in 0..REPETITIONS_MAX {
        match request().await {
            Err(failure) if failure.is("badNonce") => {}
            result => return result,
        }
    }
    request().await
}
