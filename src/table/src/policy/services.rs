//! The calls to other servers that a policy needs, which the proxy makes for it.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response};
use raftgate_model::Name;
use raftgate_model::spec::{AllowedHosts, ExternalAuth, Introspection};
use serde_json::{Map, Value};

use super::Hidden;

/// A call to an introspection endpoint.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "it has a token and a secret")]
pub struct IntrospectionCall<'a> {
    /// The policy.
    pub policy: &'a Name,
    /// The provider.
    pub settings: &'a Introspection,
    /// The decrypted secret of the gateway's client.
    pub secret: &'a str,
    /// The only hosts to connect to, if they are limited.
    pub hosts: Option<&'a AllowedHosts>,
    /// The token.
    pub token: &'a str,
}

/// The decision of an authorization service.
#[derive(Debug)]
pub enum AuthAnswer {
    /// The request is allowed.
    Passes {
        /// The headers to send to the backend.
        headers: Vec<(HeaderName, HeaderValue)>,
        /// The `Set-Cookie` values for the client.
        cookies: Vec<HeaderValue>,
    },
    /// The request is denied, and the client gets this response.
    Responds(Box<Response<Bytes>>),
    /// The service did not respond. The value gives the reason.
    Unavailable(&'static str),
    /// The service was not called, because the request is only being explained.
    NotAsked,
}

/// A client for authorization services.
pub trait AuthService {
    /// Queries the service described by `settings`, omitting the `hidden` credentials.
    fn ask(&self, settings: &ExternalAuth, hidden: &[Hidden]) -> impl Future<Output = AuthAnswer>;

    /// Returns a provider's description of an opaque token, or `None` after it has reported the provider's failure.
    fn introspect(
        &self,
        _call: &IntrospectionCall<'_>,
    ) -> impl Future<Output = Option<Map<String, Value>>> {
        async { None }
    }
}

/// An [`AuthService`] for explanations, which never calls a service.
#[derive(Debug)]
pub(super) struct NoAuthService;

impl AuthService for NoAuthService {
    async fn ask(&self, _: &ExternalAuth, _: &[Hidden]) -> AuthAnswer {
        AuthAnswer::NotAsked
    }
}
