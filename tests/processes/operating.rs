//! Tests logs, spans and shutdown from an operator's point of view.

use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::harness::{Cluster, WAIT_TIMEOUT};

const ACCESS_LOG: &str = "[access_log]\npath = \"$DIR/access.log\"\n";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn the_access_log_is_reopened_and_names_the_client() {
    let cluster = Cluster::start_single(&format!(
        "trusted_proxies = [\"::ffff:127.0.0.0/104\"]\n{ACCESS_LOG}"
    ))
    .await;
    for signal in ["HUP", "USR1"] {
        let script = format!(
            "mv access.log old.log; kill -{signal} {}; soon test -e access.log
             curl -s $PROXY/{signal} -H 'X-Forwarded-For: 192.0.2.9' -H 'X-Forwarded-For: 192.0.2.1, 127.9.9.9'
             soon grep {signal} access.log; cat access.log; ! grep {signal} old.log",
            cluster.nodes[0].pid()
        );
        cluster
            .expect(&script, 0, &[r#""client":"192.0.2.1","peer":"127.0.0.1""#])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip and unshare"]
async fn a_full_disk_keeps_whole_lines_and_counts_the_dropped_ones() {
    let script = r#"
        mkdir small; mount -t tmpfs -o size=8k none small; raftgate init
        RAFTGATE_ACCESS_LOG__PATH=small/log raftgate serve --config node1.toml &
        soon curl -f 127.0.0.1:9081/readyz
        curl -s '127.0.0.1:8081/[1-100]' >/dev/null
        counted() { curl -s 127.0.0.1:9081/metrics | grep -x "raftgate_access_log_dropped_total $((100 - $(wc -l <small/log)))"; }
        soon test -s small/log; soon counted
        echo "torn: $(grep -vc '^{.*}$' small/log || true)""#;
    Cluster::prepare_light()
        .expect_isolated(script, &["torn: 0", "cannot write the access log"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn a_stopping_node_serves_for_its_delay_but_not_beyond_the_drain_timeout() {
    let mut cluster = Cluster::prepare_light();
    cluster.nodes[0].environment = vec![("RAFTGATE_SHUTDOWN_DELAY", "1h".into())];
    for (drain_timeout, script, part) in [
        (
            "1h",
            "soon grep stopping node1/log; curl -fsS --rate 20/s -H 'Connection: close' \
             \"$PROXY/[1-20]\" 2>&1 | grep -c 404; curl -si $RAFTGATE_SERVER/readyz",
            "20\nHTTP/1.1 503",
        ),
        ("0s", "soon grep ' stopped' node1/log; echo done", "done"),
    ] {
        cluster.prepare_single("delay", &format!("drain_timeout = \"{drain_timeout}\""));
        cluster.nodes[0].start();
        cluster.wait_ready(0).await;
        cluster.nodes[0].signal(Signal::TERM);
        cluster.expect(script, 0, &[part]).await;
        cluster.nodes[0].kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn a_refused_response_has_its_cause_in_header_and_logs() {
    let cluster = Cluster::start_single(ACCESS_LOG).await;
    for (name, headers, cause) in [
        ("folded", "A: b\r\n c", "folded over several lines"),
        (
            "doubled",
            "Transfer-Encoding: chunked, chunked",
            "must be a single `chunked` coding",
        ),
        ("control", "A: \x01", "invalid header value"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                if stream.read(&mut [0; 4096]).await.unwrap() > 0 {
                    stream
                        .write_all(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n").as_bytes())
                        .await
                        .unwrap();
                }
            }
        });
        let script = format!(
            "raftgate route set {name} --path /{name} --to {address}
             responses=$(curl -si $PROXY/{name}/[1-3] | grep -c '^proxy-status:.*{cause}')
             soon grep '{name}/3.*errorDetail.*{cause}' access.log; soon grep '{cause}' node1/log
             echo $responses responses, $(grep -c '{cause}' node1/log) line"
        );
        cluster.expect(&script, 0, &["3 responses, 1 line"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and script"]
async fn no_color_applies_to_a_node_on_a_terminal() {
    let cluster = Cluster::prepare_light();
    let serve =
        "on_terminal 'raftgate serve --config node1/node.toml --stop-with-stdin </dev/null'";
    cluster.expect(serve, 0, &["stopped", "\x1b["]).await;
    cluster
        .expect(&format!("NO_COLOR=1 {serve}"), 0, &["stopped", "!\x1b["])
        .await;
}

/// A mock collector that rejects spans with unknown methods. Like a real one, it accepts messages
/// of up to 4 MiB.
struct Collector(mpsc::UnboundedSender<Request<ExportTraceServiceRequest>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let spans = &request.get_ref().resource_spans[0].scope_spans[0].spans;
        let rejected_spans = spans.iter().filter(|span| span.name == "HTTP").count() as i64;
        self.0.send(request).unwrap();
        // Respond slowly, so that the spans of a burst pile up.
        tokio::time::sleep(Duration::from_millis(if rejected_spans > 0 {
            2000
        } else {
            0
        }))
        .await;
        let partial_success = Some(ExportTracePartialSuccess {
            rejected_spans,
            error_message: "not wanted".into(),
        });
        Ok(Response::new(ExportTraceServiceResponse {
            partial_success,
        }))
    }
}

fn attribute<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    match attributes
        .iter()
        .find(|pair| pair.key == key)
        .and_then(|pair| pair.value.as_ref()?.value.as_ref())
    {
        Some(Value::StringValue(text)) => text,
        other => panic!("{key}: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn spans_follow_the_conventions_and_only_accepted_ones_count() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (sender, mut requests) = mpsc::unbounded_channel();
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single(
        "spans",
        &format!(
            "[tracing]\notlp_endpoint = \"http://{}\"",
            listener.local_addr().unwrap()
        ),
    );
    let server =
        tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    cluster.nodes[0].environment = vec![
        (
            "OTEL_RESOURCE_ATTRIBUTES",
            "team=a%2Cb, service.name=edge".into(),
        ),
        ("OTEL_EXPORTER_OTLP_HEADERS", "token=a%20b=".into()),
    ];
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let parent = "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-03";
    cluster
        .expect(
            &format!(
                "curl -sX PROPFIND $PROXY -H '{parent}' -H 'tracestate: a=1' -H 'tracestate: b=2'"
            ),
            0,
            &["404"],
        )
        .await;
    let request = tokio::time::timeout(WAIT_TIMEOUT, requests.recv())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(request.metadata().get("token").unwrap(), "a b=");
    let spans = &request.get_ref().resource_spans[0];
    let resource = &spans.resource.as_ref().unwrap().attributes;
    let span = &spans.scope_spans[0].spans[0];
    assert_eq!(
        ["team", "service.name"].map(|key| attribute(resource, key)),
        ["a,b", "edge"]
    );
    assert_eq!(
        (&*span.name, &*span.trace_state, span.flags),
        ("HTTP", "a=1,b=2", 0x303)
    );
    let methods = ["http.request.method", "http.request.method_original"]
        .map(|key| attribute(&span.attributes, key));
    assert_eq!(methods, ["_OTHER", "PROPFIND"]);
    let script = r#"
        curl -s "$PROXY/$(printf %08000d 0)/[1-600]" >/dev/null
        spans() { curl -s $RAFTGATE_SERVER/metrics | grep "^raftgate_spans_total.*$1"; }
        soon spans 'exported"} 600$'; spans failed; grep 'cannot export' node1/log"#;
    cluster
        .expect(script, 0, &["failed\"} 1\n", "not wanted"])
        .await;
}
