//! Parses request hosts and matches them against listener hostnames, following Gateway API's
//! listener isolation.

use std::borrow::Cow;

/// Converts a hostname to the ASCII form that clients send (UTS 46): `bücher.example` becomes
/// `xn--bcher-kva.example`. An invalid name is returned unchanged, so that validation rejects it.
pub fn to_ascii(host: &str) -> Cow<'_, str> {
    if host.is_ascii() {
        return Cow::Borrowed(host);
    }
    idna::domain_to_ascii(host).map_or(Cow::Borrowed(host), Cow::Owned)
}

/// Converts a hostname from its ASCII form to the one that people write.
pub fn to_unicode(host: &str) -> String {
    idna::domain_to_unicode(host).0
}

/// Returns the host part of `host` or `host:port`. The host must be a registered name, an IPv4
/// address or a bracketed IPv6 address (RFC 3986 §3.2.2). User information is not allowed.
pub fn host_of(text: &str) -> Option<&str> {
    let host = match text.strip_prefix('[') {
        Some(rest) => {
            let (address, _) = rest.split_once(']')?;
            address.parse::<std::net::Ipv6Addr>().ok()?;
            &text[..address.len() + 2]
        }
        None => {
            const IN_NAME: [bool; 256] = {
                let mut table = [false; 256];
                let mut byte = 0_u8;
                while byte < 128 {
                    table[byte as usize] =
                        byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
                    byte += 1;
                }
                table
            };
            &text[..text
                .bytes()
                .position(|byte| !IN_NAME[usize::from(byte)])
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

/// Removes the trailing dot of a fully qualified name.
pub fn without_dot(host: &str) -> &str {
    host.strip_suffix('.').unwrap_or(host)
}

/// Returns the wildcard with which a certificate covers `host`, if there can be one.
pub fn wildcard_of(host: &str) -> Option<String> {
    let (label, suffix) = host.split_once('.')?;
    (!label.is_empty() && label != "*").then(|| format!("*.{suffix}"))
}

/// Returns how specifically a listener's hostname `pattern` matches `host` (lower case, no port),
/// or `None` if it does not match. A greater value is more specific. A listener without a hostname
/// matches every host, but has the lowest rank.
pub fn specificity(pattern: Option<&str>, host: &str) -> Option<(bool, usize)> {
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

/// Returns the listener whose hostname matches `host` most specifically, if any matches.
pub fn taking<'l, L>(
    listeners: impl Iterator<Item = &'l L>,
    hostname: impl Fn(&L) -> Option<&str>,
    host: &str,
) -> Option<&'l L> {
    let matching =
        listeners.filter_map(|listener| Some((specificity(hostname(listener), host)?, listener)));
    matching
        .max_by_key(|(specificity, _)| *specificity)
        .map(|(_, listener)| listener)
}

/// Returns true if some host matches both hostnames. Each hostname must be in lower case and may be
/// a wildcard.
pub fn intersect(one: &str, other: &str) -> bool {
    match (one.strip_prefix('*'), other.strip_prefix('*')) {
        (Some(one), Some(other)) => one.ends_with(other) || other.ends_with(one),
        (None, _) => specificity(Some(other), one).is_some(),
        (Some(_), None) => specificity(Some(one), other).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::{intersect, specificity, taking};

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
    fn exact_name_beats_longer_wildcard_beats_no_hostname() {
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
        assert_eq!(specificity(Some("*.example.com"), ".example.com"), None);
        assert_eq!(specificity(Some("a.com"), "b.com"), None);
    }
}
