//! Decides whether a response is compressed, and adjusts its headers (RFC 9110 §8.4, 12.5.3).

use std::sync::Arc;

use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE,
    ETAG, IF_MATCH, IF_NONE_MATCH, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version, request};
use raftgate_model::accept::weighted;
use raftgate_model::header_value;
use raftgate_model::spec::{Compression, ContentCoding};

/// The headers that carry digests of the uncompressed body. Compression invalidates these digests.
pub(crate) const DIGESTS: [HeaderName; 3] = [
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
];

/// The client's compression preferences, together with the policy's settings.
#[derive(Debug)]
pub(crate) struct CompressionOffer {
    settings: Arc<Compression>,
    /// The best coding that the client accepts.
    coding: Option<ContentCoding>,
    is_head: bool,
    /// The entity tags in the client's `If-None-Match`.
    cached_tags: Vec<HeaderValue>,
}

impl CompressionOffer {
    /// Reads the offer from a request.
    pub(crate) fn of(settings: &Arc<Compression>, head: &request::Parts) -> CompressionOffer {
        // HTTP/1.0 has no chunked encoding, which a compressed body of unknown length needs.
        let is_possible = head.version != Version::HTTP_10;
        CompressionOffer {
            settings: Arc::clone(settings),
            coding: if is_possible {
                best(&settings.encodings, &head.headers)
            } else {
                None
            },
            is_head: head.method == Method::HEAD,
            cached_tags: head
                .headers
                .get_all(IF_NONE_MATCH)
                .iter()
                .cloned()
                .collect(),
        }
    }

    /// Updates the headers of a backend's response, and returns the coding to apply to its body.
    ///
    /// `length` is the length of the body, if known. HEAD responses and 304 responses get the same
    /// headers as the corresponding 200 response, because caches use those headers to update the
    /// stored response.
    pub(crate) fn apply(
        &self,
        head: &mut Response<()>,
        length: Option<u64>,
    ) -> Option<ContentCoding> {
        let status = head.status();
        let headers = head.headers_mut();
        if !self.may_compress(status, headers, length) {
            return None;
        }
        if !has_word(headers, &VARY, "accept-encoding") && !has_word(headers, &VARY, "*") {
            headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let coding = self
            .coding
            .filter(|_| status != StatusCode::PARTIAL_CONTENT)?;
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        for name in DIGESTS {
            headers.remove(name);
        }
        // The compressed body is equivalent but not identical, so its tag must be weak (RFC 9110
        // 8.8.1).
        let strong = headers
            .get(ETAG)
            .filter(|tag| tag.as_bytes().starts_with(b"\""));
        if let Some(weak) =
            strong.and_then(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok())
        {
            headers.insert(ETAG, weak);
        }
        if status == StatusCode::NOT_MODIFIED {
            return None;
        }
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.as_str()));
        (!self.is_head).then_some(coding)
    }

    /// Returns true if the full response would be compressed for a client that accepts compression.
    fn may_compress(&self, status: StatusCode, headers: &HeaderMap, length: Option<u64>) -> bool {
        if status == StatusCode::NO_CONTENT
            || status.is_informational()
            || headers.contains_key(CONTENT_ENCODING)
            || has_word(headers, &CACHE_CONTROL, "no-transform")
        {
            return false;
        }
        let content_type = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        if status == StatusCode::NOT_MODIFIED {
            // A 304 response rarely has a content type or length, so infer from the client's cached
            // copy whether the 200 response was compressed.
            let was_skipped = self.coding.is_some() && self.has_uncompressed_copy(headers);
            return !was_skipped && content_type.is_none_or(|name| self.settings.includes(name));
        }
        let length = match status {
            StatusCode::PARTIAL_CONTENT => None,
            _ if self.is_head => headers
                .get(CONTENT_LENGTH)
                .and_then(|value| value.to_str().ok()?.parse().ok()),
            _ => length,
        };
        self.settings.includes(content_type.unwrap_or_default())
            && length.is_none_or(|length| length >= self.settings.min_size.max(1))
    }

    /// Returns true if the client sent the response's strong entity tag, and not its weak form.
    fn has_uncompressed_copy(&self, headers: &HeaderMap) -> bool {
        let Some(tag) = headers.get(ETAG).and_then(|tag| tag.to_str().ok()) else {
            return false;
        };
        let lines = self
            .cached_tags
            .iter()
            .filter_map(|line| line.to_str().ok());
        let cached: Vec<&str> = lines
            .flat_map(|line| line.split(','))
            .map(str::trim)
            .collect();
        tag.starts_with('"')
            && cached.contains(&tag)
            && !cached.iter().any(|own| own.strip_prefix("W/") == Some(tag))
    }
}

/// Restores the strong form of entity tags that compression made weak, so that the backend
/// recognises them. Many backends compare tags byte by byte, and `If-Match` never matches a weak
/// tag (RFC 9110 §13.1.1).
pub(crate) fn offer_strong_tags(headers: &mut HeaderMap) {
    if let Some(tags) = headers
        .get(IF_MATCH)
        .and_then(|value| value.to_str().ok())
        .filter(|tags| tags.contains("W/\""))
    {
        let strong = header_value(tags.replace("W/\"", "\""));
        strong
            .into_iter()
            .for_each(|value| drop(headers.insert(IF_MATCH, value)));
    }
    let tags = headers
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let tags: Vec<&str> = tags
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .collect();
    let strong: Vec<&str> = tags
        .iter()
        .filter_map(|tag| tag.strip_prefix("W/"))
        .filter(|tag| !tags.contains(tag))
        .collect();
    if !strong.is_empty()
        && let Ok(value) = header_value(strong.join(", "))
    {
        let all = [
            tags.join(", ").into_bytes(),
            b", ".to_vec(),
            value.as_bytes().to_vec(),
        ]
        .concat();
        HeaderValue::from_bytes(&all)
            .into_iter()
            .for_each(|value| drop(headers.insert(IF_NONE_MATCH, value)));
    }
}

fn has_word(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|found| found.trim().eq_ignore_ascii_case(word))
}

/// Returns the offered coding with the highest weight, or the first one if several are tied.
fn best(offered: &[ContentCoding], headers: &HeaderMap) -> Option<ContentCoding> {
    accepted(offered, |it| it.as_str(), headers)
        .first()
        .copied()
}

/// Returns the offered codings that the client accepts, by falling weight.
pub(crate) fn accepted<T: Copy>(
    offered: &[T],
    name_of: fn(&T) -> &str,
    headers: &HeaderMap,
) -> Vec<T> {
    let values = headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let accepted: Vec<(&str, u16)> = values
        .flat_map(|value| value.split(','))
        .map(weighted)
        .collect();
    let weight = |name: &str| {
        let of = |name: &str| {
            accepted
                .iter()
                .find(|(found, _)| found.eq_ignore_ascii_case(name))
                .map(|(_, weight)| *weight)
        };
        of(name).or_else(|| of("*")).unwrap_or(0)
    };
    let plain = accepted
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("identity"))
        .map_or(0, |(_, weight)| *weight);
    let mut found = offered.to_vec();
    found.retain(|it| weight(name_of(it)) >= plain.max(1));
    found.sort_by_key(|it| std::cmp::Reverse(weight(name_of(it))));
    found
}

#[cfg(test)]
mod tests {
    use raftgate_testing::headers::{map, text};

    use super::*;

    #[test]
    fn the_coding_follows_accept_encoding() {
        use ContentCoding::{Gzip, Zstd};
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some(Zstd)),
            ("gzip, deflate, br", Some(Gzip)),
            ("GZIP", Some(Gzip)),
            ("zstd;q=0.5, gzip;q=0.8", Some(Gzip)),
            ("zstd;q=0, *", Some(Gzip)),
            ("*;q=0", None),
            ("identity, gzip;q=0.5", None),
            ("br", None),
        ] {
            let headers = map(&format!("Accept-Encoding: {accepted}"));
            assert_eq!(best(&[Zstd, Gzip], &headers), expected, "{accepted}");
        }
        assert_eq!(best(&[Zstd], &HeaderMap::new()), None);
    }

    #[test]
    fn weak_tags_are_also_forwarded_as_strong_tags() {
        for (sent, expected) in [
            (
                "If-None-Match: W/\"a\", \"b\"",
                "if-none-match: W/\"a\", \"b\", \"a\"",
            ),
            ("If-None-Match: \"b\"", "if-none-match: \"b\""),
            (
                "If-None-Match: W/\"a\", \"a\"",
                "if-none-match: W/\"a\", \"a\"",
            ),
            ("If-None-Match: *", "if-none-match: *"),
            ("If-Match: W/\"a\", \"b\"", "if-match: \"a\", \"b\""),
            ("A: b", "a: b"),
        ] {
            let mut headers = map(sent);
            offer_strong_tags(&mut headers);
            assert_eq!(text(&headers), expected, "{sent}");
        }
    }
}
