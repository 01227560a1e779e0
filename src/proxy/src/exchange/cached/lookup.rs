//! Finds the entry for a request. This module decides which responses two requests may share.

use std::sync::Arc;

use http::header::{FORWARDED, HOST};
use http::{HeaderMap, HeaderName, Request, request};
use sha2::{Digest as _, Sha256};
use smol_str::{SmolStr, format_smolstr};

use crate::cache::entry::{Entry, Key, append, selecting};
use crate::cache::rules::elements;
use crate::cache::store::Store;
use crate::exchange::Routed;
use crate::exchange::prepare::backend::Backend;
use crate::message::overrides::{describes_target, overrides_method, overrides_path};
use crate::model::client_info::is_claim;
use crate::model::spec::{CacheSettings, Filter};
use crate::policy::{Audience, Caller, identity_by_rule};
use crate::table::AttachedPolicy;

/// The headers that differ between one caller's requests, and do not say who the caller is.
const NOT_OF_CALLER: [&str; 14] = [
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
    "traceparent",
    "tracestate",
    "via",
    "x-request-id",
];

/// A request's view of the cache.
#[derive(Debug, Clone)]
pub(crate) struct Lookup {
    pub(super) settings: CacheSettings,
    /// The key of the shared entries.
    pub(super) key: Key,
    pub(super) context: Vec<u8>,
    pub(super) audience: Audience,
    /// The digest of the caller's identity, if entries are stored per caller.
    pub(super) caller: Option<[u8; 32]>,
    /// An identity that the backend's request may not show.
    identity: Option<&'static str>,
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
    /// Starts the lookup after the policies, while `head` still has the client's target. Returns `None`
    /// if no policy has a cache.
    pub(crate) fn begin(
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        backend: &Backend<'_>,
        callers: &[Caller],
    ) -> Option<Box<Lookup>> {
        let Routed {
            admitted, matched, ..
        } = routed;
        let (_, settings) = matched.snapshot.cache_of(chain)?;
        let rule = &matched.rule;
        let mut context = Vec::with_capacity(256);
        let numbers = [
            matched.snapshot.route_revision(&rule.route).0,
            rule.rule_index.into(),
            backend.service.id.created_revision.0,
        ];
        context.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        let times = [
            settings.default_ttl,
            settings.stale_while_revalidate,
            settings.stale_if_error,
        ];
        context.extend(times.into_iter().flat_map(|it| it.as_secs().to_le_bytes()));
        append(&mut context, backend.service.id.name.as_str().as_bytes());
        append(&mut context, admitted.options.name.as_bytes());
        let filters = backend.all_filters().into_iter().flatten();
        // Policies set these too, and change without the route.
        for filter in filters.clone() {
            if let Filter::RequestHeaderModifier(modifier) = filter {
                for header in modifier.set.iter().chain(&modifier.add) {
                    append(&mut context, header.name.as_str().as_bytes());
                    append(&mut context, header.value.as_bytes());
                }
            }
        }
        let path = admitted.path.of(&head.uri);
        let target = head.uri.query().map_or_else(
            || SmolStr::new(path),
            |query| format_smolstr!("{path}?{query}"),
        );
        let of_callers = || {
            let described = callers.iter().map(|it| (&it.credential, it.for_scripts()));
            Sha256::digest(serde_json::to_vec(&Vec::from_iter(described)).unwrap_or_default())
                .into()
        };
        Some(Box::new(Lookup {
            settings,
            key: Key {
                route: rule.route.clone(),
                host: admitted.authority.host().into(),
                target,
                caller: None,
            },
            context,
            audience: Audience::Anonymous,
            caller: settings.is_per_caller.then(of_callers),
            identity: identity_by_rule(!callers.is_empty(), chain, filters),
        }))
    }

    pub(crate) fn note_scripted_headers(&mut self) {
        self.identity.get_or_insert("a script has changed a header");
    }

    /// Adds the facts of the request that the backend would get.
    pub(super) fn complete<B>(&mut self, request: &Request<B>) {
        let headers = request.headers();
        self.audience = Audience::of(self.identity, headers);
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

        // Any header may identify the caller to the backend or to an authorization service.
        self.caller = self
            .caller
            .filter(|_| self.audience != Audience::Anonymous)
            .map(|of_policies| {
                let mut identity = of_policies.to_vec();
                for (name, value) in sorted(headers, |name| !NOT_OF_CALLER.contains(&name.as_str()))
                {
                    append(&mut identity, name.as_bytes());
                    append(&mut identity, value);
                }
                Sha256::digest(identity).into()
            });
    }

    pub(super) fn callers_key(&self) -> Option<Key> {
        self.caller.map(|caller| Key {
            caller: Some(caller),
            ..self.key.clone()
        })
    }

    /// Returns true if the request may use an entry that is stored under `key`, unless it is purged.
    pub(super) fn accepts(&self, key: &Key, entry: &Entry, headers: &HeaderMap) -> bool {
        (*key == self.key || self.callers_key().as_ref() == Some(key))
            && entry.terms.sharing.allows(self.audience)
            && entry.matches(&self.context, headers)
    }

    /// Searches the caller's entries, and then the shared ones.
    pub(super) fn find(
        &self,
        store: &Store,
        headers: &HeaderMap,
        is_purged: impl Fn(&Key, &Entry) -> bool,
    ) -> Found {
        let mut selected = None;
        for key in self.callers_key().iter().chain([&self.key]) {
            for entry in store.get(key).iter().flat_map(|it| it.iter()) {
                if is_purged(key, entry) {
                    store.remove(key.clone(), entry);
                } else if self.accepts(key, entry, headers) {
                    return Found::Entry(key.clone(), Arc::clone(entry));
                } else {
                    selected.get_or_insert_with(|| selecting(&entry.terms.vary, headers));
                }
            }
        }
        Found::Nothing(selected)
    }
}

/// Returns the wanted headers by name, because clients send them in any order.
fn sorted(headers: &HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool) -> Vec<(&str, &[u8])> {
    let wanted = headers.iter().filter(|(name, _)| is_wanted(name));
    let mut wanted = Vec::from_iter(wanted.map(|(name, value)| (name.as_str(), value.as_bytes())));
    wanted.sort_by_key(|(name, _)| *name);
    wanted
}
