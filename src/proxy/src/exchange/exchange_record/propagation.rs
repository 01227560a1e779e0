//! Reads and writes the headers that carry a trace: W3C Trace Context, B3 in both forms, and Jaeger's.

use http::{HeaderMap, HeaderName};
use itertools::Itertools as _;
use opentelemetry::trace::{SpanId, TraceId};
use raftgate_model::header_value;
use raftgate_observe::{Propagator, Propagators};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
pub(super) const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
const B3: HeaderName = HeaderName::from_static("b3");
const B3_TRACE: HeaderName = HeaderName::from_static("x-b3-traceid");
const B3_SPAN: HeaderName = HeaderName::from_static("x-b3-spanid");
const B3_SAMPLED: HeaderName = HeaderName::from_static("x-b3-sampled");
const B3_PARENT: HeaderName = HeaderName::from_static("x-b3-parentspanid");
const B3_FLAGS: HeaderName = HeaderName::from_static("x-b3-flags");
const JAEGER: HeaderName = HeaderName::from_static("uber-trace-id");
/// The limits of `tracestate` (Trace Context 3.3): the number of members, and the size of one
/// `key=value` member.
const STATE_MEMBERS_MAX: usize = 32;
const STATE_MEMBER_BYTES_MAX: usize = 513;

/// The trace that a request's headers name. B3 allows IDs without a decision, and the reverse.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Context {
    /// The trace, and the sender's span.
    pub(super) ids: Option<(TraceId, SpanId)>,
    pub(super) is_sampled: Option<bool>,
    /// Whether the trace's ID is marked as random (Trace Context Level 2).
    pub(super) is_random: bool,
    /// Whether the debug flag of B3 or Jaeger is set, which implies sampling.
    pub(super) is_debug: bool,
}

/// Reads the context. As in OpenTelemetry's SDKs, the last format that has one wins.
pub(super) fn read(formats: Propagators, headers: &HeaderMap) -> Context {
    let contexts = formats.iter().rev().filter_map(|format| match format {
        // Each form of B3 also reads the other.
        Propagator::B3 | Propagator::B3Multi => read_b3(headers).or_else(|| read_b3_multi(headers)),
        format => read_as(format, headers),
    });
    let winner = contexts.reduce(|later, earlier| match later.ids {
        // `traceparent` has no debug flag, so another format may add it.
        Some(_) => Context {
            is_debug: later.is_debug || (earlier.is_debug && earlier.ids == later.ids),
            ..later
        },
        None => earlier,
    });
    winner.unwrap_or_default()
}

/// Reads one format. Returns `None` if its headers are absent or invalid.
pub(super) fn read_as(format: Propagator, headers: &HeaderMap) -> Option<Context> {
    match format {
        Propagator::TraceContext => read_w3c(headers),
        Propagator::B3 => read_b3(headers),
        Propagator::B3Multi => read_b3_multi(headers),
        Propagator::Jaeger => read_jaeger(headers),
        Propagator::Baggage | Propagator::None => None,
    }
}

/// Returns a header's value, unless the header is repeated.
fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers
        .get_all(name)
        .iter()
        .exactly_one()
        .ok()?
        .to_str()
        .ok()
}

/// Parses IDs, which may lack their leading zeros. Zero is not a valid ID.
fn ids(trace: &str, span: &str) -> Option<(TraceId, SpanId)> {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let ids = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    (is_hex(trace) && is_hex(span) && ids.0 != TraceId::INVALID && ids.1 != SpanId::INVALID)
        .then_some(ids)
}

/// Parses `VERSION-TRACE-SPAN-FLAGS`.
fn read_w3c(headers: &HeaderMap) -> Option<Context> {
    let mut parts = single(headers, &TRACEPARENT)?.split('-');
    let [version, trace, span, flags] = parts.next_array()?;
    let is_hex = |part: &str, length| {
        part.len() == length && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_valid = is_hex(version, 2)
        && version != "ff"
        && is_hex(trace, 32)
        && is_hex(span, 16)
        && is_hex(flags, 2);
    // Later versions may append parts, but version 00 may not.
    if !is_valid || (version == "00" && parts.next().is_some()) {
        return None;
    }
    let flags = u8::from_str_radix(flags, 16).ok()?;
    Some(Context {
        ids: Some(ids(trace, span)?),
        is_sampled: Some(flags & 1 != 0),
        is_random: flags & 2 != 0,
        is_debug: false,
    })
}

fn b3_decision(text: &str) -> Option<bool> {
    match text {
        "1" | "d" | "true" | "True" => Some(true),
        "0" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Parses `TRACE-SPAN[-DECISION[-PARENT]]`, or a decision alone.
fn read_b3(headers: &HeaderMap) -> Option<Context> {
    let mut parts = single(headers, &B3)?.split('-');
    let first = parts.next()?;
    let (ids, decision) = match parts.next() {
        Some(span) => (Some(ids(first, span)?), parts.next()),
        None => (None, Some(first)),
    };
    let context = Context {
        ids,
        is_sampled: decision.and_then(b3_decision),
        is_random: false,
        is_debug: decision == Some("d"),
    };
    (context != Context::default()).then_some(context)
}

fn read_b3_multi(headers: &HeaderMap) -> Option<Context> {
    let both = single(headers, &B3_TRACE).zip(single(headers, &B3_SPAN));
    let is_debug = single(headers, &B3_FLAGS) == Some("1");
    let context = Context {
        ids: both.and_then(|(trace, span)| ids(trace, span)),
        is_sampled: is_debug
            .then_some(true)
            .or_else(|| b3_decision(single(headers, &B3_SAMPLED)?)),
        is_random: false,
        is_debug,
    };
    (context != Context::default()).then_some(context)
}

/// Parses `TRACE:SPAN:PARENT:FLAGS`. Some of Jaeger's clients escape the colons.
fn read_jaeger(headers: &HeaderMap) -> Option<Context> {
    let value = percent_encoding::percent_decode_str(single(headers, &JAEGER)?)
        .decode_utf8()
        .ok()?;
    let [trace, span, _, flags] = value.split(':').collect_array()?;
    let flags = u8::from_str_radix(flags, 16).ok()?;
    Some(Context {
        ids: Some(ids(trace, span)?),
        is_sampled: Some(flags & 1 != 0),
        is_random: false,
        is_debug: flags & 3 == 3,
    })
}

/// Returns the lines of `tracestate` as one list.
pub(super) fn state(headers: &HeaderMap) -> String {
    let lines = headers
        .get_all(TRACESTATE)
        .iter()
        .filter_map(|line| line.to_str().ok());
    let members = lines.flat_map(|line| line.split(',')).map(str::trim);
    members
        .filter(|member| member.contains('=') && member.len() <= STATE_MEMBER_BYTES_MAX)
        .take(STATE_MEMBERS_MAX)
        .join(",")
}

/// The context that the gateway sends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) trace_id: TraceId,
    pub(super) span_id: SpanId,
    pub(super) is_sampled: bool,
    pub(super) is_random: bool,
    pub(super) is_debug: bool,
}

impl Sent {
    /// Writes all selected formats, and removes the client's B3 headers that would contradict them.
    pub(super) fn write_all(self, formats: Propagators, headers: &mut HeaderMap) {
        if formats.has(Propagator::B3) || formats.has(Propagator::B3Multi) {
            for name in [B3, B3_TRACE, B3_SPAN, B3_SAMPLED, B3_PARENT, B3_FLAGS] {
                headers.remove(name);
            }
        }
        formats
            .iter()
            .for_each(|format| self.write(format, headers));
    }

    pub(super) fn write(self, format: Propagator, headers: &mut HeaderMap) {
        let Sent {
            trace_id, span_id, ..
        } = self;
        let sampled = u8::from(self.is_sampled);
        let mut set = |name, value: String| {
            let value = header_value(value).expect("hexadecimal digits and separators are valid");
            headers.insert(name, value);
        };
        // A client with IDs of 64 bits may not understand longer ones.
        let short = || match u64::try_from(u128::from_be_bytes(trace_id.to_bytes())) {
            Ok(id) => format!("{id:016x}"),
            Err(_) => trace_id.to_string(),
        };
        match format {
            Propagator::TraceContext => {
                let flags = sampled | u8::from(self.is_random) << 1;
                set(TRACEPARENT, format!("00-{trace_id}-{span_id}-0{flags}"));
            }
            Propagator::B3 if self.is_debug => set(B3, format!("{}-{span_id}-d", short())),
            Propagator::B3 => set(B3, format!("{}-{span_id}-{sampled}", short())),
            Propagator::B3Multi => {
                set(B3_TRACE, short());
                set(B3_SPAN, span_id.to_string());
                // The debug flag replaces the decision.
                let name = if self.is_debug { B3_FLAGS } else { B3_SAMPLED };
                set(name, sampled.to_string());
            }
            Propagator::Jaeger => {
                let flags = sampled | u8::from(self.is_debug) << 1;
                set(JAEGER, format!("{}:{span_id}:0:0{flags}", short()));
            }
            Propagator::Baggage | Propagator::None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const SPAN: &str = "00f067aa0ba902b7";
    const ALL: [Propagator; 4] = [
        Propagator::TraceContext,
        Propagator::B3,
        Propagator::B3Multi,
        Propagator::Jaeger,
    ];

    /// Parses headers, in which T and S stand for the IDs.
    fn headers(lines: &str) -> HeaderMap {
        let lines = lines.replace('T', TRACE).replace('S', SPAN);
        let pairs = lines
            .split(" | ")
            .map(|line| line.split_once(": ").unwrap());
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .fold(
                HeaderMap::new(),
                |mut all, (name, value): (HeaderName, HeaderValue)| {
                    all.append(name, value);
                    all
                },
            )
    }

    #[test]
    fn only_valid_headers_name_a_trace() {
        let (yes, no) = (Some(true), Some(false));
        for (lines, has_ids, is_sampled) in [
            ("traceparent: 00-T-S-01", true, yes),
            ("traceparent: 00-T-S-00", true, no),
            // Only the lowest bit indicates that the trace is sampled (Trace Context 3.2.2.5).
            ("traceparent: 00-T-S-fe", true, no),
            ("traceparent: 01-T-S-03-more", true, yes),
            ("traceparent: 00-T-S-01-more", false, None),
            ("traceparent: ff-T-S-01", false, None),
            ("traceparent: 00-T-00F067AA0BA902B7-01", false, None),
            (
                "traceparent: 00-00000000000000000000000000000000-S-01",
                false,
                None,
            ),
            ("traceparent: 00-T-0000000000000000-01", false, None),
            ("traceparent: 00-T-S", false, None),
            (
                "traceparent: 00-T-S-01 | traceparent: 00-T-S-01",
                false,
                None,
            ),
            ("b3: T-S-1-S", true, yes),
            ("b3: T-S-d", true, yes),
            ("b3: T-S", true, None),
            ("b3: 0", false, no),
            ("b3: T-+1-1", false, None),
            ("b3: TT-S-1", false, None),
            ("b3: 0 | traceparent: 00-T-S-01", true, yes),
            (
                "x-b3-traceid: T | x-b3-spanid: S | x-b3-sampled: false",
                true,
                no,
            ),
            (
                "x-b3-traceid: T | x-b3-spanid: S | x-b3-flags: 1",
                true,
                yes,
            ),
            ("x-b3-traceid: T | x-b3-sampled: 1", false, yes),
            ("uber-trace-id: T:f067aa0ba902b7:0:1", true, yes),
            ("uber-trace-id: T%3AS%3A0%3A0", true, no),
            ("uber-trace-id: T:S:0", false, None),
            ("traceparent: 00-T-S-01 | uber-trace-id: T:S:0:0", true, no),
        ] {
            let context = read(Propagators::of(&ALL), &headers(lines));
            let expected = (ids(TRACE, SPAN).filter(|_| has_ids), is_sampled);
            assert_eq!((context.ids, context.is_sampled), expected, "{lines}");
        }
        assert_eq!(
            read(Propagators::W3C, &headers("b3: T-S-1")),
            Context::default()
        );
    }

    #[test]
    fn each_format_replaces_the_clients_headers() {
        let (trace_id, span_id) = ids("ab", "cd").unwrap();
        let sent = Sent {
            trace_id,
            span_id,
            is_sampled: false,
            is_random: true,
            is_debug: false,
        };
        for format in ALL {
            let formats = Propagators::of(&[format]);
            let mut all = headers(
                "traceparent: 00-T-S-01 | b3: T-S-1 | x-b3-flags: 1 | uber-trace-id: T:S:0:3",
            );
            sent.write_all(formats, &mut all);
            let expected = Context {
                ids: Some((trace_id, span_id)),
                is_sampled: Some(false),
                is_random: format == Propagator::TraceContext,
                is_debug: false,
            };
            assert_eq!(read(formats, &all), expected, "{format:?}");
        }
    }
}
