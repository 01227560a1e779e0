//! A mock of the Java implementation of Nacos 2, with connection setup, probes, resets, logins and
//! refusals.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use raftgate_base::pb::nacos::Payload;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::super::errors::error_count;
use super::super::scenario::Scenario;
use super::super::server::Kind;
use super::{serve, wait_for_port};
use crate::harness::eventually;

#[derive(Default)]
struct Nacos {
    /// The port of the only instance.
    port: u16,
    /// The stream to the client, once its connection is registered.
    pushes: Option<mpsc::UnboundedSender<Result<Bytes, Infallible>>>,
    /// The messages that the client has sent on its stream.
    replies: String,
    /// The number embedded in the only valid token. Changing it invalidates the old token.
    key: u32,
    /// The error codes to return, by service name. The empty name means the list of services.
    refusals: BTreeMap<&'static str, u16>,
    is_unhealthy: bool,
    is_protected: bool,
}

impl Nacos {
    fn service(&self) -> Value {
        let hosts = json!([{"ip": "127.0.0.1", "port": self.port, "weight": 1.0,
            "healthy": self.is_protected || !self.is_unhealthy, "enabled": true}]);
        json!({"name": "orders", "groupName": "DEFAULT_GROUP", "allIPs": false, "hosts": hosts,
            "reachProtectionThreshold": self.is_protected})
    }

    fn token(&self) -> String {
        format!("token-{}", self.key)
    }
}

/// Repeats a push until the client sends another `reply`. A single push could be lost, because the
/// client may reconnect at any time.
async fn push(nacos: &Mutex<Nacos>, name: &str, reply: &str) {
    let before = nacos.lock().unwrap().replies.matches(reply).count();
    eventually(&format!("the client reacts to {name}"), || async {
        let nacos = nacos.lock().unwrap();
        if nacos.replies.matches(reply).count() > before {
            return Some(());
        }
        let request = json!({"requestId": format!("id-of-{name}"), "serviceInfo": nacos.service()});
        let _ = nacos.pushes.as_ref()?.send(Ok(frame(name, &request)));
        None
    })
    .await;
}

fn frame(name: &str, content: &Value) -> Bytes {
    let message = Payload::new(name, content, None).encode_to_vec();
    [
        &[0][..],
        &u32::try_from(message.len()).unwrap().to_be_bytes(),
        &message,
    ]
    .concat()
    .into()
}

async fn unary(State(nacos): State<Arc<Mutex<Nacos>>>, request: Bytes) -> Body {
    let mut nacos = nacos.lock().unwrap();
    let payload = Payload::decode(&request[5..]).unwrap();
    let refusal = nacos
        .refusals
        .get(
            payload.json().unwrap()["serviceName"]
                .as_str()
                .unwrap_or_default(),
        )
        .copied();
    let response = match payload.name() {
        "ServerCheckRequest" => {
            nacos.pushes = None;
            json!({"resultCode": 200, "connectionId": "1"})
        }
        _ if nacos.pushes.is_none() => json!({"resultCode": 500, "errorCode": 301}),
        _ if !String::from_utf8_lossy(&request).contains(&nacos.token()) => {
            json!({"resultCode": 500, "errorCode": 403})
        }
        _ if refusal.is_some() => {
            json!({"resultCode": 500, "errorCode": refusal, "message": "not this one"})
        }
        "ServiceListRequest" => json!({"resultCode": 200, "count": 1, "serviceNames": ["orders"]}),
        _ => json!({"resultCode": 200, "serviceInfo": nacos.service()}),
    };
    let trailers = [(
        http::HeaderName::from_static("grpc-status"),
        http::HeaderValue::from(0),
    )]
    .into_iter()
    .collect();
    let content = Full::new(frame(
        &payload.name().replace("Request", "Response"),
        &response,
    ));
    Body::new(content.with_trailers(async { Some(Ok(trailers)) }))
}

async fn stream(State(nacos): State<Arc<Mutex<Nacos>>>, mut replies: Body) -> Body {
    // The server registers a connection a moment after the client has set it up.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let (pushes, sent) = mpsc::unbounded_channel();
    nacos.lock().unwrap().pushes = Some(pushes);
    tokio::spawn(async move {
        while let Some(Ok(reply)) = replies.frame().await {
            nacos.lock().unwrap().replies +=
                &String::from_utf8_lossy(&reply.into_data().unwrap_or_default());
        }
    });
    Body::from_stream(UnboundedReceiverStream::new(sent))
}

/// Starts a server with one instance at port 1. It serves only the login path of Nacos 2.
async fn start(scenario: &Scenario, member: usize) -> Arc<Mutex<Nacos>> {
    let nacos = Arc::new(Mutex::new(Nacos {
        port: 1,
        ..Nacos::default()
    }));
    let log_in = post(
        async |State(nacos): State<Arc<Mutex<Nacos>>>, form: String| {
            if form != "username=a&password=%40%26%2B%25%24" {
                return Err(StatusCode::FORBIDDEN);
            }
            Ok(Json(
                json!({"accessToken": nacos.lock().unwrap().token(), "tokenTtl": 18_000}),
            ))
        },
    );
    serve(
        scenario,
        member,
        8848,
        Router::new()
            .route("/nacos/v1/auth/login", log_in)
            .with_state(Arc::clone(&nacos)),
    )
    .await;
    let grpc = Router::new()
        .route("/Request/request", post(unary))
        .route("/BiRequestStream/requestBiStream", post(stream));
    serve(scenario, member, 9848, grpc.with_state(Arc::clone(&nacos))).await;
    nacos
}

/// A password in which every character must be escaped in form data.
const PASSWORD: &str = "@&+%$";

async fn add_service(scenario: &Scenario, name: &str) {
    scenario
        .cluster
        .put(
            0,
            &format!("/v1/services/{name}"),
            &json!({"discovery": {"source": "registry"}}),
        )
        .await;
}

async fn wait_for_count(scenario: &Scenario, field: &str, count: u64) {
    eventually(&format!("{field} is {count}"), || async {
        let status = scenario.cluster.get(0, "/v1/registries").await?;
        (status["registries"][0][field] == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_refusal_affects_only_its_service() {
    let scenario = Scenario::prepare(Kind::Nacos, 1).await;
    let nacos = start(&scenario, 0).await;
    nacos.lock().unwrap().refusals = [("", 403), ("a", 403), ("b", 400), ("c", 500)].into();
    for name in ["a", "b", "c"] {
        add_service(&scenario, name).await;
    }
    scenario
        .follow(json!({"username": "a", "password": PASSWORD, "routes": {"include": ["*"]}}))
        .await;
    wait_for_port(&scenario, 1).await;
    scenario
        .wait_for_report("b: Nacos refuses the request: not this one")
        .await;
    wait_for_count(&scenario, "failedServices", 4).await;
    nacos.lock().unwrap().refusals.clear();
    wait_for_count(&scenario, "failedServices", 0).await;
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_succeeds_while_other_addresses_fail() {
    for members in [2, 3] {
        // The first address refuses connections.
        let scenario = Scenario::prepare(Kind::Nacos, members).await;
        if members == 3 {
            start(&scenario, 1)
                .await
                .lock()
                .unwrap()
                .refusals
                .insert("orders", 500);
        }
        start(&scenario, members - 1).await;
        scenario
            .follow(json!({"username": "a", "password": PASSWORD}))
            .await;
        wait_for_port(&scenario, 1).await;
        scenario.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_token_is_replaced_silently() {
    let scenario = Scenario::prepare(Kind::Nacos, 1).await;
    let nacos = start(&scenario, 0).await;
    scenario
        .follow(json!({"username": "a", "password": PASSWORD}))
        .await;
    wait_for_port(&scenario, 1).await;
    nacos.lock().unwrap().key += 1;
    add_service(&scenario, "second").await;
    wait_for_count(&scenario, "ready", 2).await;
    assert_eq!(error_count(&scenario).await, 0);
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_instances_are_used_while_the_protect_threshold_applies() {
    let scenario = Scenario::prepare(Kind::Nacos, 1).await;
    let nacos = start(&scenario, 0).await;
    nacos.lock().unwrap().is_unhealthy = true;
    scenario
        .follow(json!({"username": "a", "password": PASSWORD}))
        .await;
    wait_for_count(&scenario, "instances", 1).await;
    wait_for_count(&scenario, "ready", 0).await;
    nacos.lock().unwrap().is_protected = true;
    push(
        &nacos,
        "NotifySubscriberRequest",
        "id-of-NotifySubscriberRequest",
    )
    .await;
    wait_for_count(&scenario, "ready", 1).await;
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nacos_that_registers_late_probes_and_resets_connections_is_followed() {
    let scenario = Scenario::prepare(Kind::Nacos, 1).await;
    let nacos = start(&scenario, 0).await;
    scenario
        .follow(
            json!({"username": "a", "password": PASSWORD, "routes": {"include": ["*"]}, "guard": {"hold": "0s"}}),
        )
        .await;
    wait_for_port(&scenario, 1).await;
    scenario.wait_for_report("1 routes: registry:orders").await;

    push(
        &nacos,
        "ClientDetectionRequest",
        "id-of-ClientDetectionRequest",
    )
    .await;
    let changes = [
        (
            2,
            "NotifySubscriberRequest",
            "id-of-NotifySubscriberRequest",
        ),
        (3, "ConnectResetRequest", "ConnectionSetupRequest"),
    ];
    for (port, name, reply) in changes {
        nacos.lock().unwrap().port = port;
        push(&nacos, name, reply).await;
        wait_for_port(&scenario, port).await;
    }
    scenario.finish().await;
}
