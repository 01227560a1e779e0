//! The ways in which a change can alter the handling of a request.

use raftgate_model::Kind;

use raftgate_table::samples::RouteId;

/// One difference between two tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// No route matches, because the former one is deleted or has changed.
    NoRoute {
        /// Whether the former route no longer exists.
        is_deleted: bool,
    },
    /// The `Listener` with this name is deleted, or no longer has its port, protocol or host.
    NoListener(String),
    /// No certificate covers the host.
    NoCertificate,
    /// The gateway fails the request, because this resource is missing or cannot be served.
    Fails(Kind, String),
    /// This policy refuses the request with this status.
    Refused(String, u16),
    /// This policy admits fewer addresses, and the client's is not known.
    Restricted(String),
    /// This route responds with a redirect that has this status.
    Redirected(RouteId, u16),
    /// This policy no longer guards the request.
    Unguarded(String),
    /// This policy has a new or changed guard, whose verdict is not known.
    Guarded(String),
    /// Another service gets the request.
    Moved {
        /// The former service.
        from: String,
        /// The new service.
        to: String,
        /// The new route, which may be the former one.
        route: RouteId,
    },
    /// This route serves a request that the gateway has refused or redirected.
    Served(RouteId),
    /// This route rewrites the URL differently.
    Rewritten(RouteId),
    /// This policy caches the response.
    Cached(String),
    /// The result depends on data that was not kept. The text names what this route tests.
    Unknown(RouteId, String),

    /// This route redirects to another URL, which has this start.
    Retargeted(RouteId, String),
    /// This route refuses the request with this status, because of its path, method or size.
    Rejected(RouteId, u16),
    /// This service has no endpoints.
    NoEndpoints(String),
    /// This policy responds itself, with this successful status.
    Responded(String, u16),
}

impl Effect {
    /// Returns true for a new error or redirect from the gateway, or a failed connection.
    pub fn is_harm(&self) -> bool {
        matches!(
            self,
            Effect::NoRoute { .. }
                | Effect::NoListener(_)
                | Effect::NoCertificate
                | Effect::Fails(..)
                | Effect::Refused(..)
                | Effect::Restricted(_)
                | Effect::Redirected(..)
                | Effect::Retargeted(..)
                | Effect::Rejected(..)
                | Effect::NoEndpoints(_)
        )
    }

    /// Returns the resource that brings the effect about, unless that is the former route.
    pub fn cause(&self) -> Option<(Kind, &str)> {
        match self {
            Effect::NoRoute { .. } | Effect::NoCertificate => None,
            Effect::NoListener(name) => Some((Kind::Listener, name)),
            Effect::NoEndpoints(name) => Some((Kind::Service, name)),
            Effect::Fails(kind, name) => Some((*kind, name)),
            Effect::Refused(name, _)
            | Effect::Restricted(name)
            | Effect::Unguarded(name)
            | Effect::Guarded(name)
            | Effect::Cached(name)
            | Effect::Responded(name, _) => Some((Kind::Policy, name)),
            Effect::Redirected(route, _)
            | Effect::Moved { route, .. }
            | Effect::Served(route)
            | Effect::Rewritten(route)
            | Effect::Retargeted(route, _)
            | Effect::Rejected(route, _)
            | Effect::Unknown(route, _) => Some((route.kind, &route.name)),
        }
    }
}
