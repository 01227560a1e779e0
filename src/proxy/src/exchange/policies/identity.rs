//! The headers that tell a backend who the caller is. Only the gateway may set them.

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::message::overrides::remove_where;
use crate::model::client_info::{is_consumer_claim, is_spelled_like};
use crate::policy::Caller;
use crate::table::{AttachedPolicy, Matched, Service};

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
    /// The values that the client sent in reserved headers.
    removed: HeaderMap,
    callers: Vec<Caller>,
    claims: Vec<(HeaderName, HeaderValue)>,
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
        let mut identity = CallerHeaders {
            reserves_consumer: matched.snapshot.has_authentication(),
            reserved,
            removed: HeaderMap::new(),
            callers: Vec::new(),
            claims: Vec::new(),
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
