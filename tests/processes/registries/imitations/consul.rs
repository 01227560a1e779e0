//! A mock of Consul 1.11 and later, with streaming, ACL headers and rate limits.

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::get;
use http::{Response, Uri};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::super::errors::{error_count, error_counts};
use super::super::scenario::Scenario;
use super::super::server::Kind;
use super::{serve, wait_for_port};
use crate::harness::eventually;

#[derive(Clone)]
struct Reply {
    status: u16,
    index: u64,
    is_filtered: bool,
    body: Value,
}

/// Returns a reply with one instance for each port.
fn listing(index: u64, ports: &[u16]) -> Reply {
    let entry = |port| json!({"Node": {"Address": "127.0.0.1"}, "Service": {"Port": port}});
    Reply {
        status: 200,
        index,
        is_filtered: false,
        body: ports.iter().map(entry).collect(),
    }
}

/// The replies of an agent for one path.
#[derive(Clone)]
struct Agent {
    /// The reply to a blocking query.
    streamed: Reply,
    /// The reply to a query without an index.
    direct: Reply,
}

impl From<Reply> for Agent {
    fn from(reply: Reply) -> Agent {
        Agent {
            streamed: reply.clone(),
            direct: reply,
        }
    }
}

async fn respond(State(mut agent): State<watch::Receiver<Agent>>, uri: Uri) -> Response<Body> {
    let index = uri.query().and_then(|query| {
        query
            .split('&')
            .find_map(|pair| pair.strip_prefix("index=")?.parse::<u64>().ok())
    });
    let (reply, backend, has_leader) = match index {
        Some(index) => match agent.wait_for(|agent| agent.streamed.index != index).await {
            Ok(agent) => (agent.streamed.clone(), "streaming", "false"),
            // The test has ended.
            Err(_) => return Response::default(),
        },
        None => (agent.borrow().direct.clone(), "blocking-query", "true"),
    };
    let mut response = Response::builder()
        .status(reply.status)
        .header("x-consul-index", reply.index)
        .header("x-consul-query-backend", backend)
        .header("x-consul-knownleader", has_leader)
        .header("x-consul-default-acl-policy", "deny");
    if reply.is_filtered {
        response = response.header("x-consul-results-filtered-by-acls", "true");
    }
    response.body(reply.body.to_string().into()).unwrap()
}

/// Starts an agent with a filtered list of names. Returns a sender that sets the replies for
/// `orders`.
async fn start(orders: Reply) -> (Scenario, watch::Sender<Agent>) {
    let scenario = Scenario::prepare(Kind::Consul, 1).await;
    let (agent, orders) = watch::channel(Agent::from(orders));
    let names = watch::Sender::new(Agent::from(Reply {
        is_filtered: true,
        body: json!({"orders": []}),
        ..listing(1, &[])
    }));
    let router = Router::new()
        .route("/v1/health/service/orders", get(respond).with_state(orders))
        .route(
            "/v1/catalog/services",
            get(async move |uri: Uri| respond(State(names.subscribe()), uri).await),
        );
    serve(&scenario, 0, 8500, router).await;
    (scenario, agent)
}

#[tokio::test(flavor = "multi_thread")]
async fn streamed_changes_and_a_token_for_some_services_cause_no_error() {
    let (scenario, agent) = start(listing(10, &[])).await;
    scenario
        .follow(json!({"token": "t", "routes": {"include": ["*"]}, "guard": {"hold": "0s"}}))
        .await;
    scenario.wait_for_report("1 routes: registry:orders").await;
    scenario
        .wait_for_report("the registry lists no instance")
        .await;
    // The last index is lower than the previous one, as after restoring a snapshot.
    for (index, port) in [(11, 1), (12, 2), (5, 3)] {
        agent.send_replace(listing(index, &[port]).into());
        wait_for_port(&scenario, port).await;
    }
    agent.send_replace(listing(6, &[]).into());
    scenario.wait_for([]).await;
    assert_eq!(error_count(&scenario).await, 0);
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_a_newer_consul_remove_no_endpoint() {
    let (scenario, agent) = start(listing(10, &[])).await;
    scenario.follow(json!({"guard": {"hold": "0s"}})).await;
    scenario
        .wait_for_report("set a `token` with service:read")
        .await;
    let revoked = Reply {
        status: 403,
        body: json!("ACL not found"),
        ..listing(1, &[])
    };
    let filtered = Reply {
        is_filtered: true,
        ..listing(30, &[])
    };
    let limited = Reply {
        status: 429,
        ..listing(30, &[])
    };
    let refusals = [
        (
            Agent {
                streamed: listing(1, &[]),
                direct: revoked.clone(),
            },
            "ACL not found",
        ),
        (
            Agent {
                streamed: listing(1, &[99]),
                direct: revoked,
            },
            "ACL not found",
        ),
        // The streaming view never has the filter header.
        (
            Agent {
                streamed: listing(30, &[]),
                direct: filtered,
            },
            "not allowed to read all instances",
        ),
        (limited.into(), "429 Too Many"),
    ];
    for (port, (refusal, report)) in (1..).zip(refusals) {
        agent.send_replace(listing(20, &[port]).into());
        wait_for_port(&scenario, port).await;
        let before = error_counts(&scenario).await;
        agent.send_replace(refusal);
        scenario.wait_for_report(report).await;
        eventually(&format!("refusal {port} is counted"), || async {
            let counts = error_counts(&scenario).await;
            let is_new = |(now, before): (&u64, &u64)| *now > 0 && now != before;
            counts.iter().zip(&before).any(is_new).then_some(())
        })
        .await;
        scenario.stays(1).await;
        wait_for_port(&scenario, port).await;
    }
    scenario.finish().await;
}
