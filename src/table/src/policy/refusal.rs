//! The reasons why a policy can reject a request.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response};
use raftgate_model::Name;
use raftgate_model::spec::FixedResponse;

use super::{Caller, LimitState, Section};

/// A policy's rejection of a request.
#[derive(Debug)]
pub struct Refusal {
    /// The policy that rejected the request.
    pub policy: Name,
    /// The rejecting section, or `None` if the policy is missing.
    pub section: Option<Section>,
    /// The reason for the rejection.
    pub reason: Reason,
    /// The caller, if one was authenticated.
    pub caller: Option<Caller>,
    /// The state of each rate limit that was evaluated.
    pub limits: Vec<LimitState>,
}

/// The reason that a section rejects a request.
#[derive(Debug)]
pub enum Reason {
    /// The policy does not exist, or this node cannot parse it.
    Missing,
    /// The address is not allowed.
    Address(Option<IpAddr>),
    /// The authenticated consumer is blocked.
    Blocked,
    /// The policy sends a fixed response.
    Responds(Arc<FixedResponse>),
    /// The request has no valid credential.
    Unauthenticated {
        /// The `WWW-Authenticate` challenges. Empty if only a client certificate would help.
        challenges: Vec<HeaderValue>,
        /// The cause, for logs.
        detail: &'static str,
    },
    /// A rate limit was exceeded.
    TooMany {
        /// The time until the next request is allowed.
        wait: Duration,
        /// A description of the bucket. Only set for explanations.
        of: String,
    },
    /// The caller has as many open requests as `concurrency` allows.
    TooManyOpen {
        /// The number of those requests.
        limit: u32,
        /// The time after which the caller should try again.
        wait: Duration,
    },
    /// Too many wrong passwords or opaque tokens came from the address.
    WrongPasswords(Duration),
    /// Too many passwords are being checked.
    Busy,
    /// The keys of the token's issuer are unavailable.
    NoKeys,
    /// The authorization service denied the request with this response.
    Denied(Box<Response<Bytes>>),
    /// The authorization service did not respond.
    NoAnswer(&'static str),
    /// The access rules do not allow the request.
    Forbidden {
        /// Whether the request was unauthenticated.
        is_nobody: bool,
    },
}

impl Reason {
    /// Returns a description for logs and explanations. It is not sent to clients.
    pub fn detail(&self) -> Cow<'static, str> {
        match self {
            Reason::Missing => "the policy does not exist, or this node cannot read it".into(),
            Reason::Address(Some(address)) => format!("address {address} is not allowed").into(),
            Reason::Blocked => "the consumer is blocked; see `raftgate block --list`".into(),
            Reason::Address(None) => "a proxy did not report a valid client address".into(),
            Reason::Responds(response) => {
                format!("responds with {}", response.status_code.as_u16()).into()
            }
            Reason::Unauthenticated { detail, .. } => (*detail).into(),
            Reason::WrongPasswords(_) => {
                "too many wrong passwords or tokens from this address".into()
            }
            Reason::Denied(response) => format!(
                "the authorization service responded with {}",
                response.status().as_u16()
            )
            .into(),
            Reason::NoAnswer(reason) => (*reason).into(),
            Reason::NoKeys => "the token issuer's keys cannot be fetched".into(),
            Reason::Busy => "too many passwords are being checked".into(),
            Reason::TooManyOpen { limit, .. } => {
                format!("too many open requests; the limit is {limit}").into()
            }
            Reason::TooMany { of, .. } if of.is_empty() => "too many requests".into(),
            Reason::TooMany { wait, of } => format!(
                "no requests left for {of}; the next is allowed in {} s",
                wait.as_millis().div_ceil(1000)
            )
            .into(),
            Reason::Forbidden { is_nobody: true } => {
                "`access` requires an authenticated caller".into()
            }
            Reason::Forbidden { is_nobody: false } => "`access` does not allow the request".into(),
        }
    }
}
