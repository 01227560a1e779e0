//! Tests the requests that `apply` sends, using a small in-process server.

use std::io::{self, Cursor, Read};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::*;
use crate::arguments::{Connection, GatewayArgument};
use crate::input::documents::{ItemReceiver as _, read_file};

const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a server that responds to `GET` with `{}` and passes writes to `write`. If `write`
/// returns `None`, the connection is closed.
async fn serve<A>(write: impl Fn(String, Incoming) -> A + Clone + Send + 'static) -> String
where
    A: Future<Output = Option<(StatusCode, Value)>> + Send + 'static,
{
    serve_all(move |target, body| {
        let written = (!target.starts_with("GET ")).then(|| write(target, body));
        async move {
            match written {
                Some(written) => written.await,
                None => Some((StatusCode::OK, json!({}))),
            }
        }
    })
    .await
}

/// Starts a server that passes each request's method, target and body to `handler`. If `handler`
/// returns `None`, the connection is closed.
pub(crate) async fn serve_all<A>(
    handler: impl Fn(String, Incoming) -> A + Clone + Send + 'static,
) -> String
where
    A: Future<Output = Option<(StatusCode, Value)>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            let handler = handler.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let target = format!("{} {}", request.method(), request.uri());
                let handler = handler.clone();
                async move {
                    let response = if target.contains("impact=") {
                        // The prediction fails, so that the handler receives only the other calls.
                        whole(request.into_body()).await;
                        Some((StatusCode::BAD_REQUEST, json!({"detail": "no prediction"})))
                    } else {
                        handler(target, request.into_body()).await
                    };
                    let (status, body) = response.ok_or_else(|| io::Error::other("no answer"))?;
                    let body = Full::new(Bytes::from(body.to_string()));
                    Ok::<_, io::Error>(Response::builder().status(status).body(body).unwrap())
                }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        }
    });
    address
}

pub(crate) async fn whole(body: Incoming) -> Option<Bytes> {
    body.collect()
        .await
        .ok()
        .map(http_body_util::Collected::to_bytes)
}

pub(crate) fn client(servers: &[&str]) -> Client {
    let server = servers.iter().map(|server| (*server).to_owned()).collect();
    let token = None;
    let ca = None;
    let cert = None;
    let key = None;
    Client::new(&Connection {
        node: Default::default(),
        verification: Default::default(),
        waits: Default::default(),
        server,
        token,
        ca,
        cert,
        key,
        timeout: Duration::from_secs(5),
        message: None,
    })
    .unwrap()
}

fn arguments() -> ApplyArguments {
    ApplyArguments {
        selection: Default::default(),
        impact: Default::default(),
        trial: Default::default(),
        yes: true,
        files: Vec::new(),
        gateways: Vec::new(),
        dry_run: false,
        prune: false,
        wait: false,
        strict: false,
        verbose: false,
    }
}

/// A reader that generates its text on demand.
struct GeneratedText<I> {
    parts: I,
    part: Cursor<String>,
    bytes_read: Arc<AtomicUsize>,
}

impl<I: Iterator<Item = String>> Read for GeneratedText<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.part.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                self.bytes_read.fetch_add(count, Ordering::Relaxed);
                return Ok(count);
            }
            let Some(part) = self.parts.next() else {
                return Ok(0);
            };
            self.part = Cursor::new(part);
        }
    }
}

/// Returns a file containing `count` services followed by `end`, and a counter of the bytes read
/// from the file.
fn file(count: usize, pad: usize, end: &'static str) -> (Reading, Arc<AtomicUsize>) {
    let item = move |n| {
        let separator = if n == 0 { r#"{"items":["# } else { "," };
        format!(
            r#"{separator}{{"kind":"Service","name":"s{n}","spec":{{"endpoints":[],"pad":"{}"}}}}"#,
            "x".repeat(pad)
        )
    };
    let bytes_read = Arc::new(AtomicUsize::new(0));
    let parts = (0..count).map(item).chain([end.to_owned()]);
    let text = GeneratedText {
        parts,
        part: Cursor::new(String::new()),
        bytes_read: Arc::clone(&bytes_read),
    };
    (
        Reading::by(move |batches| read_file("pipe", text, batches)),
        bytes_read,
    )
}

/// Waits until reading stops, and returns the number of bytes read.
async fn wait_until_idle(bytes_read: &AtomicUsize) -> usize {
    let deadline = raftgate_testing::wait::Deadline::after(DEADLINE);
    let mut before = 0;
    let mut polls = 0;
    while polls < 50 {
        assert!(!deadline.has_passed(), "reading never stopped");
        sleep(Duration::from_millis(10)).await;
        let now = bytes_read.load(Ordering::Relaxed);
        polls = if now == before && now > 0 {
            polls + 1
        } else {
            0
        };
        before = now;
    }
    before
}

#[tokio::test]
async fn small_input_is_sent_as_one_transaction() {
    let (seen, mut calls) = mpsc::unbounded_channel();
    let address = serve(move |target, body| {
        let seen = seen.clone();
        async move {
            let body: Value = serde_json::from_slice(&whole(body).await?).unwrap();
            seen.send((target, body)).unwrap();
            Some((StatusCode::OK, json!({"revision": 7})))
        }
    })
    .await;
    let spec = json!({"endpoints": [], "pad": ""});
    let prune = ApplyArguments {
        prune: true,
        dry_run: true,
        ..arguments()
    };
    for (arguments, target, body) in [
        (
            arguments(),
            "POST /v1/transactions",
            json!({"operations": [{"op": "put", "kind": "Service", "name": "s0", "spec": spec},
                {"op": "put", "kind": "Service", "name": "s1", "spec": spec}]}),
        ),
        (
            prune,
            &*format!("PUT /v1/config?prune=true&dryRun=true&kind={}", all_kinds()),
            json!({"items": [{"kind": "Service", "name": "s0", "spec": spec},
                {"kind": "Service", "name": "s1", "spec": spec}]}),
        ),
    ] {
        let response = send(&client(&[&address]), &arguments, file(2, 0, "]}").0)
            .await
            .unwrap();
        assert_eq!(response.revision.0, 7);
        assert_eq!(calls.recv().await.unwrap(), (target.to_owned(), body));
    }
    let (limit, _) = file(TRANSACTION_OPERATIONS_MAX, 0, "]}");
    send(&client(&[&address]), &arguments(), limit)
        .await
        .unwrap();
    let (target, body) = calls.recv().await.unwrap();
    assert_eq!(
        (
            target.as_str(),
            body["operations"].as_array().unwrap().len()
        ),
        ("POST /v1/transactions", 10_000)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn large_input_is_read_no_faster_than_the_server_accepts_it() {
    const COUNT: usize = 60_000;
    // Allows for one transaction, the batches in flight, and this machine's socket buffers.
    const AHEAD_BYTES_MAX: usize = 18 * 1024 * 1024;
    let (seen, mut calls) = mpsc::unbounded_channel();
    let (open, gate) = watch::channel(false);
    let address = serve(move |target, body| {
        let seen = seen.clone();
        let mut gate = gate.clone();
        async move {
            gate.wait_for(|is_open| *is_open).await.unwrap();
            let body: Value = serde_json::from_slice(&whole(body).await?).unwrap();
            seen.send((target, body)).unwrap();
            Some((
                StatusCode::OK,
                json!({"revision": 8, "results": [], "operations": {"put": COUNT, "delete": 0}}),
            ))
        }
    })
    .await;
    let (reading, bytes_read) = file(COUNT, 600, "]}");
    let arguments = ApplyArguments {
        prune: true,
        ..arguments()
    };
    let applied = tokio::spawn(async move {
        send(&client(&["127.0.0.1:1", &address]), &arguments, reading).await
    });
    let ahead = wait_until_idle(&bytes_read).await;
    assert!(ahead < AHEAD_BYTES_MAX, "{ahead} bytes were read");
    open.send(true).unwrap();
    assert_eq!(
        timeout(DEADLINE, applied)
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .operations
            .unwrap()
            .put,
        COUNT as u64
    );
    let (target, body) = calls.recv().await.unwrap();
    assert_eq!(
        target,
        format!("PUT /v1/config?prune=true&kind={}", all_kinds())
    );
    let items = body["items"].as_array().unwrap();
    assert!(
        items
            .iter()
            .enumerate()
            .all(|(n, item)| item["name"] == format!("s{n}"))
            && items.len() == COUNT
    );
    assert!(bytes_read.load(Ordering::Relaxed) > 2 * AHEAD_BYTES_MAX);
}

#[tokio::test]
async fn a_bad_document_aborts_the_upload() {
    let (seen, mut calls) = mpsc::unbounded_channel();
    let address = serve(move |_, body| {
        let seen = seen.clone();
        async move {
            seen.send(whole(body).await).unwrap();
            None
        }
    })
    .await;
    let ends = [
        (
            r#",{"kind":"Route"}]}"#,
            "pipe: document 1, /items/12000: `name` is missing\n  the upload was aborted, and \
             nothing was applied",
        ),
        (
            r#"],"kind":"x"}"#,
            "pipe: document 1: unknown field `kind` next to `items`\n  the upload was aborted",
        ),
        ("", "pipe: document 1: EOF while parsing a list"),
    ];
    for (end, expected) in ends {
        let error = send(&client(&[&address]), &arguments(), file(12_000, 0, end).0)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(expected), "{error}");
        assert_eq!(
            timeout(DEADLINE, calls.recv()).await.unwrap(),
            Some(None),
            "the body looks whole"
        );
    }
}

#[tokio::test]
#[ignore = "long: .ci/run runs it"]
async fn a_reader_panic_is_not_treated_as_end_of_input() {
    let address =
        serve(|_, body| async move { whole(body).await.map(|_| (StatusCode::OK, json!({}))) })
            .await;
    let parts = (0..60_000).map(|n| {
        assert!(n < 40_000, "this reader dies");
        format!("--- {{kind: Service, name: s{n}, spec: {{}}}}\n")
    });
    let bytes_read = Arc::new(AtomicUsize::new(0));
    let text = GeneratedText {
        parts,
        part: Cursor::new(String::new()),
        bytes_read,
    };
    let reading = Reading::by(move |batches| read_file("pipe", text, batches));
    let error = send(&client(&[&address]), &arguments(), reading)
        .await
        .unwrap_err()
        .to_string();
    assert_eq!(
        error,
        "the files were not read completely\n  the upload was aborted, and nothing was applied"
    );
}

#[tokio::test]
async fn a_rejection_ends_the_upload_and_names_the_file_location() {
    let address = serve(|_, mut body| async move {
        body.frame().await?.ok()?;
        tokio::spawn(whole(body));
        let errors = json!([{"path": "/items/11000/spec/pad", "message": "unknown field"}]);
        let problem = json!({"title": "The content is invalid", "detail": "d", "outcome": "notApplied",
            "errors": errors});
        Some((StatusCode::UNPROCESSABLE_ENTITY, problem))
    })
    .await;
    let (reading, bytes_read) = file(usize::MAX, 600, "");
    let error = timeout(DEADLINE, send(&client(&[&address]), &arguments(), reading))
        .await
        .unwrap()
        .unwrap_err()
        .to_string();
    let expected = "The content is invalid (422)\n  pipe: document 1, /items/11000: /spec/pad: \
                    unknown field\n  nothing was applied";
    // The reader may not have reached that item yet.
    assert!(
        error == expected
            || error == expected.replace("pipe: document 1, /items/11000: ", "/items/11000"),
        "{error}"
    );
    wait_until_idle(&bytes_read).await;
}

#[tokio::test]
async fn an_upload_without_a_response_may_have_been_applied() {
    let address = serve(|_, body| async move {
        whole(body).await?;
        None
    })
    .await;
    let error = send(&client(&[&address]), &arguments(), file(12_000, 0, "]}").0)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("it may have been applied anyway; it is safe to run the same command again"),
        "{error}"
    );
    let address = serve(|_, body| async move {
        whole(body).await?;
        Some((
            StatusCode::GATEWAY_TIMEOUT,
            json!({"title": "Timed out", "detail": "d", "outcome": "unknown"}),
        ))
    })
    .await;
    let error = send(&client(&[&address]), &arguments(), file(12_000, 0, "]}").0)
        .await
        .unwrap_err()
        .to_string();
    let expected = "Timed out (504): d; it is safe to run the same command again, because \
                    unchanged resources are skipped\n  it may have";
    assert!(error.starts_with(expected), "{error}");
}

#[tokio::test]
async fn unreachable_servers_are_reported_before_anything_is_sent() {
    let error = send(
        &client(&["127.0.0.1:1"]),
        &arguments(),
        file(12_000, 0, "]}").0,
    )
    .await
    .unwrap_err()
    .to_string();
    assert!(error.starts_with("no server responded:"), "{error}");
}

/// Returns a file containing `count` services followed by two Kubernetes routes that match the same
/// requests.
fn conflicting_routes(count: usize, older: &str, younger: &str) -> Reading {
    let service = |n| format!("kind: Service\nname: s{n}\nspec: {{}}\n---\n");
    let route = |name: &str, year: u16| {
        format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: {name}, \
             namespace: shop, creationTimestamp: '{year}-05-01T00:00:00Z'}}\nspec: {{hostnames: \
             [a.com], parentRefs: [{{name: edge}}], rules: [{{backendRefs: [{{name: \
             {name}}}]}}]}}\n---\n"
        )
    };
    let text = (0..count)
        .map(service)
        .chain([route(younger, 2026), route(older, 2023)])
        .collect::<String>();
    Reading::by(move |batches| read_file("dump.yaml", text.as_bytes(), batches))
}

#[tokio::test]
async fn the_route_that_is_older_in_kubernetes_must_get_the_requests() {
    // Within one revision, the route that sorts first by name wins, but a stored route takes
    // precedence over new ones.
    for (stored, older, younger, is_refused) in [
        ("", "z-old", "a-new", true),
        ("", "a-old", "z-new", false),
        ("shop_z-old", "z-old", "a-new", false),
        ("shop_a-new", "z-old", "a-new", false),
    ] {
        for count in [1, 12_000] {
            let address = serve_all(move |target, body| async move {
                match target.strip_prefix("GET /v1/routes/") {
                    Some(name) if name.replace("%5F", "_").replace("%2D", "-") != stored => {
                        Some((StatusCode::NOT_FOUND, json!({"title": "Not found"})))
                    }
                    _ => whole(body)
                        .await
                        .map(|_| (StatusCode::OK, json!({"revision": 7}))),
                }
            })
            .await;
            let sent = send(
                &client(&[&address]),
                &arguments(),
                conflicting_routes(count, older, younger),
            )
            .await;
            let error = sent
                .map(|_| ())
                .map_err(|error| error.to_string())
                .err()
                .unwrap_or_default();
            if !is_refused {
                assert_eq!(error, "", "{stored} {older} {younger}");
                continue;
            }
            for part in [
                "HTTPRoute shop/z-old (created 2023-05-01T00:00:00Z) and HTTPRoute shop/a-new \
                 (created 2026-05-01T00:00:00Z) match the same",
                "`kubectl get httproute z-old -n shop -o yaml | raftgate apply -f -`",
                "nothing was applied",
            ] {
                assert!(error.contains(part), "{part}\n  not in {error}");
            }
        }
    }
}

#[tokio::test]
async fn a_gateway_on_several_listeners_is_a_warning() {
    for (listeners, expects_warning) in [
        (json!(["public", "private"]), true),
        (json!(["public"]), false),
        (json!(null), false),
    ] {
        let table = json!({"revision": 1, "listeners": listeners});
        let server = serve_all(move |target, _| {
            assert_eq!(target, "GET /v1/table");
            let table = table.clone();
            async move { Some((StatusCode::OK, table)) }
        })
        .await;
        let warning =
            super::check::serves_everywhere(&client(&[&server]), "default/internal").await;
        assert_eq!(warning.is_some(), expects_warning, "{warning:?}");
        assert!(warning.is_none_or(|text| {
            text.contains(
                "(public, private); restrict them with --gateway default/internal=LISTENER",
            )
        }));
    }
}

#[tokio::test]
async fn an_unreferenced_gateway_prevents_pruning() {
    let address = serve(|_, body| async move {
        whole(body)
            .await
            .map(|_| (StatusCode::OK, json!({"revision": 7})))
    })
    .await;
    let reading = || {
        let text = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: \
                    a}\nspec: {parentRefs: [{name: edge}]}";
        Reading::by(move |batches| {
            let gateway = |name: &str| GatewayArgument {
                namespace: None,
                name: name.to_owned(),
                listeners: Vec::new(),
            };
            batches
                .with_files(|files| files.select_gateways(vec![gateway("edge"), gateway("egde")]));
            read_file("f.yaml", text.as_bytes(), batches)
        })
    };
    assert!(
        send(&client(&[&address]), &arguments(), reading())
            .await
            .is_ok()
    );
    let prune = ApplyArguments {
        prune: true,
        ..arguments()
    };
    let error = send(&client(&[&address]), &prune, reading())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("no route refers to egde; --prune would delete")
            && error.contains("nothing was applied"),
        "{error}"
    );
}

/// Sends the resources, and returns only the response.
async fn send(
    client: &Client,
    arguments: &ApplyArguments,
    reading: Reading,
) -> anyhow::Result<WriteResult> {
    Ok(super::send(client, arguments, reading).await?.0)
}

fn all_kinds() -> String {
    Kind::ALL.map(|kind| kind.to_string()).join(",")
}
