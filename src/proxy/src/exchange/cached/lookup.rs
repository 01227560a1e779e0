//! Finds the entry for a request. This module decides which responses two requests may share.

use std::cell::OnceCell;
use std::sync::Arc;

use http::header::{COOKIE, FORWARDED, HOST};
use http::{HeaderMap, HeaderName, Request, Uri, request};
use raftgate_model::client_info::{is_claim, is_consumer_claim, is_spelled_like};
use raftgate_model::overrides::{describes_target, overrides_method, overrides_path, remove_where};
use raftgate_model::spec::{CacheSettings, Filter, KeySettings, Secret};
use raftgate_table::policy::{
    Audience, Caller, IdentityHeaders, NeededParameters, identity_by_rule, is_impersonal,
    is_keyed_by_caller, keep_header, keeping_needed_headers, keyed_cookies, may_be_credential,
    remove_ignored, withheld_headers,
};
use raftgate_table::{AttachedPolicy, Snapshot};
use sha2::{Digest as _, Sha256};
use smol_str::{SmolStr, format_smolstr};

use crate::cache::entry::{Entry, Key, append, selecting};
use crate::cache::rules::elements;
use crate::cache::store::Store;
use crate::exchange::Routed;
use crate::exchange::policies::identity::CallerHeaders;
use crate::exchange::prepare::backend::Backend;
use crate::message::error::ProxyError;

/// The headers that differ between one caller's requests, and do not say who the caller is.
const NOT_OF_CALLER: [&str; 12] = [
    "accept",
    "accept-encoding",
    "cache-control",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "pragma",
    "priority",
    "range",
    "referer",
    "via",
    "x-request-id",
];

/// The headers in which tracers and CDNs identify one request. `baggage` may name a user.
const OF_TRACES: [&str; 25] = [
    "b3",
    "cf-ray",
    "elastic-apm-traceparent",
    "grpc-trace-bin",
    "newrelic",
    "request-id",
    "sentry-trace",
    "sw8",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-amz-cf-id",
    "x-amzn-trace-id",
    "x-azure-ref",
    "x-b3-flags",
    "x-b3-parentspanid",
    "x-b3-sampled",
    "x-b3-spanid",
    "x-b3-traceid",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-datadog-parent-id",
    "x-datadog-tags",
    "x-datadog-trace-id",
    "x-request-start",
];

fn may_be_of_caller(name: &HeaderName) -> bool {
    !NOT_OF_CALLER.contains(&name.as_str()) && !OF_TRACES.contains(&name.as_str())
}

/// A request's view of the cache.
#[derive(Debug, Clone)]
pub(crate) struct Lookup {
    pub(super) settings: Arc<CacheSettings>,
    /// The key of the shared entries.
    pub(super) key: Key,
    pub(super) context: Vec<u8>,
    pub(super) audience: Audience,
    callers: Vec<Caller>,
    /// The digest of the caller's identity. Requests that find a shared entry do not need it.
    caller: OnceCell<[u8; 32]>,
    identity_headers: IdentityHeaders,
    /// The headers in which the backend does not get the client's values.
    withheld: Vec<HeaderName>,
    /// An identity that the backend's request may not show.
    identity: Option<&'static str>,
    /// The keyed values that the client has sent, although the backend may not get them.
    sent_parts: Vec<u8>,
    needed: NeededParameters,
}

/// The result of a search.
pub(super) enum Found {
    Entry(Key, Arc<Entry>),
    /// There is no entry. Another one for the URL varies by these values of the request.
    Nothing(Option<Vec<u8>>),
}

/// Returns true for headers from which frameworks build URLs or choose a handler, without `Vary`.
fn may_steer(name: &HeaderName) -> bool {
    let text = name.as_str();
    match text {
        "x-forwarded-for" | "x-real-ip" | "x-request-id" | "via" => false,
        // Every request has these, and the tests below are slower.
        "x-forwarded-host" | "x-forwarded-port" | "x-forwarded-proto" => true,
        // Some backends read these names as others, which `Vary` may list.
        _ if text.contains(['_', '.']) => true,
        _ if !text.starts_with('x') => name == HOST || text == "front-end-https",
        _ => {
            is_claim(text)
                || describes_target(name)
                || overrides_path(name)
                || overrides_method(name)
                || [
                    "host", "scheme", "proto", "prefix", "url", "uri", "path", "script", "ssl",
                ]
                .iter()
                .any(|it| text.contains(it))
        }
    }
}

impl Lookup {
    /// Returns the headers that the cache of `chain` has in its key. Call this before any is removed.
    pub(crate) fn keyed_headers(
        table: &Snapshot,
        chain: &[AttachedPolicy],
        headers: &HeaderMap,
    ) -> HeaderMap {
        let mut keyed = HeaderMap::new();
        if let Some((_, settings)) = table.cache_of(chain) {
            let cookie = settings.key.keyed_cookies.first().map(|_| COOKIE);
            for name in settings.key.keyed_headers.iter().chain(&cookie) {
                keyed.extend(
                    headers
                        .get_all(name)
                        .iter()
                        .map(|value| (name.clone(), value.clone())),
                );
            }
        }
        keyed
    }

    /// Starts the lookup after the policies, while `head` still has the client's target. Returns `None`
    /// if no policy has a cache. `sent` is the result of [`Lookup::keyed_headers`].
    pub(crate) fn begin(
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        backend: &Backend<'_>,
        caller: &CallerHeaders,
        mut sent: HeaderMap,
    ) -> Option<Box<Lookup>> {
        let Routed {
            admitted, matched, ..
        } = routed;
        let (_, settings) = matched.snapshot.cache_of(chain)?;
        let rule = &matched.rule;
        let context = context_of(routed, backend, settings.fingerprint);
        let filters = backend.all_filters().into_iter().flatten();
        let path = admitted.path.of(&head.uri);
        let target = head.uri.query().map_or_else(
            || SmolStr::new(path),
            |query| {
                settings
                    .key
                    .target(&format_smolstr!("{path}?{query}"))
                    .into()
            },
        );
        let callers = caller.callers();
        let mut key_headers = chain
            .iter()
            .flat_map(|attached| routed.matched.snapshot.key_headers(&attached.name));
        let mut withheld = withheld_headers(chain, filters.clone());
        withheld.extend(key_headers.clone().cloned());
        // Other headers may be changed on purpose, so that several values share a copy.
        remove_where(&mut sent, |name| {
            !withheld.contains(name) && !may_be_credential(name)
        });
        let mut sent_parts = keyed_parts(&settings.key, &sent);
        if is_keyed_by_caller(&settings.key, chain)
            || key_headers.any(|name| settings.key.keyed_headers.contains(name))
        {
            append(&mut sent_parts, &described(callers));
        }
        Some(Box::new(Lookup {
            settings: keeping_needed_headers(settings, matched, chain, filters.clone()),
            sent_parts,
            needed: NeededParameters::of(&settings.key, matched, chain, head.uri.query()),
            key: Key {
                route: rule.route.clone(),
                host: admitted.authority.host().into(),
                target,
                parts: None,
                caller: None,
            },
            context,
            audience: Audience::Anonymous,
            callers: callers.to_vec(),
            caller: OnceCell::new(),
            identity_headers: caller.reserved.clone(),
            withheld,
            identity: identity_by_rule(!callers.is_empty(), chain, &settings.key, filters),
        }))
    }

    /// Records the headers that a script has read or changed, because they may identify the caller.
    pub(crate) fn note_script(&mut self, read: &[HeaderName], changed: &[HeaderName]) {
        let is_personal = |name: &HeaderName| !is_impersonal(name) && may_be_of_caller(name);
        if changed.iter().any(|it| !self.settings.key.covers(it)) || read.iter().any(is_personal) {
            self.identity
                .get_or_insert("a script has read or changed a header");
        }
        self.withheld.extend_from_slice(changed);
        if changed.contains(&COOKIE) {
            keep_header(&mut self.settings, &COOKIE);
        }
    }

    /// Removes the parts of a request that the policy ignores, so that no stored response depends on them.
    pub(super) fn remove_ignored<B>(
        &self,
        request: &mut Request<B>,
        own_cookie: Option<&str>,
    ) -> Result<(), ProxyError> {
        let settings = &self.settings.key;
        remove_ignored(settings, own_cookie, request.headers_mut());
        if let Some(target) = request
            .uri()
            .path_and_query()
            .filter(|_| settings.query.is_some())
        {
            let mut parts = request.uri().clone().into_parts();
            parts.path_and_query = self.needed.target(settings, target.as_str()).parse().ok();
            let uri = Uri::from_parts(parts)
                .ok()
                .filter(|it| it.path_and_query().is_some());
            *request.uri_mut() =
                uri.ok_or_else(|| ProxyError::bad_request("the query is not valid"))?;
        }
        Ok(())
    }

    /// Adds the facts of the request that the backend would get.
    pub(super) fn complete<B>(&mut self, request: &Request<B>) {
        let headers = request.headers();
        self.audience = Audience::of(self.identity, &self.settings.key, headers);
        let mut parts = keyed_parts(&self.settings.key, headers);
        if !parts.is_empty() || !self.sent_parts.is_empty() {
            append(&mut parts, &self.sent_parts);
            self.key.parts = Some(Sha256::digest(parts).into());
        }
        let target = request.uri().path_and_query().map_or("", |it| it.as_str());
        append(
            &mut self.context,
            if target == self.key.target {
                b""
            } else {
                target.as_bytes()
            },
        );
        for (name, value) in sorted(headers, may_steer) {
            append(&mut self.context, name.as_bytes());
            append(&mut self.context, value);
        }
        let parameters = elements(headers, &FORWARDED)
            .flat_map(|it| it.split(|byte| *byte == b';'))
            .map(<[u8]>::trim_ascii);
        let is_address = |it: &[u8]| {
            [&b"for="[..], b"by="].iter().any(|name| {
                it.get(..name.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(name))
            })
        };
        parameters
            .filter(|it| !is_address(it))
            .for_each(|it| append(&mut self.context, it));
    }

    /// Returns the digest of the caller's identity, unless the request is anonymous.
    pub(super) fn caller(&self, headers: &HeaderMap) -> Option<[u8; 32]> {
        let digest = || {
            let mut identity = Vec::new();
            append(&mut identity, &described(&self.callers));
            // Any header may identify the caller to the backend or to an authorization service.
            for (name, value) in sorted(headers, may_be_of_caller) {
                append(&mut identity, name.as_bytes());
                append(&mut identity, value);
            }
            Sha256::digest(identity).into()
        };
        (self.audience != Audience::Anonymous).then(|| *self.caller.get_or_init(digest))
    }

    pub(super) fn callers_key(&self, headers: &HeaderMap) -> Option<Key> {
        self.caller(headers).map(|caller| Key {
            caller: Some(caller),
            ..self.key.clone()
        })
    }

    /// Returns true if a response that varies by these headers is only for this request's caller.
    /// Comparing their values would not tell callers apart.
    pub(super) fn varies_by_caller(&self, vary: &[HeaderName]) -> bool {
        let is_withheld = |name: &HeaderName| {
            is_consumer_claim(name.as_str())
                || self.withheld.iter().any(|it| is_spelled_like(name, it))
        };
        self.identity.is_some()
            && vary
                .iter()
                .any(|it| self.identity_headers.contains(it) || is_withheld(it))
    }

    /// Returns true if the request may use an entry that is stored under `key`, unless it is purged.
    pub(super) fn accepts(&self, key: &Key, entry: &Entry, headers: &HeaderMap) -> bool {
        let is_own = match key.caller {
            None => *key == self.key && !self.varies_by_caller(&entry.terms.vary),
            Some(_) => self.callers_key(headers).as_ref() == Some(key),
        };
        is_own && entry.terms.sharing.allows(self.audience) && entry.matches(&self.context, headers)
    }

    /// Searches the shared entries and the caller's. With `perCaller`, the caller's come first.
    pub(super) fn find(
        &self,
        store: &Store,
        headers: &HeaderMap,
        is_purged: impl Fn(&Key, &Entry) -> bool,
    ) -> Found {
        let mut selected = None;
        let mut search = |key: &Key| {
            for entry in store.get(key).iter().flat_map(|it| it.iter()) {
                if is_purged(key, entry) {
                    store.remove(key.clone(), entry);
                } else if self.accepts(key, entry, headers) {
                    return Some(Found::Entry(key.clone(), Arc::clone(entry)));
                } else {
                    selected.get_or_insert_with(|| selecting(&entry.terms.vary, headers));
                }
            }
            None
        };
        let found = match self.settings.is_per_caller {
            true => self
                .callers_key(headers)
                .and_then(|it| search(&it))
                .or_else(|| search(&self.key)),
            false => search(&self.key)
                .or_else(|| search(&self.identity.and_then(|_| self.callers_key(headers))?)),
        };
        found.unwrap_or(Found::Nothing(selected))
    }
}

/// Returns the parts of the configuration that a stored response depends on.
fn context_of(
    Routed {
        admitted, matched, ..
    }: Routed<'_>,
    backend: &Backend<'_>,
    fingerprint: u64,
) -> Vec<u8> {
    let rule = &matched.rule;
    let mut context = Vec::with_capacity(256);
    let numbers = [
        rule.created_revision.0,
        super::fingerprint::of(rule),
        backend.service.id.created_revision.0,
        fingerprint,
        matched
            .snapshot
            .trial()
            .map_or(0, |trial| trial.revision().0),
    ];
    context.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
    append(&mut context, backend.service.id.name.as_str().as_bytes());
    append(&mut context, admitted.options.name.as_bytes());
    // Other credentials may get another response.
    let credentials = backend.service.spec.credentials.as_ref();
    for (name, secret) in credentials
        .iter()
        .flat_map(|credentials| &credentials.headers)
    {
        if let Secret::Plain(text) = secret {
            append(&mut context, name.as_ref());
            append(&mut context, &Sha256::digest(text.as_bytes()));
        }
    }
    // Policies set these too, and change without the route.
    for filter in backend.all_filters().into_iter().flatten() {
        if let Filter::RequestHeaderModifier(modifier) = filter {
            for header in modifier.set.iter().chain(&modifier.add) {
                append(&mut context, header.name.as_str().as_bytes());
                append(&mut context, header.value.as_bytes());
            }
            for template in &modifier.templates {
                append(&mut context, template.name.as_ref());
                append(
                    &mut context,
                    template.default_value().unwrap_or_default().as_bytes(),
                );
            }
        }
    }
    context
}

fn described(callers: &[Caller]) -> Vec<u8> {
    let described = callers
        .iter()
        .map(|caller| (&caller.credential, caller.for_scripts()));
    serde_json::to_vec(&Vec::from_iter(described)).unwrap_or_default()
}

/// Returns the headers and cookies that a policy adds to the key.
fn keyed_parts(settings: &KeySettings, headers: &HeaderMap) -> Vec<u8> {
    if settings.keyed_headers.is_empty() && settings.keyed_cookies.is_empty() {
        return Vec::new();
    }
    let mut parts = Vec::new();
    for (name, value) in sorted(headers, |name| settings.keyed_headers.contains(name)) {
        append(&mut parts, name.as_bytes());
        append(&mut parts, value);
    }
    for cookie in keyed_cookies(settings, headers) {
        append(&mut parts, COOKIE.as_ref());
        append(&mut parts, cookie);
    }
    parts
}

/// Returns the wanted headers by name, because clients send them in any order.
fn sorted(headers: &HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool) -> Vec<(&str, &[u8])> {
    let wanted = headers.iter().filter(|(name, _)| is_wanted(name));
    let mut wanted = Vec::from_iter(wanted.map(|(name, value)| (name.as_str(), value.as_bytes())));
    wanted.sort_by_key(|(name, _)| *name);
    wanted
}
