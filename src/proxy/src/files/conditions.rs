//! Evaluates conditional requests and ranges, in the order of RFC 9110 §13.2.2.

use std::ops::Range;
use std::time::SystemTime;

use http::header::{
    IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE,
};
use http::{HeaderMap, HeaderName};

/// The validators and the size of a file.
pub(crate) struct Version<'a> {
    pub(crate) tag: &'a str,
    /// The time of the last modification, in whole seconds.
    pub(crate) modified: Option<SystemTime>,
    pub(crate) size: u64,
}

/// The response that a request needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Whole,
    Part(Range<u64>),
    NotModified,
    PreconditionFailed,
    Unsatisfiable,
}

impl Version<'_> {
    pub(crate) fn select(&self, headers: &HeaderMap, is_get: bool) -> Selection {
        let text = |name| headers.get(name).and_then(|it| it.to_str().ok());
        let has_tag = |name: HeaderName, is_weak_enough: bool| {
            let lines = headers
                .get_all(&name)
                .iter()
                .filter_map(|it| it.to_str().ok());
            let mut tags = lines.flat_map(|line| line.split(',')).map(str::trim);
            let is_weak = |it: &str| is_weak_enough && it.strip_prefix("W/") == Some(self.tag);
            let is_own = |it: &str| it == "*" || it == self.tag || is_weak(it);
            headers.contains_key(&name).then(|| tags.any(is_own))
        };
        let date = |name| httpdate::parse_http_date(text(name)?).ok();
        let is_older = |name| Some(self.modified? <= date(name)?);
        if has_tag(IF_MATCH, false).or_else(|| is_older(IF_UNMODIFIED_SINCE)) == Some(false) {
            return Selection::PreconditionFailed;
        }
        if has_tag(IF_NONE_MATCH, true).or_else(|| is_older(IF_MODIFIED_SINCE)) == Some(true) {
            return Selection::NotModified;
        }
        let is_current = || {
            !headers.contains_key(IF_RANGE)
                || text(IF_RANGE) == Some(self.tag)
                || date(IF_RANGE).is_some_and(|date| Some(date) == self.modified)
        };
        let range = text(RANGE).filter(|_| is_get && self.size > 0 && is_current());
        match range.and_then(|text| self.range(text)) {
            None => Selection::Whole,
            Some(part) if part.is_empty() => Selection::Unsatisfiable,
            Some(part) => Selection::Part(part),
        }
    }

    /// Parses one range. A server may ignore an invalid header, and one with several ranges.
    fn range(&self, text: &str) -> Option<Range<u64>> {
        let (_, range) = text
            .split_once('=')
            .filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse().unwrap_or(u64::MAX))
        };
        Some(match range.trim().split_once('-')? {
            ("", count) => self.size.saturating_sub(number(count)?)..self.size,
            (first, "") => number(first)?..self.size,
            (first, last) => {
                let (first, last) = number(first).zip(number(last)).filter(|it| it.0 <= it.1)?;
                first..last.saturating_add(1).min(self.size)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use raftgate_testing::headers::map;

    use super::Selection::*;
    use super::*;

    #[test]
    fn conditions_come_before_ranges() {
        let date = "Sun, 06 Nov 1994 08:49:37 GMT";
        let version = Version {
            tag: "\"t\"",
            modified: httpdate::parse_http_date(date).ok(),
            size: 10,
        };
        for (headers, expected) in [
            ("range: bytes=2-4", Part(2..5)),
            ("range: bytes=2-99999999999999999999", Part(2..10)),
            ("range: bytes=-3", Part(7..10)),
            ("range: bytes=-30", Part(0..10)),
            ("range: bytes=10-", Unsatisfiable),
            ("range: bytes=-0", Unsatisfiable),
            ("range: bytes=4-2", Whole),
            ("range: bytes=0-1,4-5", Whole),
            ("range: bytes=2-\nif-range: \"t\"", Part(2..10)),
            ("range: bytes=2-\nif-range: DATE", Part(2..10)),
            ("range: bytes=2-\nif-range: W/\"t\"", Whole),
            (
                "range: bytes=2-\nif-none-match: \"a\", W/\"t\"",
                NotModified,
            ),
            ("if-modified-since: DATE", NotModified),
            ("if-modified-since: DATE\nif-none-match: \"a\"", Whole),
            ("if-match: W/\"t\"", PreconditionFailed),
            ("if-match: *", Whole),
            (
                "if-unmodified-since: Sat, 05 Nov 1994 08:49:37 GMT",
                PreconditionFailed,
            ),
        ] {
            assert_eq!(
                version.select(&map(&headers.replace("DATE", date)), true),
                expected,
                "{headers}"
            );
        }
    }
}
