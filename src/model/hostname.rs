//! Hosts of requests, and how hostnames of listeners select: Gateway API's listener isolation, and which routes they leave out.

use std::borrow::Cow;

/// A host name as clients send it: `bücher.example` is `xn--bcher-kva.example` (UTS 46). One that has no such form stays, for validation to refuse.
pub fn to_ascii(host: &str) -> Cow<'_, str> {
    if host.is_ascii() {
        return Cow::Borrowed(host);
    }
    idna::domain_to_ascii(host).map_or(Cow::Borrowed(host), Cow::Owned)
}

/// The host of what is `host` or `host:port`, with a registered name, an IPv4 address or an IPv6 address in brackets (RFC 3986 3.2.2), never
/// with user information.
pub fn host_of(text: &str) -> Option<&str> {
    let host = match text.strip_prefix('[') {
        Some(rest) => {
            let (address, _) = rest.split_once(']')?;
            address.parse::<std::net::Ipv6Addr>().ok()?;
            &text[..address.len() + 2]
        }
        None => {
            let in_name = |byte: u8| {
                byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
            };
            &text[..text
                .bytes()
                .position(|byte| !in_name(byte))
                .unwrap_or(text.len())]
        }
    };
    let is_port = |port: &[u8]| {
        let append = |number: u16, digit: &u8| {
            let digit = digit.is_ascii_digit().then(|| u16::from(digit - b'0'))?;
            number.checked_mul(10)?.checked_add(digit)
        };
        port.iter().try_fold(0, append).is_some()
    };
    let is_valid = match &text.as_bytes()[host.len()..] {
        [] => true,
        [b':', port @ ..] => is_port(port),
        _ => false,
    };
    (is_valid && !host.is_empty()).then_some(host)
}

/// A host without the dot of a fully qualified name.
pub fn without_dot(host: &str) -> &str {
    host.strip_suffix('.').unwrap_or(host)
}

/// How well the hostname `pattern` of a listener fits `host` (lower case, without a port): the greater, the more specific. `None`: not at
/// all. A listener without a hostname fits every host, and worse than any that has one.
fn fit(pattern: Option<&str>, host: &str) -> Option<(bool, usize)> {
    let Some(pattern) = pattern else {
        return Some((false, 0));
    };
    match pattern.strip_prefix('*') {
        None => (pattern == host).then_some((true, pattern.len())),
        Some(suffix) => {
            (host.len() > suffix.len() && host.ends_with(suffix)).then_some((false, pattern.len()))
        }
    }
}

/// The listener that takes `host`, by the hostname of each: the one that fits best. `None`: none fits.
pub fn taking<'l, L>(
    listeners: impl Iterator<Item = &'l L>,
    hostname: impl Fn(&L) -> Option<&str>,
    host: &str,
) -> Option<&'l L> {
    let fitting = listeners.filter_map(|listener| Some((fit(hostname(listener), host)?, listener)));
    fitting
        .max_by_key(|(fit, _)| *fit)
        .map(|(_, listener)| listener)
}

/// Whether some host matches both hostnames, each of which may be a wildcard (lower case).
pub fn intersect(one: &str, other: &str) -> bool {
    match (one.strip_prefix('*'), other.strip_prefix('*')) {
        (Some(one), Some(other)) => one.ends_with(other) || other.ends_with(one),
        (None, _) => fit(Some(other), one).is_some(),
        (Some(_), None) => fit(Some(one), other).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::{fit, intersect, taking};

    #[test]
    fn hostnames_intersect_by_their_wildcards() {
        for (one, other, expected) in [
            ("a.com", "a.com", true),
            ("a.com", "b.com", false),
            ("*.a.com", "x.a.com", true),
            ("*.a.com", "x.y.a.com", true),
            ("*.a.com", "a.com", false),
            ("*.a.com", "xa.com", false),
            ("*.a.com", "*.a.com", true),
            ("*.a.com", "*.x.a.com", true),
            ("*.a.com", "*.xa.com", false),
            ("*.com", "*.a.com", true),
        ] {
            assert_eq!(
                (intersect(one, other), intersect(other, one)),
                (expected, expected),
                "{one} and {other}"
            );
        }
    }

    #[test]
    fn exact_before_the_longer_wildcard_before_none() {
        let patterns = [
            None,
            Some("*.example.com"),
            Some("*.a.example.com"),
            Some("b.a.example.com"),
        ];
        let best = |host: &str| {
            let found = taking(patterns.iter(), |pattern| *pattern, host)?;
            patterns.iter().position(|pattern| pattern == found)
        };
        for (host, expected) in [
            ("b.a.example.com", 3),
            ("c.a.example.com", 2),
            ("x.y.a.example.com", 2),
            ("a.example.com", 1),
            ("example.com", 0),
            ("xexample.com", 0),
            ("10.0.0.1", 0),
        ] {
            assert_eq!(best(host), Some(expected), "{host}");
        }
        assert_eq!(fit(Some("*.example.com"), ".example.com"), None);
        assert_eq!(fit(Some("a.com"), "b.com"), None);
    }
}
