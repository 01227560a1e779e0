//! The reasons for which the gateway refuses a matched request, for any client.

use http::StatusCode;
use raftgate_model::Name;
use raftgate_model::path::{PRESERVED_DOTS, SlashRefusal};

use crate::{Bypass, CompiledRule, FALLBACK_CHAIN_MAX};

/// The reason for a refusal. Its text is for operators, and may name other routes.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle<'t> {
    /// The rule of this route cannot serve any request.
    #[error("route {0}: {1}")]
    Unservable(&'t Name, &'t str),
    /// The rule has `notFound`.
    #[error("the rule has `notFound`")]
    NotFound,
    /// A backend that decodes `%2F` would read the path as that of another rule.
    #[error("{}{}", SlashRefusal::Elsewhere.detail(), reading(.0.as_ref()))]
    EscapedSlash(Option<(String, &'t CompiledRule)>),
    /// The rule has `preservePath`, and the path has a dot segment.
    #[error("{PRESERVED_DOTS}")]
    PreservedDots,
    /// The path has a backslash, or a dot segment next to `%2F`.
    #[error("{}", .0.detail())]
    Slash(SlashRefusal),
    /// The rule has `literalPath`, but the path is not safe.
    #[error(
        "a reading of the path leaves the rule or its policies, or the rule has a script, \
         `externalAuth` or files"
    )]
    Literal,
    /// A backend could read the path as one that has a guard.
    #[error("{0}")]
    Ambiguous(Bypass),
    /// The request calls a method that this gRPC rule guards with this policy, in another protocol.
    #[error("GRPCRoute \"{}\" guards this method with Policy \"{}\"; attach that policy to this \
        rule too", .0.route, .1)]
    GuardedCall(&'t CompiledRule, Name),
    /// The request belongs to this rule with this policy, whose route has lost its listener.
    #[error("the request belongs to Route \"{}\", which has Policy \"{}\" but has lost its \
        listener; see the status of its Kubernetes object", .0.route, .1)]
    Detached(&'t CompiledRule, Name),
    /// The declared body exceeds a limit.
    #[error("the request body exceeds the size limit")]
    TooLarge,
    /// The service has files, and the method does not read.
    #[error("files accept only GET and HEAD")]
    FileMethod,
    /// This service does not exist.
    #[error("service {0} does not exist")]
    MissingService(&'t Name),
    /// This service cannot get gRPC calls.
    #[error("service {0} uses HTTP/1.1, which does not support gRPC")]
    NoGrpc(&'t Name),
    /// This service lacks this certificate.
    #[error("service {0}: its client certificate {1} does not exist or cannot be used")]
    MissingCertificate(&'t Name, &'t Name),
    /// This service cannot get requests.
    #[error(
        "service {0} has `protocol` tcp or udp, which is only for TCP and TLS routes, or for UDP routes"
    )]
    OnlyConnections(&'t Name),
    /// This service is beyond the limit for fallbacks.
    #[error(
        "service {0}: the fallbacks form a cycle, or have more than {FALLBACK_CHAIN_MAX} services"
    )]
    TooManyFallbacks(&'t Name),
}

fn reading(found: Option<&(String, &CompiledRule)>) -> String {
    found.map_or_else(String::new, |(path, rule)| {
        format!(
            " ({path} reaches rule {} of route {})",
            rule.rule_index, rule.route
        )
    })
}

impl Obstacle<'_> {
    /// Returns the status of the response.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::EscapedSlash(_)
            | Self::Slash(_)
            | Self::Literal
            | Self::PreservedDots
            | Self::Ambiguous(_) => StatusCode::BAD_REQUEST,
            Self::GuardedCall(..) => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::FileMethod => StatusCode::METHOD_NOT_ALLOWED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoGrpc(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unservable(..)
            | Self::Detached(..)
            | Self::MissingService(_)
            | Self::MissingCertificate(..)
            | Self::OnlyConnections(_)
            | Self::TooManyFallbacks(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the service that cannot be used, if that is the reason.
    pub fn service(&self) -> Option<&Name> {
        match self {
            Self::MissingService(name)
            | Self::NoGrpc(name)
            | Self::MissingCertificate(name, _)
            | Self::OnlyConnections(name)
            | Self::TooManyFallbacks(name) => Some(name),
            _ => None,
        }
    }
}
