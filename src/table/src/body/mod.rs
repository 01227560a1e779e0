//! Finds the fields of a JSON body that rules need, and computes their [headers](Subject).
//!
//! A backend must never read another value than the gateway has matched. A body that parsers may read in different
//! ways is therefore refused, whatever its `Content-Type` says.

mod json;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, StatusCode};
use percent_encoding::percent_decode;
use raftgate_model::spec::{RouteMatch, Subject};

use crate::index::rule::Candidate;
use crate::{AcceptedRoutes, Matched, RequestView, Snapshot};

/// The size of the largest body that is read for a match.
const BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The reason why a body cannot be matched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyRefusal {
    /// The body is not one JSON value in UTF-8.
    Invalid,
    /// A needed field occurs twice, or in a form that some parsers read differently.
    Ambiguous,
    /// The body is compressed.
    Compressed,
    /// The body or a needed value exceeds its limit.
    TooLarge,
}

impl BodyRefusal {
    /// Returns the status of the response.
    pub fn status(self) -> StatusCode {
        match self {
            BodyRefusal::Invalid | BodyRefusal::Ambiguous => StatusCode::BAD_REQUEST,
            BodyRefusal::Compressed => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            BodyRefusal::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        }
    }

    /// Returns the reason for the client.
    pub fn detail(self) -> &'static str {
        match self {
            BodyRefusal::Invalid => "the request body must be valid JSON in UTF-8",
            BodyRefusal::Ambiguous => {
                "a field that selects the route is ambiguous: send it once, in its exact spelling, and not in a batch"
            }
            BodyRefusal::Compressed => {
                "the request body selects the route, so it must not be compressed"
            }
            BodyRefusal::TooLarge => "the request body exceeds the size limit",
        }
    }
}

/// The fields on which the rule of one request depends.
#[derive(Debug, Default)]
pub struct WantedFields {
    names: Vec<HeaderName>,
    /// The highest limit among the rules that could win.
    bytes_max: u64,
}

impl Snapshot {
    /// Returns true if a rule of this table or of a trial tests the client's address or the body.
    #[inline]
    pub fn needs_computed_headers(&self) -> bool {
        self.index.computed > 0
            || self
                .trial_tables
                .iter()
                .any(|tried| tried.table.index.computed > 0)
    }

    /// Returns the first result of `check` for a rule that could win. Several can if the body has not been read.
    #[inline]
    pub(crate) fn check_winners<'t, T>(
        &'t self,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
        mut check: impl FnMut(&'t Candidate) -> Option<T>,
    ) -> Option<T> {
        let found = self
            .index
            .walk(request.host, request.path, &mut |candidate| {
                if self.failure(candidate, routes, request).is_some() {
                    return ControlFlow::Continue(());
                }
                match check(candidate) {
                    None if lacks_fields(candidate.route_match(), request.headers) => {
                        ControlFlow::Continue(())
                    }
                    result => ControlFlow::Break(result),
                }
            });
        found.break_value().flatten()
    }
}

fn lacks_fields(conditions: &RouteMatch, headers: &HeaderMap) -> bool {
    conditions.fields().any(|name| !headers.contains_key(name))
}

impl Matched {
    /// Returns true if the rule has matched without a field that it needs, because the body could not be read.
    pub fn lacks_fields(&self, headers: &HeaderMap) -> bool {
        lacks_fields(self.route_match(), headers)
    }
}

impl WantedFields {
    /// Returns the unread fields of the rules that could win in `table`. The request must be
    /// [described](Subject::describe), and `of_listener` is the listener's limit for a body.
    pub fn of(
        table: &Snapshot,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
        of_listener: Option<u64>,
    ) -> Option<WantedFields> {
        let mut wanted = WantedFields::default();
        table.check_winners(routes, request, |candidate| {
            let limit = candidate.rule.rule.max_request_body().or(of_listener);
            wanted.bytes_max = wanted
                .bytes_max
                .max(limit.unwrap_or(u64::MAX))
                .min(BYTES_MAX);
            let fields = candidate.route_match().fields();
            wanted.names.extend(
                fields
                    .filter(|name| !request.headers.contains_key(*name))
                    .cloned(),
            );
            None::<()>
        });
        wanted
            .names
            .sort_unstable_by(|one, other| one.as_str().cmp(other.as_str()));
        wanted.names.dedup();
        (!wanted.names.is_empty()).then_some(wanted)
    }

    /// Returns the size of the largest body that may be read.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Refuses a body that must not be read.
    ///
    /// # Errors
    ///
    /// Fails if the body is compressed.
    pub fn check_coding(headers: &HeaderMap) -> Result<(), BodyRefusal> {
        let mut codings = headers
            .get_all(CONTENT_ENCODING)
            .iter()
            .map(|coding| coding.as_bytes());
        let is_plain =
            codings.all(|coding| coding.is_empty() || coding.eq_ignore_ascii_case(b"identity"));
        if is_plain {
            Ok(())
        } else {
            Err(BodyRefusal::Compressed)
        }
    }

    /// Returns true if the `start` of a body shows that it is multipart. The type alone does not, because a backend
    /// may ignore it.
    pub fn is_multipart(headers: &HeaderMap, start: &[u8]) -> bool {
        let has_type =
            || media_types(headers).any(|media_type| media_type.starts_with("multipart/"));
        let first = start
            .iter()
            .take(64)
            .find(|byte| !byte.is_ascii_whitespace());
        first.is_some_and(|byte| *byte == b'-' || byte.is_ascii_alphabetic()) && has_type()
    }

    /// Adds the headers of the fields. `body` is the whole body, or the start of a multipart one.
    ///
    /// # Errors
    ///
    /// Fails if a backend might read other values.
    pub fn read(&self, headers: &mut HeaderMap, body: &[u8]) -> Result<(), BodyRefusal> {
        let pointer = |name| match Subject::of(name) {
            Subject::Field(pointer) => Some(pointer),
            Subject::Header(_) | Subject::Address => None,
        };
        let pointers = Vec::from_iter(self.names.iter().filter_map(pointer));
        let values = if body.is_empty() || WantedFields::is_multipart(headers, body) {
            vec![None; pointers.len()]
        } else if has_other_charset(headers, body) {
            return Err(BodyRefusal::Invalid);
        } else if has_form_field(headers, body, &pointers) {
            return Err(BodyRefusal::Ambiguous);
        } else {
            json::values(body, &pointers)?
        };
        for (name, value) in self.names.iter().zip(values) {
            headers
                .try_insert(name, Subject::encode(value.as_deref()))
                .map_err(|_| BodyRefusal::TooLarge)?;
        }
        Ok(())
    }
}

fn media_types(headers: &HeaderMap) -> impl Iterator<Item = String> {
    let values = headers.get_all(CONTENT_TYPE).into_iter();
    values.map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase())
}

/// Returns true if a backend that reads the JSON as a form would find one of the fields, as in `"&model=large&"`.
fn has_form_field(headers: &HeaderMap, body: &[u8], pointers: &[String]) -> bool {
    let is_wanted = |pair: &[u8]| {
        let name = percent_decode(pair).take_while(|byte| !b"=[".contains(byte));
        let mut firsts = pointers
            .iter()
            .filter_map(|pointer| pointer.split('/').nth(1));
        firsts.any(|first| {
            name.clone()
                .map(|byte| byte.to_ascii_lowercase())
                .eq(first.bytes().map(|byte| byte.to_ascii_lowercase()))
        })
    };
    media_types(headers).any(|media_type| media_type.contains("x-www-form-urlencoded"))
        && body
            .split(|byte| b"&;".contains(byte))
            .skip(1)
            .any(is_wanted)
}

/// Returns true if a backend that follows `charset` would read other text. UTF-7 has its own escapes within ASCII.
fn has_other_charset(headers: &HeaderMap, body: &[u8]) -> bool {
    media_types(headers).any(|media_type| {
        media_type.split("charset").skip(1).any(|rest| {
            match rest
                .split(';')
                .next()
                .unwrap_or_default()
                .trim_matches([' ', '\t', '=', '"'])
            {
                "utf-8" | "utf8" => false,
                "us-ascii" | "iso-8859-1" => !body.is_ascii(),
                _ => true,
            }
        })
    })
}
