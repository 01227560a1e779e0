//! The headers that tell a backend who the caller is. Only the gateway may set them.

use std::sync::Arc;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use memchr::memmem::find;

use crate::exchange::cached::lookup::Lookup;
use crate::exchange::scripts::Scripted;
use crate::message::filter::names_request_field;
use crate::message::overrides::remove_where;
use crate::model::client_info::{is_consumer_claim, is_spelled_like};
use crate::model::spec::Filter;
use crate::policy::Caller;
use crate::table::{AttachedPolicy, Attachment, Matched, Policy, Service};

/// The consumer's name.
const X_CONSUMER: HeaderName = HeaderName::from_static("x-consumer");
/// The caller's groups, separated by commas.
const X_CONSUMER_GROUPS: HeaderName = HeaderName::from_static("x-consumer-groups");

/// The identity headers of one request.
#[derive(Debug)]
pub(crate) struct CallerHeaders {
    /// Whether `X-Consumer` and related headers are reserved for the gateway.
    reserves_consumer: bool,
    /// The remaining reserved headers, including any that are not set for this request.
    reserved: Vec<HeaderName>,
    /// The policies that apply only because the backend's service names them.
    of_service: Vec<Arc<Policy>>,
    /// The values that the client sent in reserved headers.
    removed: HeaderMap,
    callers: Vec<Caller>,
    claims: Vec<(HeaderName, HeaderValue)>,
    /// The headers that the scripts of the service's policies have changed.
    of_service_scripts: Vec<HeaderName>,
    pub(crate) scripted: Scripted,
    /// The request's view of the cache, if its rule has one.
    pub(crate) cache: Option<Box<Lookup>>,
}

impl CallerHeaders {
    /// Removes identity headers sent by the client, so that no policy relies on them.
    ///
    /// This includes headers used by disabled policies, and headers named only by other rules for
    /// `service`, because the backend trusts them in every request. They are removed even if the
    /// peer is a trusted proxy, because most proxies forward whatever a client sends.
    pub(crate) fn new(
        chain: &[AttachedPolicy],
        matched: &Matched,
        service: Option<&Service>,
        headers: &mut HeaderMap,
    ) -> CallerHeaders {
        let mut reserved = Vec::new();
        for attached in chain {
            let names = attached
                .policy
                .iter()
                .flat_map(|policy| policy.identity_headers());
            reserved.extend(
                names
                    .filter(|name| attached.spec().is_some() || !is_credential(name))
                    .cloned(),
            );
        }
        for policy in service
            .into_iter()
            .flat_map(|service| matched.snapshot.identity_policies(service))
        {
            reserved.extend(
                policy
                    .identity_headers()
                    .filter(|name| !is_credential(name))
                    .cloned(),
            );
        }
        let of_templates = service
            .into_iter()
            .flat_map(|service| matched.snapshot.identity_templates(service));
        reserved.extend(of_templates.filter(|name| !is_credential(name)).cloned());
        let of_service = chain.iter().filter(|it| it.from == Attachment::Service);
        let mut identity = CallerHeaders {
            of_service: of_service.filter_map(|it| it.policy.clone()).collect(),
            reserves_consumer: matched.snapshot.has_authentication(),
            reserved,
            removed: HeaderMap::new(),
            callers: Vec::new(),
            claims: Vec::new(),
            of_service_scripts: Vec::new(),
            scripted: Scripted::default(),
            cache: None,
        };
        identity.removed = remove_where(headers, |name| {
            identity.are_about(name) && !is_credential(name)
        });
        identity
    }

    /// Returns the values that the client sent in reserved headers.
    pub(crate) fn removed(&self) -> &HeaderMap {
        &self.removed
    }

    pub(crate) fn reserved(&self) -> &[HeaderName] {
        &self.reserved
    }

    /// Reserves the headers that a script has changed, so that no trailer can repeat them.
    pub(crate) fn add_scripted(&mut self, names: Vec<HeaderName>, is_of_service: bool) {
        if let Some(lookup) = self.cache.as_mut().filter(|_| !names.is_empty()) {
            lookup.note_scripted_headers();
        }
        if is_of_service {
            self.of_service_scripts.extend_from_slice(&names);
        }
        self.reserved.extend(names);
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
        for name in self.reserved.iter().filter(|name| is_credential(name)) {
            headers.remove(name);
        }
        self.callers = callers;
        self.claims = claims;
    }

    /// Returns true if only the gateway may set a header with this name.
    pub(crate) fn are_about(&self, name: &HeaderName) -> bool {
        (self.reserves_consumer && is_consumer_claim(name.as_str()))
            || self.reserved.iter().any(|own| is_spelled_like(name, own))
    }

    /// Removes the headers that the policies of the backend's service have set, unless `mirror` has
    /// the same policies. They may be that backend's credentials, which `filters` may have copied.
    pub(crate) fn withhold_from(
        &self,
        mirror: &Service,
        filters: &[Filter],
        headers: &mut HeaderMap,
    ) {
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
            .and_then(|consumer| HeaderValue::from_str(consumer.name.as_str()).ok())
        {
            headers.insert(X_CONSUMER, name);
        }
        if let Ok(groups) = HeaderValue::try_from(caller.groups.join(","))
            && !groups.is_empty()
        {
            headers.insert(X_CONSUMER_GROUPS, groups);
        }
    }
}

/// Returns true for headers that carry a client's credentials.
///
/// Policies need to read these headers, and a backend verifies them itself if no policy replaces
/// them.
fn is_credential(name: &HeaderName) -> bool {
    name == AUTHORIZATION || name == COOKIE
}
