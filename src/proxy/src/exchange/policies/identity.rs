//! The headers that tell a backend who the caller is. Only the gateway may set them.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use memchr::memmem::find;
use raftgate_model::header_value;
use raftgate_model::overrides::remove_where;
use raftgate_model::spec::Filter;
use raftgate_table::policy::{Caller, Confinement, IdentityHeaders};
use raftgate_table::{AttachedPolicy, Attachment, Matched, Policy, Service};

use crate::exchange::scripts::Scripted;
use crate::message::filter::names_request_field;

/// The consumer's name.
const X_CONSUMER: HeaderName = HeaderName::from_static("x-consumer");
/// The caller's groups, separated by commas.
const X_CONSUMER_GROUPS: HeaderName = HeaderName::from_static("x-consumer-groups");

/// The identity headers of one request.
#[derive(Debug)]
pub(crate) struct CallerHeaders {
    pub(crate) reserved: IdentityHeaders,
    /// The policies that apply only because the backend's service names them.
    of_service: Vec<Arc<Policy>>,
    /// The values that the client sent in reserved headers.
    removed: HeaderMap,
    callers: Vec<Caller>,
    pub(crate) confinement: Confinement,
    claims: Vec<(HeaderName, HeaderValue)>,
    /// The headers that the scripts of the service's policies have changed.
    pub(crate) of_service_scripts: Vec<HeaderName>,
    pub(crate) scripted: Scripted,
    /// The lowest limit that the policies have for the caller's body.
    pub(crate) body_bytes_max: Option<u64>,
}

impl CallerHeaders {
    /// Removes the identity headers that the client has sent.
    pub(crate) fn new(
        chain: &[AttachedPolicy],
        matched: &Matched,
        service: Option<&Service>,
        headers: &mut HeaderMap,
    ) -> CallerHeaders {
        let reserved = IdentityHeaders::of(&matched.snapshot, chain, service);
        let of_service = chain.iter().filter(|it| it.from == Attachment::Service);
        CallerHeaders {
            of_service: of_service.filter_map(|it| it.policy.clone()).collect(),
            removed: reserved.remove_forged(headers),
            reserved,
            callers: Vec::new(),
            confinement: Confinement::default(),
            body_bytes_max: matched.snapshot.body_limit(chain),
            claims: Vec::new(),
            of_service_scripts: Vec::new(),
            scripted: Scripted::default(),
        }
    }

    /// Returns the values that the client sent in reserved headers.
    pub(crate) fn removed(&self) -> &HeaderMap {
        &self.removed
    }

    /// Reserves the headers that a script has changed, so that no trailer can repeat them.
    pub(crate) fn add_scripted(&mut self, names: Vec<HeaderName>, is_of_service: bool) {
        if is_of_service {
            self.of_service_scripts.extend_from_slice(&names);
        }
        self.reserved.names.extend(names);
    }

    pub(crate) fn callers(&self) -> &[Caller] {
        &self.callers
    }

    /// Stores the result of the policies, and removes the credentials that they replace.
    pub(crate) fn accept(
        &mut self,
        callers: Vec<Caller>,
        claims: Vec<(HeaderName, HeaderValue)>,
        headers: &mut HeaderMap,
    ) {
        self.reserved.remove_replaced(headers);
        self.callers = callers;
        self.claims = claims;
    }

    /// Returns true if only the gateway may set a header with this name.
    pub(crate) fn are_about(&self, name: &HeaderName) -> bool {
        self.reserved.contains(name)
    }

    /// Removes the headers that the policies of the backend's service have set, unless `mirror` has
    /// the same policies. They may be that backend's credentials, which `filters` may have copied.
    pub(crate) fn withhold_from(
        &self,
        mirror: &Service,
        filters: &[Filter],
        headers: &mut HeaderMap,
    ) {
        // A user's access token is only for the rule's own backend.
        for (name, _) in self.claims.iter().filter(|(_, value)| value.is_sensitive()) {
            headers.remove(name);
        }
        let foreign = self.of_service.iter();
        let foreign = foreign.filter(|policy| !mirror.spec.policies.contains(&policy.name));
        if foreign.clone().next().is_some() {
            remove_where(headers, |name| self.of_service_scripts.contains(name));
        }
        for own in foreign.flat_map(|policy| policy.identity_headers()) {
            for (_, secret) in self.claims.iter().filter(|(name, _)| name == own) {
                let is_in =
                    |value: &HeaderValue| find(value.as_bytes(), secret.as_bytes()).is_some();
                let copies = headers.iter().filter(|(name, value)| {
                    *name == own || (names_request_field(filters, name) && is_in(value))
                });
                for name in copies.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                    headers.remove(name);
                }
            }
        }
    }

    /// Writes the identity headers. Must be called after the headers listed in the client's
    /// `Connection` header have been removed.
    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        for (name, _) in &self.claims {
            headers.remove(name);
        }
        for (name, value) in &self.claims {
            headers.append(name, value.clone());
        }
        let Some(caller) = self
            .callers
            .iter()
            .find(|caller| caller.consumer.is_some() || !caller.groups.is_empty())
        else {
            return;
        };
        if let Some(name) = caller
            .consumer
            .as_ref()
            .and_then(|consumer| header_value(consumer.name.as_str()).ok())
        {
            headers.insert(X_CONSUMER, name);
        }
        if let Ok(groups) = header_value(caller.groups.join(","))
            && !groups.is_empty()
        {
            headers.insert(X_CONSUMER_GROUPS, groups);
        }
    }
}
