//! Decides how a request may use the cache. The proxy and `explain` share these rules.

use http::header::{AUTHORIZATION, COOKIE, IF_MATCH, IF_UNMODIFIED_SINCE, UPGRADE};
use http::{HeaderMap, HeaderName, Method};
use raftgate_model::cookies;
use raftgate_model::spec::{Filter, KeySettings, NameFilter};
use raftgate_model::trial::COOKIE_PREFIX;

use crate::AttachedPolicy;

/// The parts of header names that suggest a credential, which the backend may check itself.
const CREDENTIAL_WORDS: [&str; 17] = [
    "account",
    "auth",
    "cert",
    "credential",
    "email",
    "jwt",
    "key",
    "login",
    "org",
    "password",
    "scope",
    "secret",
    "session",
    "signature",
    "tenant",
    "token",
    "user",
];

/// The degree to which a response may have been made for one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Audience {
    /// The request has nothing that identifies its client.
    Anonymous,
    /// The request has cookies, which may or may not matter.
    WithCookies,
    /// The request counts as having `Authorization`, for this reason.
    Identified(&'static str),
}

/// Returns the reason why a request neither reads nor fills the cache.
pub fn cache_bypass(method: &Method, headers: &HeaderMap, has_body: bool) -> Option<&'static str> {
    if method != Method::GET && method != Method::HEAD {
        Some("the method is neither GET nor HEAD")
    } else if has_body {
        Some("the request has a body")
    } else if headers.contains_key(UPGRADE) {
        Some("the request is an upgrade")
    } else if headers.contains_key(IF_MATCH) || headers.contains_key(IF_UNMODIFIED_SINCE) {
        Some("the request has a precondition")
    } else {
        None
    }
}

/// Returns the reason why policies or filters can identify a request's client to the backend. The
/// templates in `filters` must not be filled yet.
pub fn identity_by_rule<'a>(
    has_caller: bool,
    chain: &[AttachedPolicy],
    key: &KeySettings,
    filters: impl Iterator<Item = &'a Filter>,
) -> Option<&'static str> {
    let mut specs = chain.iter().filter_map(AttachedPolicy::spec);
    if has_caller {
        Some("the caller is authenticated")
    } else if specs.any(|spec| spec.external_auth.is_some()) {
        Some("a service has authorized it")
    } else if personal_template(key, filters).is_some() {
        Some("a template sets a header")
    } else {
        None
    }
}

/// Returns a header that a template sets, and by which a response may therefore be made for one client.
pub fn personal_template<'a>(
    key: &KeySettings,
    filters: impl Iterator<Item = &'a Filter>,
) -> Option<&'a HeaderName> {
    let templates = filters.flat_map(|filter| match filter {
        Filter::RequestHeaderModifier(modifier) => &modifier.templates[..],
        _ => &[],
    });
    let mut names = templates
        .filter(|template| template.default_value().is_none())
        .map(|template| &template.name);
    names.find(|name| !key.covers(name) && !key.unkeyed_headers.contains(name))
}

/// Returns a request's cookies, each with its name.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    let cookies = cookies::all(headers).filter(|cookie| !cookie.is_empty());
    cookies.map(|cookie| (cookies::name_and_value(cookie).0, cookie))
}

fn is_keyed(key: &KeySettings, cookie: &[u8]) -> bool {
    key.keyed_cookies.iter().any(|it| it.matches(cookie))
}

/// Returns the cookies whose values are in the key.
pub fn keyed_cookies<'a>(
    key: &'a KeySettings,
    headers: &'a HeaderMap,
) -> impl Iterator<Item = &'a [u8]> {
    cookies(headers)
        .filter(|(name, _)| is_keyed(key, name))
        .map(|it| it.1)
}

/// Removes the headers and cookies that a cache ignores. `own` is the cookie of `sessionPersistence`,
/// which is ignored with the others. A trial's cookie is always ignored.
pub fn remove_ignored(key: &KeySettings, own: Option<&str>, headers: &mut HeaderMap) {
    for name in &key.ignored_headers {
        headers.remove(name);
    }
    let is_of_trial = |name: &[u8]| name.starts_with(COOKIE_PREFIX.as_bytes());
    let filter = key.cookies.as_ref();
    if filter.is_none() && !cookies(headers).any(|(name, _)| is_of_trial(name)) {
        return;
    }
    let own = own
        .filter(|_| matches!(filter, Some(NameFilter::Ignore(_))))
        .map(str::as_bytes);
    let is_kept = |name: &[u8]| {
        is_keyed(key, name)
            || (filter.is_none_or(|filter| filter.keeps(name))
                && Some(name) != own
                && !is_of_trial(name))
    };
    cookies::retain(headers, |cookie| {
        !cookie.is_empty() && is_kept(cookies::name_and_value(cookie).0)
    });
}

/// Returns true if a request has a cookie whose value is not in the key.
pub fn has_unkeyed_cookie(key: &KeySettings, headers: &HeaderMap) -> bool {
    headers.contains_key(COOKIE)
        && (key.keyed_cookies.is_empty() || cookies(headers).any(|(name, _)| !is_keyed(key, name)))
}

/// Returns true for the headers that most requests have, and that do not identify a client.
pub fn is_impersonal(name: &HeaderName) -> bool {
    let text = name.as_str();
    text.starts_with("accept")
        || text.starts_with("sec-")
        || matches!(
            text,
            "host"
                | "origin"
                | "user-agent"
                | "via"
                | "x-forwarded-for"
                | "x-forwarded-host"
                | "x-forwarded-port"
                | "x-forwarded-proto"
                | "x-request-id"
        )
}

/// Returns true if a header's name suggests that it identifies the client.
pub fn may_be_credential(name: &HeaderName) -> bool {
    let has_word = || {
        CREDENTIAL_WORDS
            .iter()
            .any(|word| name.as_str().contains(word))
    };
    name == AUTHORIZATION || (!is_impersonal(name) && has_word())
}

/// Returns the headers from which the policies read credentials, or that `filters` remove or replace.
/// The backend may name them in `Vary`, although it does not get the client's values.
pub fn withheld_headers<'a>(
    chain: &[AttachedPolicy],
    filters: impl Iterator<Item = &'a Filter>,
) -> Vec<HeaderName> {
    let mut names = vec![AUTHORIZATION, COOKIE];
    for methods in chain
        .iter()
        .filter_map(|it| it.spec()?.authentication.as_ref())
    {
        names.extend(methods.api_key.iter().map(|it| it.header.clone()));
        names.extend(methods.jwt.iter().map(|it| it.header.clone()));
    }
    for filter in filters {
        if let Filter::RequestHeaderModifier(modifier) = filter {
            names.extend(
                modifier
                    .remove
                    .iter()
                    .chain(modifier.set.iter().map(|it| &it.name))
                    .cloned(),
            );
        }
    }
    names
}

impl Audience {
    /// Classifies a request by the headers that the backend gets. `known` is an identity that they may
    /// not show.
    pub fn of(known: Option<&'static str>, key: &KeySettings, headers: &HeaderMap) -> Audience {
        let by_name = || {
            headers
                .keys()
                .any(|name| may_be_credential(name) && !key.covers(name))
                .then_some("a header may be a credential")
        };
        match known.or_else(by_name) {
            Some(reason) => Audience::Identified(reason),
            None if has_unkeyed_cookie(key, headers) => Audience::WithCookies,
            None => Audience::Anonymous,
        }
    }
}
