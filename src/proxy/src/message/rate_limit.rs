//! The `RateLimit-Policy` and `RateLimit` headers, which report each limit's quota and how much of
//! it remains (draft-ietf-httpapi-ratelimit-headers).
//!
//! Up to version 11, the draft uses `r` for the remaining quota and `t` for the number of seconds
//! until the quota is replenished. Version 12 uses `a` and `w`. Both versions ignore unknown
//! parameters, so each item contains both forms.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use raftgate_table::policy::LimitState;

const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

/// Appends the headers for `limits`, after any that the backend sent.
#[inline]
pub(crate) fn write(limits: &[LimitState], headers: &mut HeaderMap) {
    if limits.is_empty() {
        return;
    }
    let mut text = Vec::with_capacity(128);
    write_list(&mut text, limits, |limit| {
        [
            (b";q=", limit.quota.requests),
            (b";w=", limit.per.as_secs()),
        ]
    });
    let policies_bytes = text.len();
    write_list(&mut text, limits, |limit| {
        let next = limit.next_within.as_secs() + u64::from(limit.next_within.subsec_nanos() > 0);
        [
            (b";r=", limit.left),
            (b";t=", next),
            (b";a=", limit.left),
            (b";w=", next),
        ]
    });
    let mut text = Bytes::from(text);
    for (name, value) in [
        (RATE_LIMIT_POLICY, text.split_to(policies_bytes)),
        (RATE_LIMIT, text),
    ] {
        if let Ok(value) = HeaderValue::from_maybe_shared(value) {
            headers.append(name, value);
        }
    }
}

/// Writes an RFC 9651 list with one item per limit. Policy names need no escaping.
fn write_list<const N: usize>(
    text: &mut Vec<u8>,
    limits: &[LimitState],
    parameters: impl Fn(&LimitState) -> [(&'static [u8; 3], u64); N],
) {
    for (index, limit) in limits.iter().enumerate() {
        if index > 0 {
            text.extend_from_slice(b", ");
        }
        text.push(b'"');
        text.extend_from_slice(limit.policy.as_str().as_bytes());
        text.push(b'"');
        for (key, number) in parameters(limit) {
            text.extend_from_slice(key);
            text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
    }
}
