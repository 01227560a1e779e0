//! The parts of a request that the configuration relies on, and that a cache must therefore keep.
//!
//! A rule may be open only because it matches or sets `status=published`. If the cache removed that
//! parameter, the backend would respond to a request that no rule has allowed.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::Arc;

use http::HeaderName;
use http::header::COOKIE;
use raftgate_model::query;
use raftgate_model::spec::{CacheSettings, Filter, KeySettings, NameFilter, Script};

use crate::{AttachedPolicy, Matched};

/// The place of a credential in a request.
struct CredentialPlace<'a> {
    header: &'a HeaderName,
    parameter: Option<&'a str>,
    cookie: Option<&'a str>,
    is_forwarded: bool,
}

fn sources(chain: &[AttachedPolicy]) -> impl Iterator<Item = CredentialPlace<'_>> {
    let sections = chain
        .iter()
        .filter_map(|attached| attached.spec()?.authentication.as_ref());
    sections.flat_map(|methods| {
        let keys = methods.api_key.iter().map(|key| CredentialPlace {
            header: &key.header,
            parameter: key.query_param.as_deref(),
            cookie: None,
            is_forwarded: key.forward,
        });
        keys.chain(methods.jwt.iter().map(|token| CredentialPlace {
            header: &token.header,
            parameter: token.query_param.as_deref(),
            cookie: token.cookie.as_deref(),
            is_forwarded: token.forward,
        }))
    })
}

/// Returns true if `key` names one place of a credential. It then tells callers apart, even if they
/// use another place.
pub fn is_keyed_by_caller(key: &KeySettings, chain: &[AttachedPolicy]) -> bool {
    let has_cookie = |name: &str| {
        key.keyed_cookies
            .iter()
            .any(|keyed| keyed.matches(name.as_bytes()))
    };
    let has_parameter = |name: &str| {
        matches!(&key.query,
        Some(only @ NameFilter::Only(_)) if only.keeps(name.as_bytes()))
    };
    sources(chain).any(|source| {
        key.keyed_headers.contains(source.header)
            || source.cookie.is_some_and(has_cookie)
            || source.parameter.is_some_and(has_parameter)
    })
}

/// Returns `settings` for a request whose rule matches, sets or forwards headers that they ignore.
/// Such headers stay, and are in the key. `ignoreHeaders` still removes the result of a template.
pub fn keeping_needed_headers<'a>(
    settings: &Arc<CacheSettings>,
    matched: &'a Matched,
    chain: &'a [AttachedPolicy],
    filters: impl Iterator<Item = &'a Filter>,
) -> Arc<CacheSettings> {
    let mut settings = Arc::clone(settings);
    if settings.key.cookies.is_none() && settings.key.ignored_headers.is_empty() {
        return settings;
    }
    let mut keep = |name: &HeaderName| keep_header(&mut settings, name);
    matched
        .route_match()
        .headers
        .iter()
        .for_each(|header| keep(&header.name));
    for filter in filters {
        if let Filter::RequestHeaderModifier(modifier) = filter {
            modifier
                .set
                .iter()
                .chain(&modifier.add)
                .for_each(|header| keep(&header.name));
            if modifier
                .templates
                .iter()
                .any(|template| template.name == COOKIE)
            {
                keep(&COOKIE);
            }
        }
    }
    if sources(chain).any(|source| source.is_forwarded && source.cookie.is_some()) {
        keep(&COOKIE);
    }
    settings
}

/// Changes `settings` so that the backend gets this header.
pub fn keep_header(settings: &mut Arc<CacheSettings>, name: &HeaderName) {
    if name == COOKIE && settings.key.cookies.is_some() {
        let cookies = &mut Arc::make_mut(settings).key.cookies;
        *cookies = matches!(cookies, Some(NameFilter::Only(_))).then(NameFilter::all);
    } else if settings.key.ignored_headers.contains(name) {
        let key = &mut Arc::make_mut(settings).key;
        key.ignored_headers.retain(|ignored| ignored != name);
        key.keyed_headers.push(name.clone());
    }
}

/// The query parameters that the backend must get.
#[derive(Debug, Clone, Default)]
pub struct NeededParameters {
    /// The client's query. Any other parameter comes from the configuration.
    sent: String,
    names: Vec<String>,
    /// The scripts that may check or set a parameter which `only` does not list.
    scripts: Vec<Arc<Script>>,
}

impl NeededParameters {
    /// Finds the parameters that a rule matches or sets, or that its policies forward.
    pub fn of(
        key: &KeySettings,
        matched: &Matched,
        chain: &[AttachedPolicy],
        query: Option<&str>,
    ) -> NeededParameters {
        let Some(filter) = &key.query else {
            return NeededParameters::default();
        };
        let conditions = matched.route_match().query_params.iter();
        let mut names = Vec::from_iter(conditions.map(|condition| condition.name.clone()));
        if let Some(modifier) = matched.rule.rule.query_modifier() {
            let written = modifier.set.iter().chain(&modifier.add);
            names.extend(written.map(|parameter| parameter.name.clone()));
        }
        let forwarded = sources(chain).filter(|source| source.is_forwarded);
        names.extend(forwarded.filter_map(|source| source.parameter.map(str::to_owned)));
        let is_implicit = matches!(filter, NameFilter::Only(_));
        let scripts = chain
            .iter()
            .filter_map(|attached| attached.spec().and_then(|spec| spec.script.as_ref()));
        NeededParameters {
            sent: query.unwrap_or_default().to_owned(),
            names,
            scripts: scripts.filter(|_| is_implicit).cloned().collect(),
        }
    }

    /// Returns the `target` of a backend's request without the parameters that `key` may remove.
    pub fn target(&self, key: &KeySettings, target: &str) -> String {
        let sent: HashSet<&str> = query::parameters(&self.sent).collect();
        let is_separator =
            |character: char| !character.is_alphanumeric() && !"_-".contains(character);
        let words = self
            .scripts
            .iter()
            .flat_map(|script| script.source.split(is_separator));
        let names = self.names.iter().map(String::as_str).chain(words);
        let names = LazyCell::new(|| names.map(str::as_bytes).collect::<HashSet<_>>());
        let is_needed = |name: &[u8], text: &str| !sent.contains(text) || names.contains(name);
        key.target_keeping(target, &is_needed).into_owned()
    }
}
