//! Finds the fields of a JSON body that rules need, and computes their [headers](Subject).
//!
//! A backend must never read another value than the gateway has matched. A body that parsers may read in different
//! ways is therefore refused, whatever its `Content-Type` says.

mod format;
mod json;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use foldhash::HashSet;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::percent_decode;
use raftgate_model::spec::{RouteMatch, Subject};

pub use self::format::BodyFormat;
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
    /// The body is compressed in a way that the gateway does not read.
    Compressed,
    /// The body cannot be decompressed.
    Damaged,
    /// The body or a needed value exceeds its limit.
    TooLarge,
}

impl BodyRefusal {
    /// Returns the status of the response.
    pub fn status(self) -> StatusCode {
        match self {
            BodyRefusal::Invalid | BodyRefusal::Ambiguous | BodyRefusal::Damaged => {
                StatusCode::BAD_REQUEST
            }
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
                "the request body selects the route, so send it uncompressed, or as JSON with either gzip or zstd"
            }
            BodyRefusal::Damaged => "the request body does not match its Content-Encoding",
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

/// The headers that have the values of the [`WantedFields`].
#[derive(Debug)]
pub struct FoundFields {
    headers: Vec<(HeaderName, HeaderValue)>,
    /// The size of the body after its decompression, or 0 if it is not compressed.
    pub decompressed_bytes: u64,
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

    /// Returns the size of the largest body that may be read, before and after its decompression.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Lowers that size to the node's own limit.
    pub fn limit_to(&mut self, bytes_max: u64) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    /// Finds the fields in `sent`, which is the whole body, or the start of a multipart one. The time grows with
    /// the size of the decompressed body, and not with the number of fields.
    ///
    /// # Errors
    ///
    /// Fails if a backend might read other values.
    pub fn read(self, format: BodyFormat, sent: &[u8]) -> Result<FoundFields, BodyRefusal> {
        let pointer = |name| match Subject::of(name) {
            Subject::Field(pointer) => Some(pointer),
            Subject::Header(_) | Subject::Address => None,
        };
        let pointers = Vec::from_iter(self.names.iter().filter_map(pointer));
        let mut decompressed_bytes = 0;
        let values = if sent.is_empty() || format.is_multipart(sent) {
            vec![None; pointers.len()]
        } else {
            let plain = format.decompress(sent, self.bytes_max)?;
            decompressed_bytes = plain.as_ref().map_or(0, Vec::len) as u64;
            let body = plain.as_deref().unwrap_or(sent);
            // A backend may also ignore the coding.
            let mut readings = plain.as_deref().into_iter().chain([sent]);
            if !format.reads_as_utf8(body) {
                return Err(BodyRefusal::Invalid);
            } else if format.may_be_form && readings.any(|form| has_form_field(form, &pointers)) {
                return Err(BodyRefusal::Ambiguous);
            }
            json::values(body, &pointers)?
        };
        let encoded = values.iter().map(|value| Subject::encode(value.as_deref()));
        Ok(FoundFields {
            headers: self.names.into_iter().zip(encoded).collect(),
            decompressed_bytes,
        })
    }
}

impl FoundFields {
    /// Adds the headers to a request.
    ///
    /// # Errors
    ///
    /// Fails if the request has no room for them.
    pub fn add_to(self, headers: &mut HeaderMap) -> Result<(), BodyRefusal> {
        for (name, value) in self.headers {
            headers
                .try_insert(name, value)
                .map_err(|_| BodyRefusal::TooLarge)?;
        }
        Ok(())
    }
}

/// Returns true if a backend that reads the JSON as a form would find one of the fields, as in `"&model=large&"`.
fn has_form_field(body: &[u8], pointers: &[String]) -> bool {
    let firsts = pointers
        .iter()
        .filter_map(|pointer| pointer.split('/').nth(1));
    let wanted: HashSet<_> = firsts
        .map(|first| first.as_bytes().to_ascii_lowercase())
        .collect();
    let longest = wanted.iter().map(Vec::len).max().unwrap_or(0);
    let mut name = Vec::new();
    let mut pairs = body.split(|byte| b"&;".contains(byte)).skip(1);
    pairs.any(|pair| {
        let decoded = percent_decode(pair).take_while(|byte| !b"=[".contains(byte));
        name.clear();
        name.extend(decoded.take(longest + 1));
        name.make_ascii_lowercase();
        wanted.contains(&name)
    })
}
