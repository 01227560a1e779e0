//! The conditions on the client's address and on the fields of a JSON body.
//!
//! Each is a [`HeaderMatch`] with a reserved name. The gateway computes headers with these names before it matches a
//! request, and removes them afterwards. Lookups, and the checks that build on them, need no other mechanism.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

use crate::spec::{HeaderMatch, RouteMatch};

/// The start of all reserved names.
const PREFIX: &str = "raftgate-match-";
/// The start of a field's name, which continues with the field's JSON pointer in hexadecimal.
const FIELD_PREFIX: &str = "raftgate-match-field-";
/// The header that marks a request with a body. A field of that body that has not been read may have any value.
const HAS_BODY: HeaderName = HeaderName::from_static("raftgate-match-body");
/// The value of a field that the body lacks. No escaped text is equal to it.
const ABSENT: HeaderValue = HeaderValue::from_static("%");
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The part of a request that a [`HeaderMatch`] tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A header of the client.
    Header(&'a HeaderName),
    /// The client's address.
    Address,
    /// The value at this JSON pointer in the body.
    Field(String),
}

impl Subject<'_> {
    /// The header in which the gateway states the client's address.
    pub const ADDRESS: HeaderName = HeaderName::from_static("raftgate-match-address");

    /// Returns the meaning of a condition's name.
    pub fn of(name: &HeaderName) -> Subject<'_> {
        let Some(digits) = name.as_str().strip_prefix(FIELD_PREFIX) else {
            return if name == Subject::ADDRESS {
                Subject::Address
            } else {
                Subject::Header(name)
            };
        };
        let bytes = hex::decode(digits).unwrap_or_default();
        Subject::Field(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns true if the gateway computes the header with this name.
    #[inline]
    pub fn is_computed(name: &HeaderName) -> bool {
        name.as_str().starts_with(PREFIX)
    }

    /// Returns true if the header with this name stands for a field of the body.
    pub fn is_field(name: &HeaderName) -> bool {
        name.as_str().starts_with(FIELD_PREFIX)
    }

    /// Returns the header that stands for the field at a JSON pointer.
    pub fn name_of_field(pointer: &str) -> Option<HeaderName> {
        let digits = hex::encode(pointer);
        HeaderName::from_bytes([FIELD_PREFIX, &digits].concat().as_bytes()).ok()
    }

    /// Returns the value of a computed header, for a field that has this text or is absent.
    pub fn encode(text: Option<&str>) -> HeaderValue {
        let escaped = text.map(|text| Cow::from(percent_encode(text.as_bytes(), ESCAPED)));
        escaped
            .and_then(|text| crate::header_value(&*text).ok())
            .unwrap_or(ABSENT)
    }

    /// Reverses [`Subject::encode`].
    pub fn decode(value: &HeaderValue) -> Option<Cow<'_, [u8]>> {
        (value != ABSENT).then(|| percent_decode(value.as_bytes()).into())
    }

    /// Removes all computed headers, including those that a client has sent.
    #[cold]
    pub fn remove_all(headers: &mut HeaderMap) {
        crate::overrides::remove_where(headers, Subject::is_computed);
    }

    /// Adds the facts that are known before the body is read.
    pub fn describe(headers: &mut HeaderMap, client: Option<IpAddr>, has_body: bool) {
        Subject::remove_all(headers);
        let address = client.map(|address| address.to_string());
        headers.insert(Subject::ADDRESS, Subject::encode(address.as_deref()));
        if has_body {
            Subject::mark_body(headers);
        }
    }

    /// Notes that the request has a body, so that each field that has not been read meets every condition.
    pub fn mark_body(headers: &mut HeaderMap) {
        headers.insert(HAS_BODY, ABSENT);
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Header(name) => write!(f, "header {name}"),
            Subject::Address => f.write_str("the client's address"),
            Subject::Field(pointer) => write!(f, "the body's field {pointer}"),
        }
    }
}

impl HeaderMatch {
    /// Tests a condition on a computed header. A field that has not been read meets it, so the first lookup shows
    /// whether the body is needed, and the search for a guard fails closed.
    #[cold]
    pub fn is_met_by_computed(&self, headers: &HeaderMap) -> bool {
        match headers.get(&self.name) {
            Some(value) => Subject::decode(value).is_some_and(|text| self.value.matches(&text)),
            None => Subject::is_field(&self.name) && headers.contains_key(HAS_BODY),
        }
    }
}

impl RouteMatch {
    /// Returns the number of conditions on the address and the body. They are the last ones in `headers`.
    pub fn computed_count(&self) -> usize {
        let names = self.headers.iter().rev().map(|condition| &condition.name);
        names.take_while(|name| Subject::is_computed(name)).count()
    }

    /// Returns the headers that stand for the fields which this match tests.
    pub fn fields(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers
            .iter()
            .map(|condition| &condition.name)
            .filter(|name| Subject::is_field(name))
    }
}
