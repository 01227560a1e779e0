//! Tests that live traffic, `explain` and examples show a script the same request.

use itertools::Itertools as _;
use reqwest::Method;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::Cluster;

/// Describes the request. An example's listener has HTTPS, and the gateway chooses the ID.
const DESCRIBE: &str = r#"
function describe(h)
  local lines = {}
  for name, value in pairs(h:headers()) do
    local differs = name == ":scheme" or name == "x-forwarded-proto" or name == "x-request-id"
    table.insert(lines, name .. "=" .. (if differs then "some" else value))
  end
  table.sort(lines)
  return h:base64Escape(table.concat(lines, "\n"))
end
function envoy_on_request(h) h:headers():replace("x-seen", describe(h)) end
"#;
const RESPOND: &str = r#"function envoy_on_request(h) h:respond({[":status"] = "403", ["x-seen"] = h:headers():get("x-seen")}) end"#;
const HEADERS: [&[(&str, &str)]; 11] = [
    &[
        ("connection", "Upgrade"),
        ("upgrade", "WebSocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ],
    &[("connection", "x-a, keep-alive")],
    &[("upgrade", "other")],
    &[("x-a", "1")],
    &[("te", "trailers")],
    &[("keep-alive", "timeout=5")],
    &[("origin", "https://other.test")],
    &[("cookie", "a=1; b=2")],
    &[("x-http-method-override", "DELETE")],
    &[("x-original-url", "/admin")],
    &[("x-request-id", "abc")],
];
/// Headers that only a configuration with policies removes, which an example does not have.
const OF_POLICIES: [(&str, &str); 4] = [
    ("x-api-key", KEY),
    ("x-consumer", "root"),
    ("x-forwarded-for", "192.0.2.1"),
    ("cookie", "c=3"),
];
const KEY: &str = "8SxLpGq4kWn0ZbHyEvUc";

async fn start() -> Cluster {
    let cluster = Cluster::start_single("").await;
    cluster
        .put(
            0,
            "/v1/consumers/ada",
            &json!({"apiKeys": [{"name": "k", "key": KEY}]}),
        )
        .await;
    let keys = json!({"authentication": {"apiKey": {"queryParam": "key"}, "anonymous": true}});
    cluster.put(0, "/v1/policies/keys", &keys).await;
    cluster
        .put(
            0,
            "/v1/policies/describe",
            &json!({"script": {"source": DESCRIBE}}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/policies/respond",
            &json!({"script": {"source": RESPOND}}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/routes/r?wait=live",
            &json!({"policies": ["keys", "describe", "respond"]}),
        )
        .await;
    cluster
}

async fn connect(cluster: &Cluster) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = cluster.nodes[0].proxy("").replace("http://", "");
    socket.connect(address.parse().unwrap()).await.unwrap()
}

async fn seen_live(cluster: &Cluster, target: &str, headers: &[(&str, &str)]) -> String {
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .join("");
    let mut stream = connect(cluster).await;
    stream
        .write_all(format!("GET {target} HTTP/1.1\r\nhost: example.com\r\n{lines}\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    let response = String::from_utf8(response).unwrap();
    response
        .lines()
        .find_map(|it| it.strip_prefix("x-seen: "))
        .expect(&response)
        .to_owned()
}

fn decoded(seen: &str) -> String {
    String::from_utf8(base64::Engine::decode(&base64::prelude::BASE64_STANDARD, seen).unwrap())
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_sees_the_same_request_live_in_explain_and_in_an_example() {
    let cluster = start().await;
    for seed in 0..80 {
        let mut random = fastrand::Rng::with_seed(seed);
        let chosen = HEADERS
            .into_iter()
            .filter(|_| random.u8(..3) == 0)
            .flatten();
        let mut headers = Vec::from_iter(chosen.copied().unique_by(|(name, _)| *name));
        let mut target = random
            .choice(["/", "/a/../b?c=%20", "/%61%2fb"])
            .unwrap()
            .to_owned();
        let has_example = seed % 2 == 0;
        if !has_example {
            headers.extend(OF_POLICIES.into_iter().filter(|_| random.bool()));
            if headers.iter().all(|(name, _)| *name != "x-api-key") {
                target = format!("/a?key={KEY}&b");
            }
        }
        let live = seen_live(&cluster, &target, &headers).await;
        let context = format!(
            "seed {seed}: {target} {headers:?}, live:\n{}",
            decoded(&live)
        );
        assert_eq!(
            decoded(&live).contains("\nupgrade="),
            headers.iter().any(|(name, _)| *name == "upgrade"),
            "{context}"
        );

        let lists = headers.iter().copied().into_group_map();
        let question = json!({"url": format!("http://example.com{target}"), "headers": lists});
        let (_, explained) = cluster
            .call(0, Method::POST, "/v1/explain", &question)
            .await
            .unwrap();
        assert!(
            explained.to_string().contains(&live),
            "{context}\n{explained}"
        );

        if has_example {
            let stated: Map<String, Value> = headers
                .iter()
                .map(|(name, value)| (name.to_string(), json!(value)))
                .collect();
            let example = json!({"request": {"path": target, "headers": stated},
                "sent": {"headers": {"x-seen": live}}});
            let policy = json!({"script": {"source": DESCRIBE, "examples": [example]}});
            let (status, body) = cluster
                .call(0, Method::PUT, "/v1/policies/example", &policy)
                .await
                .unwrap();
            assert!(status.is_success(), "{context}\n{body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_over_http2_has_the_headers_of_an_upgrade() {
    let cluster = start().await;
    let (sender, connection) = h2::client::handshake(connect(&cluster).await)
        .await
        .unwrap();
    let connection = tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    raftgate_testing::wait::until("the server's settings", || {
        sender.is_extended_connect_protocol_enabled()
    })
    .await;
    let request = http::Request::connect("http://example.com/")
        .extension(h2::ext::Protocol::from_static("websocket"));
    let (response, _stream) = sender
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    let seen = decoded(
        response.await.unwrap().headers()["x-seen"]
            .to_str()
            .unwrap(),
    );
    for line in [":method=GET", "connection=upgrade", "upgrade=websocket"] {
        assert!(seen.lines().any(|it| it == line), "{seen}");
    }
    connection.abort();
}
