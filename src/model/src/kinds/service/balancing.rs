//! A service's `loadBalancing`.

use std::time::Duration;

use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::Variable;

/// The number of endpoints above which hashing takes more than a few microseconds.
const HASHED_ENDPOINTS_MAX: usize = 1_000;

const POLICIES: [(&str, BalancingPolicy); 5] = [
    ("LeastOpen", BalancingPolicy::LeastOpen),
    ("RoundRobin", BalancingPolicy::RoundRobin),
    ("LeastRequest", BalancingPolicy::LeastRequest),
    ("PeakEwma", BalancingPolicy::PeakEwma),
    ("ConsistentHash", BalancingPolicy::ConsistentHash),
];

/// The way in which an endpoint is chosen.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoadBalancing {
    /// The algorithm.
    pub policy: BalancingPolicy,
    /// The key. Present only for [`BalancingPolicy::ConsistentHash`].
    pub hash_on: Option<Variable>,
    /// The time in which a new or recovered endpoint reaches its full weight.
    pub slow_start: Option<Duration>,
}

/// An algorithm that chooses an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BalancingPolicy {
    /// The endpoints take turns, but pass a turn on to an endpoint with fewer requests in flight.
    #[default]
    LeastOpen,
    /// The endpoints take turns.
    RoundRobin,
    /// The better of two random endpoints, by their requests in flight.
    LeastRequest,
    /// The better of two random endpoints, by their requests in flight and their recent latency.
    PeakEwma,
    /// The same endpoint for the same key, on every node.
    ConsistentHash,
}

pub(super) fn declaration() -> Type {
    Type::object([
        Field::new(
            "policy",
            Type::choice(&POLICIES).aliases(&[
                ("least_conn", "LeastRequest"),
                ("leastconn", "LeastRequest"),
            ]),
            "The algorithm, which respects the weights.",
        )
        .harmless()
        .with_new_values(|policy| {
            policy
                .as_str()
                .is_some_and(|name| name.eq_ignore_ascii_case("LeastOpen"))
        })
        .or("LeastOpen"),
        Field::new(
            "hashOn",
            Type::text(256),
            "The key of `ConsistentHash`: `address`, `host`, `path`, `consumer`, `header:NAME`, \
             `cookie:NAME`, `query:NAME`, `capture:NAME` or `claim:NAME`.",
        )
        .harmless(),
        Field::new(
            "slowStart",
            Type::duration("0s", "1h"),
            "The time in which the weight of a new or recovered endpoint rises from 10% to 100%.",
        )
        .harmless(),
        Field::new(
            "preferZone",
            Type::Bool,
            "Whether a node keeps requests in its own zone, as far as that overloads no endpoint.",
        )
        .harmless(),
    ])
}

pub(super) fn parse(
    cursor: &Cursor<'_>,
    endpoint_count: usize,
    report: &mut Report,
) -> Option<LoadBalancing> {
    let object = cursor.object(report)?;
    let policy = object.choice("policy", &POLICIES, report)?;
    let slow_start = object.optional("slowStart", |field| field.duration(report))?;
    let slow_start = slow_start.filter(|time| !time.is_zero());
    let mut hash_on = None;
    if let Some(field) = object.get("preferZone")
        && field.boolean(report)?
        && policy == BalancingPolicy::ConsistentHash
    {
        field.fail(
            report,
            "cannot be combined with ConsistentHash, which gives a key the same endpoint in all \
             zones",
        );
    }
    if policy == BalancingPolicy::ConsistentHash {
        hash_on = object.read("hashOn", key, report);
        if let Some(field) = slow_start.and(object.get("slowStart")) {
            let reason = "cannot be combined with ConsistentHash, because nodes would then \
                          disagree about a key's endpoint";
            field.fail(report, reason);
        }
        if endpoint_count > HASHED_ENDPOINTS_MAX {
            let cost = "ConsistentHash visits every endpoint for each request, which is slow";
            report.warn(
                cursor.path(),
                &format!("{cost} above {HASHED_ENDPOINTS_MAX} endpoints"),
            );
        }
    } else if let Some(field) = object.get("hashOn") {
        field.fail(report, "applies only to `policy: ConsistentHash`");
    }
    Some(LoadBalancing {
        policy,
        hash_on,
        slow_start,
    })
}

pub(super) fn prefers_zone(service: &Object<'_>) -> bool {
    let field = service
        .get("loadBalancing")
        .and_then(|field| field.peek("preferZone"));
    field.is_some_and(|field| field.boolean(&mut Report::default()) == Some(true))
}

fn key(text: &str) -> Result<Variable, String> {
    match text.parse()? {
        Variable::RequestId | Variable::UnixMillis => Err("differs for every request: choose a \
                                                           key such as `address` or `header:NAME`"
            .to_owned()),
        variable => Ok(variable),
    }
}
