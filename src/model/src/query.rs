//! Splits a query or a form.
//!
//! Matches, guards, caches, scripts and filters all split here, so that they agree on where a
//! parameter ends. Only `&` separates parameters.

use percent_encoding::percent_decode;

/// Returns each parameter as it was sent. Empty ones are included, so an empty query has one.
#[inline]
pub fn parameters(query: &str) -> impl Iterator<Item = &str> {
    query.split('&')
}

/// Returns a parameter's encoded name and value. Without `=`, the value is empty.
#[inline]
pub fn name_and_value(parameter: &str) -> (&str, &str) {
    parameter.split_once('=').unwrap_or((parameter, ""))
}

/// Returns the encoded name and value of each parameter that is not empty.
#[inline]
pub fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    let parameters = parameters(query).filter(|parameter| !parameter.is_empty());
    parameters.map(name_and_value)
}

/// Works like [`pairs`] for the strings of scripts, which need not be UTF-8.
#[inline]
pub fn byte_pairs(query: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let parameters = query.split(|byte| *byte == b'&');
    let parameters = parameters.filter(|parameter| !parameter.is_empty());
    parameters.map(|parameter| {
        let mut halves = parameter.splitn(2, |byte| *byte == b'=');
        let name = halves.next().unwrap_or_default();
        (name, halves.next().unwrap_or_default())
    })
}

/// Decodes a name or a value as backends do, with `+` for a space.
#[inline]
pub fn decoded(text: &[u8]) -> Vec<u8> {
    let spaced = |byte: &u8| if *byte == b'+' { b' ' } else { *byte };
    percent_decode(&Vec::from_iter(text.iter().map(spaced))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_are_split_alike() {
        for (query, expected) in [
            ("", &[][..]),
            ("a=1=2&&b&=3", &[("a", "1=2"), ("b", ""), ("", "3")][..]),
            ("a=1;b=%26+", &[("a", "1;b=%26+")][..]),
        ] {
            assert_eq!(Vec::from_iter(pairs(query)), expected);
            let bytes = pairs(query).map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            assert!(byte_pairs(query.as_bytes()).eq(bytes), "{query}");
        }
    }

    #[test]
    fn only_a_literal_plus_is_a_space() {
        assert_eq!(decoded(b"a+%2B%ff"), b"a +\xff");
    }
}
