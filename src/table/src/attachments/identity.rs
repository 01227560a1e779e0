//! Finds the headers in which policies and templates name the caller to a service's backends.

use http::HeaderName;
use raftgate_model::Name;

use super::Policy;
use crate::{Service, Snapshot};

impl Policy {
    /// Returns the headers that this policy uses to identify the caller to backends.
    pub fn identity_headers(&self) -> impl Iterator<Item = &HeaderName> {
        let issuers = self
            .spec
            .authentication
            .iter()
            .flat_map(|authentication| &authentication.jwt);
        let from_tokens = issuers
            .flat_map(|issuer| &issuer.claim_headers)
            .map(|(name, _)| name);
        let from_service = self
            .spec
            .external_auth
            .iter()
            .flat_map(|auth| &auth.allowed_response_headers);
        from_tokens.chain(from_service)
    }
}

impl Snapshot {
    /// Returns true if any policy authenticates clients. In that case, clients must not be allowed
    /// to set identity headers themselves.
    pub fn has_authentication(&self) -> bool {
        self.policies.authenticating > 0
    }

    /// Returns true if any policy or template names callers in headers.
    #[inline]
    pub(crate) fn has_identity_headers(&self) -> bool {
        !(self.policies.identifying.is_empty()
            && self.guards.identity_templates.is_empty()
            && self.policies.templates.is_empty())
    }

    /// Returns true if the backends of `service` trust any header that names the caller.
    #[inline]
    pub fn identifies_callers_to(&self, service: &Service) -> bool {
        self.has_identity_headers() && self.trusted_headers(service).next().is_some()
    }

    /// Returns the identity headers that the backends of `service` get through any rule or service.
    pub(crate) fn trusted_headers<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a HeaderName> {
        let shared = self.shared_endpoints.headers(&service.id.name);
        self.own_identity_headers(service).chain(shared)
    }

    /// Returns the identity headers of the policies and the rules for `service`.
    pub(crate) fn own_identity_headers<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a HeaderName> {
        let of_services = service
            .spec
            .policies
            .iter()
            .filter_map(|name| self.policies.identifying.get(name));
        let policies = self.identity_policies(service).chain(of_services);
        let of_policies = policies.flat_map(|policy| policy.identity_headers());
        of_policies.chain(self.identity_templates(service))
    }

    /// Returns the headers that any rule for `service` makes from the caller's name or claims.
    pub(crate) fn identity_templates<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a HeaderName> {
        let name = &service.id.name;
        let services = [name].into_iter().chain(self.fronts_of(name));
        let of_rules = services.flat_map(|name| self.guards.identity_templates.of(name));
        let applies = |policy: &Name| {
            let is_of_listener = self.policies.of_listeners.contains_key(policy);
            is_of_listener
                || service.spec.policies.contains(policy)
                || self.precedes(policy, service)
        };
        let of_policies = self
            .policies
            .templates
            .iter()
            .filter(move |(name, _)| applies(name));
        of_rules.chain(of_policies.flat_map(|(_, headers)| headers))
    }

    /// Returns all headers in which a policy names the caller.
    pub fn identity_headers_of(
        &self,
        policy: &Name,
    ) -> impl Iterator<Item = &HeaderName> + use<'_> {
        let own = self
            .policy(policy)
            .into_iter()
            .flat_map(|policy| policy.identity_headers());
        own.chain(self.policies.templates.get(policy).into_iter().flatten())
    }

    /// Returns true if some requests for `service` pass `policy` before or after it, although the
    /// service does not name it.
    pub(super) fn precedes(&self, policy: &Name, service: &Service) -> bool {
        self.with_fallbacks(service)
            .skip(1)
            .any(|fallback| fallback.spec.policies.contains(policy))
            || self.any_front(&service.id.name, &|name| {
                let front = || self.service(name).filter(|_| *name != service.id.name);
                self.guards.protect(name, policy)
                    || front().is_some_and(|front| front.spec.policies.contains(policy))
            })
    }
}
