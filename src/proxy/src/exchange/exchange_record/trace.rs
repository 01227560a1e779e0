//! W3C Trace Context: reads the client's trace headers and writes those for the backend.

use http::{HeaderMap, HeaderName, HeaderValue};
use itertools::Itertools as _;
use opentelemetry::trace::{SpanId, TraceId};
use raftgate_observe::{Trace, Traces};

use crate::worker::Worker;

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// The limits of `tracestate` (Trace Context 3.3): the number of members, and the size of one
/// `key=value` member.
const STATE_MEMBERS_MAX: usize = 32;
const STATE_MEMBER_BYTES_MAX: usize = 513;

/// The parsed `traceparent` header of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TraceParent {
    pub(crate) trace_id: TraceId,
    parent: SpanId,
    is_sampled: bool,
    is_random: bool,
}

impl TraceParent {
    /// Parses `traceparent` (version "-" trace id "-" parent id "-" flags). Returns `None` if it is
    /// absent or invalid.
    pub(crate) fn of(headers: &HeaderMap) -> Option<TraceParent> {
        let mut values = headers.get_all(TRACEPARENT).iter();
        let value = values.next()?.to_str().ok()?;
        let mut parts = value.split('-');
        let [version, trace, parent, flags] =
            [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
        let is_hex = |part: &str, length| {
            part.len() == length && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        };
        let is_valid = is_hex(version, 2)
            && version != "ff"
            && is_hex(trace, 32)
            && is_hex(parent, 16)
            && is_hex(flags, 2);
        // Later versions may append parts, but version 00 may not.
        let ends = version != "00" || parts.next().is_none();
        if !is_valid || !ends || values.next().is_some() {
            return None;
        }
        let trace_id = TraceId::from_hex(trace).ok()?;
        let parent = SpanId::from_hex(parent).ok()?;
        let flags = u8::from_str_radix(flags, 16).ok()?;
        let is_sampled = flags & 1 != 0;
        let is_random = flags & 2 != 0;
        (trace_id != TraceId::INVALID && parent != SpanId::INVALID).then_some(TraceParent {
            trace_id,
            parent,
            is_sampled,
            is_random,
        })
    }
}

/// Continues the client's trace with its sampling decision, or starts a new trace.
pub(crate) fn begin(traces: &Traces, parent: Option<TraceParent>, worker: &Worker) -> Trace {
    // Zero is not a valid ID.
    let span_id = SpanId::from(worker.random().max(1));
    if let Some(TraceParent {
        trace_id,
        parent,
        is_sampled,
        is_random,
    }) = parent
    {
        return Trace {
            trace_id,
            span_id,
            parent: Some(parent),
            is_sampled,
            is_random,
        };
    }
    let trace_id = TraceId::from(worker.random_id().max(1));
    Trace {
        trace_id,
        span_id,
        parent: None,
        is_sampled: traces.samples(trace_id),
        is_random: false,
    }
}

/// Returns the client's `tracestate` lines as one list, for the span. The list is empty without a
/// valid `traceparent`.
pub(crate) fn state(trace: Trace, headers: &HeaderMap) -> String {
    let lines = headers
        .get_all(TRACESTATE)
        .iter()
        .filter(|_| trace.parent.is_some())
        .filter_map(|line| line.to_str().ok());
    let members = lines.flat_map(|line| line.split(',')).map(str::trim);
    members
        .filter(|member| member.contains('=') && member.len() <= STATE_MEMBER_BYTES_MAX)
        .take(STATE_MEMBERS_MAX)
        .join(",")
}

/// Sets `traceparent` for the backend. The gateway creates no span for an unsampled client trace,
/// so in that case the trace headers are forwarded unchanged.
pub(crate) fn pass_on(trace: Trace, headers: &mut HeaderMap) {
    if !trace.is_sampled && trace.parent.is_some() {
        return;
    }
    if trace.parent.is_none() {
        // `tracestate` must be dropped without a valid `traceparent` (Trace Context 3.3).
        headers.remove(TRACESTATE);
    }
    let value = format!(
        "00-{}-{}-{:02x}",
        trace.trace_id,
        trace.span_id,
        trace.flags()
    );
    headers.insert(
        TRACEPARENT,
        HeaderValue::try_from(value).expect("hexadecimal digits and dashes are a valid value"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(lines: &[&str]) -> HeaderMap {
        lines
            .iter()
            .map(|value| (TRACEPARENT, HeaderValue::from_str(value).unwrap()))
            .collect()
    }

    #[test]
    fn level_2_flags_are_forwarded_and_unknown_flags_are_not() {
        for (flags, passed) in [("03", "-03"), ("01", "-01"), ("ff", "-03"), ("02", "-02")] {
            let mut headers = map(&[&format!(
                "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}"
            )]);
            let TraceParent {
                trace_id,
                parent,
                is_sampled,
                is_random,
            } = TraceParent::of(&headers).unwrap();
            pass_on(
                Trace {
                    trace_id,
                    span_id: 7.into(),
                    parent: Some(parent),
                    is_sampled,
                    is_random,
                },
                &mut headers,
            );
            assert!(
                headers[TRACEPARENT].to_str().unwrap().ends_with(passed),
                "{headers:?}"
            );
        }
    }

    #[test]
    fn only_a_valid_traceparent_names_a_trace() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let parent = "00f067aa0ba902b7";
        let known = |is_sampled| {
            Some((
                TraceId::from_hex(trace).unwrap(),
                SpanId::from_hex(parent).unwrap(),
                is_sampled,
            ))
        };
        let table = [
            (format!("00-{trace}-{parent}-01"), known(true)),
            (format!("00-{trace}-{parent}-00"), known(false)),
            // Only the lowest bit indicates that the trace is sampled (Trace Context 3.2.2.5).
            (format!("00-{trace}-{parent}-fe"), known(false)),
            (format!("01-{trace}-{parent}-03-more"), known(true)),
            (format!("00-{trace}-{parent}-01-more"), None),
            (format!("ff-{trace}-{parent}-01"), None),
            (format!("00-{}-{parent}-01", trace.to_uppercase()), None),
            (format!("00-{}-{parent}-01", "0".repeat(32)), None),
            (format!("00-{trace}-{}-01", "0".repeat(16)), None),
            (format!("00-{trace}-{parent}"), None),
            ("00-ab-cd-01".to_owned(), None),
        ];
        for (value, expected) in table {
            let found = TraceParent::of(&map(&[&value]))
                .map(|found| (found.trace_id, found.parent, found.is_sampled));
            assert_eq!(found, expected, "{value}");
        }
        let value = format!("00-{trace}-{parent}-01");
        assert_eq!(TraceParent::of(&map(&[&value, &value])), None);
        assert_eq!(TraceParent::of(&HeaderMap::new()), None);
    }
}
