//! Decides whether, for whom and for how long a response is stored (RFC 9111 §3 and §4.2).

use std::time::{Duration, SystemTime};

use http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_ORIGIN, AGE, CACHE_CONTROL, CONTENT_ENCODING,
    CONTENT_TYPE, DATE, ETAG, EXPIRES, LAST_MODIFIED, ORIGIN, SET_COOKIE, TRAILER, VARY,
};
use http::{HeaderMap, HeaderName, StatusCode};
use raftgate_model::spec::{CacheSettings, NameFilter, is_never_cached};
use raftgate_table::policy::Audience;

/// The value for a number of seconds that is too large (RFC 9111 §1.2.2).
const SECONDS_MAX: u64 = 1 << 31;
const VARY_NAMES_MAX: usize = 16;
const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// The requests for which a response may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// All requests, because the backend has said `public` or `s-maxage`.
    Public,
    /// Requests without an identity, because the backend has stated a lifetime.
    Unidentified,
    /// Requests without an identity or cookies, because the lifetime is only the default.
    Anonymous,
    /// Requests of the same caller.
    Caller,
}

impl Sharing {
    /// Returns true if a request may use the response. The key of a caller's entry names the caller.
    pub(crate) fn allows(self, audience: Audience) -> bool {
        matches!(
            (self, audience),
            (Sharing::Public | Sharing::Caller, _)
                | (_, Audience::Anonymous)
                | (Sharing::Unidentified, Audience::WithCookies)
        )
    }
}

/// The terms on which a response is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) sharing: Sharing,
    /// The age at which the response becomes stale.
    pub(crate) lifetime: Duration,
    /// The age that the response had when it was requested.
    pub(crate) initial_age: Duration,
    pub(crate) stale_while_revalidate: Duration,
    pub(crate) stale_if_error: Duration,
    /// The request headers that select the response.
    pub(crate) vary: Box<[HeaderName]>,
}

/// Returns the elements of a header's comma-separated lists. A comma in quotes separates nothing.
pub(crate) fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    let elements = lines.flat_map(|line| {
        let mut is_quoted = false;
        // An open quote must not hide the directives after it.
        let has_pairs = line.as_bytes().iter().filter(|it| **it == b'"').count() % 2 == 0;
        line.as_bytes().split(move |byte| {
            is_quoted ^= has_pairs && *byte == b'"';
            *byte == b',' && !is_quoted
        })
    });
    elements.map(<[u8]>::trim_ascii).filter(|it| !it.is_empty())
}

/// The directives of a header such as `Cache-Control`, each with its argument.
pub(crate) struct Directives<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Directives<'a> {
    pub(crate) fn of(headers: &'a HeaderMap, name: &HeaderName) -> Directives<'a> {
        let directives = elements(headers, name).flat_map(|element| {
            // Some backends separate directives with semicolons.
            let parts = element.splitn(
                if element.contains(&b'"') {
                    1
                } else {
                    usize::MAX
                },
                |it| *it == b';',
            );
            parts.map(|part| {
                let mut halves = part.splitn(2, |it| *it == b'=');
                (
                    halves.next().unwrap_or_default().trim_ascii(),
                    halves.next().unwrap_or_default(),
                )
            })
        });
        Directives(directives.collect())
    }

    fn arguments(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let found = self
            .0
            .iter()
            .filter(|(own, _)| own.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, argument)| *argument)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.arguments(name).next().is_some()
    }

    /// Returns the shortest of a directive's times. One that is not valid counts as zero.
    fn time(&self, name: &str) -> Option<Duration> {
        let unquoted = |text: &'_ [u8]| {
            seconds(
                text.strip_prefix(b"\"")
                    .and_then(|it| it.strip_suffix(b"\""))
                    .unwrap_or(text),
            )
        };
        self.arguments(name)
            .map(|it| unquoted(it).unwrap_or_default())
            .min()
    }
}

fn seconds(text: &[u8]) -> Option<Duration> {
    let is_number = !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    let number = str::from_utf8(text).ok()?.parse().unwrap_or(SECONDS_MAX);
    is_number.then(|| Duration::from_secs(number.min(SECONDS_MAX)))
}

pub(crate) fn date(headers: &HeaderMap, name: HeaderName) -> Option<SystemTime> {
    httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()
}

/// Returns the value of `Age`. One that is not a single number makes the response stale.
fn age(headers: &HeaderMap) -> Duration {
    match Vec::from_iter(elements(headers, &AGE))[..] {
        [] => Duration::ZERO,
        [only] if let Some(age) = seconds(only) => age,
        _ => Duration::from_secs(SECONDS_MAX),
    }
}

fn vary(headers: &HeaderMap) -> Option<Box<[HeaderName]>> {
    let listed = elements(headers, &VARY)
        .map(|name| HeaderName::from_bytes(name).ok().filter(|_| name != b"*"));
    let mut names: Vec<HeaderName> = listed.take(VARY_NAMES_MAX + 1).collect::<Option<_>>()?;
    // Backends often forget these.
    names.extend(
        headers
            .contains_key(CONTENT_ENCODING)
            .then_some(ACCEPT_ENCODING),
    );
    names.extend(
        headers
            .get(ACCESS_CONTROL_ALLOW_ORIGIN)
            .filter(|it| *it != "*")
            .map(|_| ORIGIN),
    );
    if names.len() > VARY_NAMES_MAX {
        return None;
    }
    // Entries with different lists replace each other, so equal sets must give equal lists.
    names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
    names.dedup();
    Some(names.into())
}

fn sharing(
    directives: &Directives<'_>,
    has_lifetime: bool,
    audience: Audience,
    settings: &CacheSettings,
) -> Result<Sharing, &'static str> {
    let is_private = directives.has("private");
    match audience {
        _ if !is_private && (directives.has("public") || directives.has("s-maxage")) => {
            Ok(Sharing::Public)
        }
        Audience::Identified(_) | Audience::WithCookies if settings.is_per_caller => {
            Ok(Sharing::Caller)
        }
        _ if is_private => Err("private"),
        Audience::Identified(_) => Err("identity"),
        Audience::WithCookies => Err("cookie"),
        // The cookies in `only` are known to matter.
        Audience::Anonymous
            if has_lifetime && !matches!(settings.key.cookies, Some(NameFilter::Only(_))) =>
        {
            Ok(Sharing::Unidentified)
        }
        Audience::Anonymous => Ok(Sharing::Anonymous),
    }
}

/// Returns the lifetime of a response, and whether `forceTtl` has made it longer than the stated one.
fn lifetime(
    stated: Option<Duration>,
    age: Duration,
    status: StatusCode,
    audience: Audience,
    settings: &CacheSettings,
) -> Result<(Duration, bool), &'static str> {
    let own = settings.ttl_for(status.as_u16());
    match (stated, own) {
        (_, Some(forced)) if settings.forced_ttl.is_some() && audience == Audience::Anonymous => {
            let is_extended = forced > stated.unwrap_or_default().saturating_sub(age);
            Ok((if is_extended { forced } else { age + forced }, is_extended))
        }
        (Some(stated), Some(forced)) if settings.forced_ttl.is_some() => {
            Ok((stated.min(age + forced), false))
        }
        (Some(stated), _) => Ok((stated, false)),
        (None, None | Some(Duration::ZERO)) => Err("no-lifetime"),
        (None, Some(_)) if audience == Audience::WithCookies => Err("cookie"),
        (None, Some(default)) => Ok((default, false)),
    }
}

impl Terms {
    /// Returns the terms for the response to a GET, or a word that says why it is not stored.
    pub(crate) fn of(
        status: StatusCode,
        headers: &HeaderMap,
        audience: Audience,
        settings: &CacheSettings,
        now: SystemTime,
    ) -> Result<Terms, &'static str> {
        let for_cdns = Directives::of(headers, &CDN_CACHE_CONTROL);
        let forbidden = ["no-store", "private"]
            .into_iter()
            .find(|it| for_cdns.has(it));
        let is_unsure_for_cdns = for_cdns.has("no-cache");
        // Such a header replaces `Cache-Control` and `Expires` (RFC 9213 §2.2), except for a prohibition.
        let mut directives = Directives::of(headers, &CACHE_CONTROL);
        let has_cdn_lifetime = for_cdns.has("max-age") || for_cdns.has("s-maxage");
        if settings.uses_cdn_control
            && has_cdn_lifetime
            && !directives.has("private")
            && !directives.has("no-store")
        {
            directives = for_cdns;
        }
        let is_unknown = status.canonical_reason().is_none() && directives.has("must-understand");
        if is_unknown || is_never_cached(status.as_u16()) {
            return Err("status");
        }
        if let Some(reason) = forbidden {
            return Err(reason);
        }
        if directives.has("no-store")
            || Directives::of(headers, &HeaderName::from_static("surrogate-control"))
                .has("no-store")
        {
            return Err("no-store");
        }
        if headers.contains_key(TRAILER) {
            return Err("trailers");
        }
        if headers.contains_key(SET_COOKIE) {
            return Err("set-cookie");
        }
        if headers.get(CONTENT_TYPE).is_some_and(|it| {
            it.as_bytes()
                .to_ascii_lowercase()
                .starts_with(b"text/event-stream")
        }) {
            return Err("stream");
        }
        let by_dates = || {
            let end = date(headers, EXPIRES).unwrap_or(SystemTime::UNIX_EPOCH);
            headers.contains_key(EXPIRES).then(|| {
                end.duration_since(date(headers, DATE).unwrap_or(now))
                    .unwrap_or_default()
            })
        };
        let is_unsure = directives.has("no-cache")
            || is_unsure_for_cdns
            || (directives.0.is_empty()
                && !headers.contains_key(CACHE_CONTROL)
                && headers.get("pragma").is_some_and(|it| it == "no-cache"));
        let stated = is_unsure.then_some(Duration::ZERO);
        let stated = stated
            .or_else(|| directives.time("s-maxage"))
            .or_else(|| directives.time("max-age"))
            .or_else(by_dates);
        let (lifetime, is_extended) = lifetime(stated, age(headers), status, audience, settings)?;
        // Only the backend can vouch that a response suits requests with cookies or an identity.
        let sharing = match sharing(&directives, stated.is_some(), audience, settings)? {
            _ if is_extended => Sharing::Anonymous,
            sharing => sharing,
        };
        // `forceTtl` overrides a prohibition of stale copies, and a copy that it ends early is not stale yet.
        let unused = if is_extended {
            Duration::MAX
        } else {
            stated.unwrap_or_default().saturating_sub(lifetime)
        };
        let is_forbidden =
            is_unsure || directives.has("must-revalidate") || directives.has("proxy-revalidate");
        let stale = |name, default: Duration| match directives.time(name) {
            Some(own) if !is_forbidden => own,
            _ if lifetime.is_zero() => Duration::ZERO,
            // `s-maxage` forbids stale copies, unless the backend itself allows them.
            _ if is_forbidden || directives.has("s-maxage") => default.min(unused),
            _ => default,
        };
        let terms = Terms {
            sharing,
            lifetime,
            initial_age: if is_extended {
                Duration::ZERO
            } else {
                age(headers)
            },
            stale_while_revalidate: stale(
                "stale-while-revalidate",
                settings.stale_while_revalidate,
            ),
            stale_if_error: stale("stale-if-error", settings.stale_if_error),
            vary: vary(headers).ok_or("vary")?,
        };
        let has_validator = headers.contains_key(ETAG) || headers.contains_key(LAST_MODIFIED);
        let is_useful =
            terms.initial_age < lifetime + terms.stale_while_revalidate.max(terms.stale_if_error);
        if has_validator || is_useful {
            Ok(terms)
        } else if is_unsure {
            Err("no-cache")
        } else {
            Err("expired")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_shared_only_if_that_is_safe() {
        use Audience::{Anonymous, WithCookies};
        let named = Audience::Identified("");
        let settings = CacheSettings {
            default_ttl: Duration::from_secs(30),
            ..CacheSettings::default()
        };
        for (lines, audience, expected) in [
            ("", Anonymous, "Anonymous 30s"),
            ("", WithCookies, "cookie"),
            ("", named, "identity"),
            ("cache-control: max-age=5", Anonymous, "Unidentified 5s"),
            ("cache-control: max-age=5", WithCookies, "cookie"),
            (
                "cache-control: max-age=5, must-revalidate",
                named,
                "identity",
            ),
            ("cache-control: max-age=5, s-maxage=7", named, "Public 7s"),
            (
                "cache-control: PUBLIC\ncache-control: max-age=\"5\"",
                WithCookies,
                "Public 5s",
            ),
            (
                "cache-control: x=\"public, a\", max-age=5",
                named,
                "identity",
            ),
            (
                "cache-control: public, max-age=5, x=\"a, private",
                named,
                "private",
            ),
            (
                "cache-control: public; max-age=5; private",
                Anonymous,
                "private",
            ),
            (
                "cache-control: s-maxage=5, private=\"x-user\"",
                Anonymous,
                "private",
            ),
            (
                "cache-control: max-age=99999999999999999999999",
                Anonymous,
                "Unidentified 2147483648s",
            ),
            ("cache-control: max-age=5, max-age=x", Anonymous, "expired"),
            (
                "cache-control: public, max-age=5\nset-cookie: a=b",
                Anonymous,
                "set-cookie",
            ),
            (
                "cache-control: no-cache\netag: \"a\"",
                Anonymous,
                "Unidentified 0ns",
            ),
            ("pragma: no-cache", Anonymous, "no-cache"),
            ("expires: 0", Anonymous, "expired"),
            ("vary: a, *", Anonymous, "vary"),
            ("content-type: Text/Event-Stream", Anonymous, "stream"),
        ] {
            let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
            let headers = pairs
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect();
            let terms = Terms::of(
                StatusCode::OK,
                &headers,
                audience,
                &settings,
                raftgate_base::time::wall(),
            );
            let found = terms.map_or_else(str::to_owned, |it| {
                format!("{:?} {:?}", it.sharing, it.lifetime)
            });
            assert_eq!(found, expected, "{lines} {audience:?}");
        }
    }
}
