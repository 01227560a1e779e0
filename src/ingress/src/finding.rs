//! The differences from ingress-nginx.

use serde::Serialize;

/// The effect of the move on an Ingress, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum MoveEffect {
    /// It works as before.
    Unchanged,
    /// It is served, but behaves differently.
    Differs,
    /// Some or all of its paths are not served.
    Refused,
}

/// One fact about the move of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Finding {
    /// The effect.
    pub verdict: MoveEffect,
    /// The cause, and its fix.
    pub message: String,
}

impl Finding {
    pub(crate) fn unchanged(message: impl Into<String>) -> Finding {
        Finding {
            verdict: MoveEffect::Unchanged,
            message: message.into(),
        }
    }

    pub(crate) fn differs(message: impl Into<String>) -> Finding {
        Finding {
            verdict: MoveEffect::Differs,
            message: message.into(),
        }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Finding {
        Finding {
            verdict: MoveEffect::Refused,
            message: message.into(),
        }
    }
}
