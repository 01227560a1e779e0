//! A simulated client of one node. It sends one read or write at a time, choosing the operations
//! based on its seed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use raftgate_model::spec::canonical;
use raftgate_model::{
    Command, CommandBody, IdempotencyKey, Kind, Name, Operation, Outcome, Precondition, Resource,
    ResourceKey, Revision, State, Timestamp, Transaction,
};
use raftgate_raft::{Node, ProposeError};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::lasting::Lasting;
use crate::node::NodeContext;
use crate::record::{Request, Response, now};

/// The number of routes that the clients compete for.
pub(crate) const KEYS: u64 = 6;
const PAUSE_MS: std::ops::Range<u64> = 1..110;
const DEADLINE_MS: std::ops::Range<u64> = 300..2_500;
/// The factor by which clients pause and wait longer during a lasting fault.
const SLOWDOWN: u64 = 8;
/// The timeout with round trips of seconds, which is the longest that the admin API accepts.
const DISTANT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after which a node must report that its writes fail.
const FAILING_MAX: Duration = Duration::from_secs(15);
/// The padding size for large writes, which make the log grow and trigger snapshots.
const LARGE_BYTES: usize = 3_000;

pub(crate) fn key(number: u64) -> ResourceKey {
    ResourceKey::new(Kind::Route, Name::new(&format!("r{number}")).unwrap())
}

/// Builds the route for a key. The backend's name is the tag that identifies the write.
fn spec(number: u64, tag: &str, filler: usize) -> Bytes {
    let description = "x".repeat(filler);
    let path = json!({"type": "PathPrefix", "value": format!("/r{number}")});
    let headers = json!([{"type": "RequestHeaderModifier",
        "requestHeaderModifier": {"set": [{"name": "x-filler", "value": description}]}}]);
    let rule =
        json!({"matches": [{"path": path}], "filters": headers, "backendRefs": [{"name": tag}]});
    canonical(&json!({"rules": [rule]})).unwrap()
}

/// Returns the tag of a route that a client has written.
pub(crate) fn tag_of(spec: &Bytes) -> String {
    let spec: serde_json::Value = serde_json::from_slice(spec).unwrap();
    spec["rules"][0]["backendRefs"][0]["name"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn revision_of(state: &State, number: u64) -> Revision {
    state
        .get(&key(number))
        .map_or(Revision::ZERO, |resource: &Arc<Resource>| resource.revision)
}

pub(crate) async fn run(context: Arc<NodeContext>, node: Node, start: u64, number: u64) {
    let mut random =
        fastrand::Rng::with_seed(context.seed ^ (context.id << 32) ^ (start << 16) ^ (number << 8));
    let mut count = 0;
    let slowdown = context.lasting.map_or(1, |_| SLOWDOWN);
    loop {
        sleep(Duration::from_millis(random.u64(PAUSE_MS) * slowdown)).await;
        if context.quiet.load(Ordering::Relaxed) {
            return;
        }
        count += 1;
        let mut timeout = Duration::from_millis((random.u64(DEADLINE_MS) * slowdown).min(5_000));
        if context.lasting == Some(Lasting::LongRoundTrips) {
            timeout = DISTANT_TIMEOUT;
        }
        let deadline = Instant::now() + timeout;
        let tag = format!("t{}-{start}-{number}-{count}", context.id);
        let first = random.u64(..KEYS);
        // Idempotency keys cause the writes that expire them, so an idle cluster has none.
        let kinds = if context.lasting == Some(Lasting::HungIdleDisk) {
            8
        } else {
            10
        };
        match random.u8(..kinds) {
            0..3 => read(&context, &node, deadline).await,
            3 => {
                let operation = Operation::Delete { key: key(first) };
                write(
                    &context,
                    &node,
                    Request::Delete { key: first },
                    vec![operation],
                    None,
                    deadline,
                )
                .await;
            }
            4 => {
                let second = (first + random.u64(1..KEYS)) % KEYS;
                let keys = vec![first, second];
                let operations = put(&keys, &tag, 0);
                write(
                    &context,
                    &node,
                    Request::Put {
                        keys,
                        tag,
                        at: None,
                    },
                    operations,
                    None,
                    deadline,
                )
                .await;
            }
            5 => {
                let keys = vec![first];
                let operations = put(&keys, &tag, 0);
                // The local state may be stale, in which case the write is refused.
                let at = Some(revision_of(&node.state(), first));
                write(
                    &context,
                    &node,
                    Request::Put { keys, tag, at },
                    operations,
                    None,
                    deadline,
                )
                .await;
            }
            6 | 7 => {
                let keys = vec![first];
                let operations = put(&keys, &tag, LARGE_BYTES);
                write(
                    &context,
                    &node,
                    Request::Put {
                        keys,
                        tag,
                        at: None,
                    },
                    operations,
                    None,
                    deadline,
                )
                .await;
            }
            _ => {
                let keys = vec![first];
                let operations = put(&keys, &tag, 0);
                let idempotency = Some(IdempotencyKey {
                    scoped_key: format!("client\0{tag}"),
                    request_sha256: [7; 32],
                });
                write(
                    &context,
                    &node,
                    Request::Put {
                        keys,
                        tag,
                        at: None,
                    },
                    operations,
                    idempotency,
                    deadline,
                )
                .await;
            }
        }
        if random.u8(..60) == 0 && context.lasting.is_none() {
            node.hand_over(Instant::now() + Duration::from_secs(1))
                .await;
        }
    }
}

fn put(keys: &[u64], tag: &str, filler: usize) -> Vec<Operation> {
    keys.iter()
        .map(|&number| Operation::Put {
            key: key(number),
            spec: spec(number, tag, filler.max(1)),
        })
        .collect()
}

async fn read(context: &NodeContext, node: &Node, deadline: Instant) {
    let attempt = context.record.begin(context.id, Request::Read);
    let response = match node.read(deadline).await {
        Ok(state) => Response::State(Box::new(state)),
        Err(_) => Response::NotApplied,
    };
    context.record.end(context.id, attempt, response);
}

async fn write(
    context: &NodeContext,
    node: &Node,
    request: Request,
    operations: Vec<Operation>,
    idempotency: Option<IdempotencyKey>,
    deadline: Instant,
) {
    let preconditions = match &request {
        Request::Put {
            keys,
            at: Some(revision),
            ..
        } => vec![Precondition::Revision {
            key: key(keys[0]),
            revision: *revision,
        }],
        _ => Vec::new(),
    };
    let retries = if idempotency.is_some() { 3 } else { 0 };
    let body = CommandBody::Transaction(Transaction {
        preconditions,
        operations,
        idempotency,
    });
    let proposed_at = Timestamp(u64::try_from(now().as_millis()).unwrap());
    let command = Command {
        proposed_at,
        actor: "simulation".to_owned(),
        body,
    };
    let attempt = context.record.begin(context.id, request);
    let mut response = propose(node, command.clone(), deadline).await;
    // With an idempotency key, a client may retry and the write still takes effect once, with a
    // single result.
    for _ in 0..retries {
        if !matches!(response, Response::Unknown) {
            break;
        }
        response = match propose(
            node,
            command.clone(),
            Instant::now() + Duration::from_secs(2),
        )
        .await
        {
            // The first attempt may still be applied.
            Response::NotApplied => Response::Unknown,
            response => response,
        };
    }
    check_report(context, node, &response);
    context.record.end(context.id, attempt, response);
}

/// Checks that a node whose writes keep failing names a problem.
fn check_report(context: &NodeContext, node: &Node, response: &Response) {
    let has_failed = matches!(response, Response::Unknown | Response::NotApplied);
    let since = context.failing_since.borrow().unwrap_or_else(now);
    context
        .failing_since
        .send_replace(has_failed.then_some(since));
    if has_failed && now() - since >= FAILING_MAX && node.has_leader() && node.troubles().is_empty()
    {
        context.record.broken(format!(
            "I15: the writes of node {} fail without a report",
            context.id
        ));
    }
}

async fn propose(node: &Node, command: Command, deadline: Instant) -> Response {
    match node.propose(command, deadline).await {
        Ok(Outcome::Applied { revision, .. }) => Response::Applied(revision),
        Ok(Outcome::Refused { revision, .. }) => Response::Refused(revision),
        Err(ProposeError::Unknown { .. }) => Response::Unknown,
        Err(ProposeError::NotApplied { .. }) => Response::NotApplied,
        Err(error @ ProposeError::TooLarge { .. }) => panic!("{error}"),
    }
}
