//! The history of client operations and faults, which is the only input to the checkers.
//!
//! A complete history finishes with an end event, which contains the number of preceding events,
//! their checksum, and the runner's own verdicts.
//!
//! Each operation is invoked once and completes at most once, as `ok` (it happened), `fail` (it
//! definitely did not) or `info` (the outcome is unknown, and the process is never used again). An
//! operation that never completed counts as `info`.

use crate::test::Verdict;

/// The life of a response during a restart in place, which may come from either process.
pub(crate) const TWO_LIVES: u32 = u32::MAX;

/// The actor that performs an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Process {
    /// A client, which runs one operation at a time.
    Client(u32),
    /// The nemesis, which injects and heals faults.
    Nemesis,
}

/// The type of an event: an invocation or one of three outcomes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The operation begins.
    Invoke,
    /// The operation happened.
    Ok,
    /// The operation definitely did not happen.
    Fail,
    /// The operation may or may not have happened.
    Info,
}

/// One line of the history.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Event {
    /// The event's position in the history, starting at 0.
    pub(crate) index: u64,
    /// Nanoseconds since the test began, from a single monotonic clock.
    pub(crate) time: u64,
    pub(crate) process: Process,
    pub(crate) kind: Kind,
    /// The ID of the node that received the request, or `None` for the nemesis.
    pub(crate) node: Option<u32>,
    pub(crate) op: Op,
    /// The reason why the operation failed or its outcome is unknown.
    pub(crate) error: Option<String>,
}

/// An operation's arguments and, in an `ok` event, its result.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Op {
    /// A linearizable read at a single revision: one key for `register`, both keys of a pair for
    /// `txn`.
    Read { keys: Vec<Key>, seen: Option<Read> },
    /// An atomic transaction, which fails if any precondition is not met.
    Write {
        writes: Vec<(Key, Value)>,
        preconditions: Vec<(Key, u64)>,
        idempotency_key: Option<String>,
        made: Option<Written>,
    },
    /// A linearizable read of all routes in the `set` workload, performed occasionally during the
    /// test and again at the end.
    ReadAll { seen: Option<ReadAll> },
    /// A read of the revision and digest that a node currently serves, from `/v1/table`.
    Poll { seen: Option<Polled> },
    /// A read of a node's view of the cluster, from `/v1/status` and `/v1/cluster`.
    Status { seen: Option<Status> },
    /// A watch stream of the revisions after `after`. If `until` is set, the stream must deliver
    /// that revision.
    Watch {
        after: u64,
        until: Option<u64>,
        seen: Option<Watched>,
    },
    /// A request through a proxy.
    Request {
        key: Key,
        response: Option<ProxyResponse>,
    },
    /// A readiness check of an ephemeral node, which is `ok` if the node is ready. `life` is the
    /// number of times that the node had been started, and `id` is its member ID, if it has one.
    Ready { life: u32, id: Option<u64> },
    /// A membership change, with its description and the node that it removes, if any.
    Membership { change: String, leaves: Option<u32> },
    /// A fault. Its events record that it began (`invoke`), took effect (`ok`) or had no effect
    /// (`fail`). If `heals` is set, the operation instead ends the fault with the given name.
    Fault {
        name: String,
        nodes: Vec<u32>,
        heals: bool,
        detail: String,
    },
    /// The last event of a test. It contains the runner's own verdicts, the scheduling stalls, and
    /// a seal over the preceding events. Histories from older versions have no seal.
    End {
        verdicts: Vec<Verdict>,
        stalls: Vec<Stall>,
        seal: Option<Seal>,
    },
}

/// The count and checksum of the events before the end event. They are used to detect missing or
/// modified events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seal {
    /// The number of events.
    pub(crate) events: u64,
    /// The CRC-32C of the events' lines, including line feeds.
    pub(crate) crc32c: u32,
}

/// A period during which the suite was not scheduled. Times are in nanoseconds. Timings measured in
/// this period may reflect the machine's load rather than the gateway's performance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stall {
    /// The start, relative to the beginning of the test.
    pub(crate) begin: u64,
    pub(crate) length: u64,
}

/// The number that identifies one of the workload's routes.
pub(crate) type Key = u32;

/// A value that a workload stores in a route. Every write in a test uses a unique value.
pub(crate) type Value = u64;

/// The result of reading some keys.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Read {
    /// The revision of the response (`Raftgate-Revision`).
    pub(crate) revision: u64,
    /// The revision and value of each requested route, in order, or `None` for a route that does
    /// not exist.
    pub(crate) items: Vec<Option<(u64, Value)>>,
}

/// The result of an acknowledged write.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Written {
    pub(crate) revision: u64,
    pub(crate) changed: bool,
}

/// The result of reading all routes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ReadAll {
    pub(crate) revision: u64,
    pub(crate) items: Vec<(Key, u64, Value)>,
}

/// The table that a node serves.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Polled {
    pub(crate) revision: u64,
    pub(crate) digest: String,
    /// The node's life: the number of times that it had been started.
    pub(crate) life: u32,
}

/// A node's view of the cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Status {
    pub(crate) term: u64,
    pub(crate) leader: Option<u64>,
    /// The alert names of the problems, without notices.
    pub(crate) problems: Vec<String>,
}

/// The result of a watch stream.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Watched {
    /// The revisions, in arrival order.
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) end: WatchEnd,
}

/// A revision that a watch delivered.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Delivery {
    pub(crate) revision: u64,
    pub(crate) digest: String,
    /// The changes to the workload's routes.
    pub(crate) writes: Vec<(Key, Value)>,
}

/// The reason why a watch stream ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchEnd {
    /// The connection was closed by either side, or was lost.
    Closed,
    /// The node's history no longer has the next revision.
    Gone,
    /// The node sent a message that could not be decoded.
    Malformed,
}

/// The response to a proxied request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ProxyResponse {
    pub(crate) status: u16,
    /// The `Raftgate-Revision` header.
    pub(crate) revision: Option<u64>,
    /// The route's value, taken from a response header that the route's filter sets.
    pub(crate) value: Option<Value>,
    /// The name of the backend that responded.
    pub(crate) backend: Option<String>,
    /// The `Proxy-Status` header, if the gateway generated the response.
    pub(crate) proxy_status: Option<String>,
    /// The node's life: the number of times that it had been started.
    pub(crate) life: u32,
}

impl ProxyResponse {
    /// Returns the error type (RFC 9209, 2.3) and the service that the gateway blames, such as
    /// `connection_refused` and `backend-1`.
    pub(crate) fn upstream_error(&self) -> Option<(&str, &str)> {
        let (error, details) = self
            .proxy_status
            .as_deref()?
            .strip_prefix("raftgate; error=")?
            .split_once(';')?;
        let service = details.trim_start().strip_prefix("details=\"service ")?;
        Some((error, service.split([' ', ':', '"']).next()?))
    }
}

/// The number of backends in a test.
pub(crate) const BACKENDS: u64 = 4;

/// Returns the name of the backend that a route points to after `value` is written.
pub(crate) fn backend_of(value: Value) -> String {
    format!("backend-{}", value % BACKENDS)
}
