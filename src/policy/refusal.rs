//! Why a policy refuses a request.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response};

use super::{Caller, LimitState, Section};
use crate::model::Name;
use crate::model::spec::FixedResponse;

/// Why a request gets no further.
#[derive(Debug)]
pub struct Refusal {
    /// The policy that refuses.
    pub policy: Name,
    /// Its section; `None`: the policy is missing.
    pub section: Option<Section>,
    /// What it says.
    pub reason: Reason,
    /// Who asked, if that was known.
    pub caller: Option<Caller>,
    /// What each limit said that was asked.
    pub limits: Vec<LimitState>,
}

/// What a section refuses for.
#[derive(Debug)]
pub enum Reason {
    /// There is no such policy, or this node cannot read it.
    Missing,
    /// The address is not allowed.
    Address(Option<IpAddr>),
    /// The policy has a response.
    Responds(Arc<FixedResponse>),
    /// Nothing valid was shown.
    Unauthenticated {
        /// How to ask (`WWW-Authenticate`); none where no request can help.
        challenges: Vec<HeaderValue>,
        /// What was wrong, for logs.
        detail: &'static str,
    },
    /// There were too many requests. Says which limit, and for whom.
    TooMany {
        /// How long until one passes.
        wait: Duration,
        /// Whose bucket it is, if people ask.
        of: String,
    },
    /// Too many wrong passwords came from the address.
    WrongPasswords(Duration),
    /// Too many passwords are being checked.
    Busy,
    /// The keys of a token's issuer are not there.
    NoKeys,
    /// The authorization service does not let it pass.
    Denied(Box<Response<Bytes>>),
    /// The authorization service gives no answer.
    NoAnswer(&'static str),
    /// The caller may not do this.
    Forbidden {
        /// Nobody was authenticated.
        is_nobody: bool,
    },
}

impl Reason {
    /// For logs and explanations, not for clients.
    pub fn detail(&self) -> Cow<'static, str> {
        match self {
            Reason::Missing => "the policy does not exist, or this node cannot read it".into(),
            Reason::Address(Some(address)) => format!("address {address} is not allowed").into(),
            Reason::Address(None) => "a proxy names no valid client address".into(),
            Reason::Responds(response) => {
                format!("responds with {}", response.status_code.as_u16()).into()
            }
            Reason::Unauthenticated { detail, .. } => (*detail).into(),
            Reason::WrongPasswords(_) => "too many wrong passwords from this address".into(),
            Reason::Denied(response) => format!(
                "the authorization service responds with {}",
                response.status().as_u16()
            )
            .into(),
            Reason::NoAnswer(reason) => (*reason).into(),
            Reason::NoKeys => "the keys of the token's issuer cannot be fetched".into(),
            Reason::Busy => "too many passwords are being checked".into(),
            Reason::TooMany { of, .. } if of.is_empty() => "too many requests".into(),
            Reason::TooMany { wait, of } => format!(
                "none left for {of}; the next in {} s",
                wait.as_millis().div_ceil(1000)
            )
            .into(),
            Reason::Forbidden { is_nobody: true } => {
                "`access` asks for a caller, and nobody was authenticated".into()
            }
            Reason::Forbidden { is_nobody: false } => "`access` does not allow it".into(),
        }
    }
}
