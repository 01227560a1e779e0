//! Tests the export to a hosted collector: its variables, TLS, a wrong key, a reload and the pushed signals.

use std::io::Read as _;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message;
use raftgate_identity::tls::pki::Pki;
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpListener;

use crate::harness::{Cluster, eventually};

/// The path and the inflated body of each accepted request.
type Received = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

/// Starts a collector that requires TLS with a client certificate, gzip, and the header `x-key: right`.
async fn hosted_collector(pki: &Pki) -> (String, Received) {
    let files = pki.admin();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let certificate = |path| CertificateDer::from_pem_file(path).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate(pki.path("ca.pem"))).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let config =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap());
    let key = PrivateKeyDer::from_pem_file(files.key).unwrap();
    let config = config
        .with_single_cert(vec![certificate(files.cert)], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/otlp", listener.local_addr().unwrap());
    let received = Received::default();
    let shared = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(socket).await else {
                continue;
            };
            let shared = Arc::clone(&shared);
            let service =
                hyper::service::service_fn(move |request| accept(request, Arc::clone(&shared)));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    (url, received)
}

async fn accept(
    request: http::Request<Incoming>,
    received: Received,
) -> http::Result<http::Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    if head.headers["x-key"] != "right" {
        return http::Response::builder()
            .status(401)
            .body("unknown key".into());
    }
    let mut message = Vec::new();
    assert_eq!(head.headers["content-encoding"], "gzip");
    flate2::read::GzDecoder::new(&body[..])
        .read_to_end(&mut message)
        .unwrap();
    received
        .lock()
        .unwrap()
        .push((head.uri.path().to_owned(), message));
    Ok(http::Response::default())
}

fn exports<M: Message + Default>(received: &Received, signal: &str) -> Vec<M> {
    let all = received.lock().unwrap();
    let own = all
        .iter()
        .filter(|(path, _)| *path == format!("/otlp/v1/{signal}"));
    own.map(|(_, body)| M::decode(&body[..]).unwrap()).collect()
}

async fn first<M: Message + Default>(received: &Received, signal: &str) -> M {
    eventually(signal, || async {
        exports(received, signal).into_iter().next()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_key_is_a_problem_until_a_reload_fixes_it() {
    let pki = Pki::new();
    let (url, received) = hosted_collector(&pki).await;
    let (cert, key) = pki.client(Some("edge")).identity.unwrap();
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("telemetry", "");
    cluster.nodes[0].environment = vec![
        ("OTEL_EXPORTER_OTLP_ENDPOINT", url.into()),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", pki.path("ca.pem")),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=wrong".into()),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip".into()),
        ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", cert),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", key),
        ("OTEL_SPAN_LINK_COUNT_LIMIT", "1".into()),
        ("OTEL_COLLECTOR_SERVICE_HOST", "127.0.0.9".into()),
    ];
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let node = &cluster.nodes[0];
    assert!(
        node.log().contains("OTEL_SPAN_LINK_COUNT_LIMIT is ignored")
            && !node.log().contains("OTEL_COLLECTOR")
    );
    let status_shows = async |text: &str, code| {
        let check = || async {
            cluster.client.get(node.proxy("/a")).send().await.unwrap();
            let (exit, status) = cluster.command(0, "status --check").await;
            (status.contains(text) && exit == Some(code)).then_some(())
        };
        eventually(text, check).await;
    };
    status_shows("401 Unauthorized (unknown key)", 1).await;

    let start = std::fs::read_to_string(node.config_file()).unwrap();
    let reload = |section: &str| {
        std::fs::write(node.config_file(), format!("{start}\n[tracing]\n{section}")).unwrap();
        node.signal(Signal::HUP);
    };
    reload("ca = 'missing.pem'");
    status_shows("`tracing.ca`", 1).await;
    status_shows("unknown key", 1).await;
    reload("headers = { x-key = 'right' }\nsignals = ['traces', 'metrics', 'logs']");
    status_shows("", 0).await;
    cluster.client.get(node.proxy("/a")).send().await.unwrap();

    let logs: ExportLogsServiceRequest = first(&received, "logs").await;
    let record = &logs.resource_logs[0].scope_logs[0].log_records[0];
    // The spans that have waited since before the reload come first, and have no record.
    let find_span = || async {
        exports::<ExportTraceServiceRequest>(&received, "traces")
            .into_iter()
            .flat_map(|mut export| export.resource_spans.remove(0).scope_spans.remove(0).spans)
            .find(|span| (&span.trace_id, &span.span_id) == (&record.trace_id, &record.span_id))
    };
    eventually("the record's span", find_span).await;
    assert!(
        record
            .attributes
            .iter()
            .any(|field| field.key == "requestId")
    );
    let metrics: ExportMetricsServiceRequest = first(&received, "metrics").await;
    let metrics = &metrics.resource_metrics[0].scope_metrics[0].metrics;
    for name in ["raftgate_requests_total", "raftgate_member_reachable"] {
        assert!(metrics.iter().any(|metric| metric.name == name), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_without_a_collector_is_reported_and_the_log_can_be_combined() {
    let cluster =
        Cluster::start_single("[access_log]\npath = '$DIR/access.log'\nformat = 'combined'").await;
    let policy = serde_json::json!({"listeners": ["*"], "telemetry": {"traceShare": "100%"}});
    let revision = cluster.put(0, "/v1/policies/traced", &policy).await;
    cluster.wait_agreement(&[0], revision).await;
    let (exit, status) = cluster.command(0, "status --check").await;
    assert!(
        exit == Some(0) && status.contains("no collector gets traces"),
        "{status}"
    );

    let node = &cluster.nodes[0];
    let request = cluster
        .client
        .get(node.proxy("/a?b"))
        .header("user-agent", "x\" 200");
    request.send().await.unwrap();
    let read = || async {
        std::fs::read_to_string(cluster.path().join("access.log"))
            .ok()
            .filter(|text| text.ends_with('\n'))
    };
    let line = eventually("the line", read).await;
    assert!(
        line.contains("] \"GET /a HTTP/1.1\" 404 ") && line.ends_with("\"-\" \"x\\x22 200\"\n"),
        "{line}"
    );
}
