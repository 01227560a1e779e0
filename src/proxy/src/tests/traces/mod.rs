//! Tests the spans that a collector receives, and the trace context that backends receive.

mod policies;
mod steps;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use raftgate_base::time;
use raftgate_model::Kind::{Route, Service};
use raftgate_observe::{
    AccessLog, ExportKeys, Metrics, RequestSinks, TraceOptions, Traces, Variables,
};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::clock::pass;
use super::gateway::{Backend, Gateway, OK, block_until, field, service, status};
use crate::ListenerOptions;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// A collector that records the export requests that it receives.
#[derive(Debug, Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().unwrap().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn start(runtime: &Runtime) -> (Collector, SocketAddr) {
        let collector = Collector::default();
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let address = listener.local_addr().unwrap();
        let server = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(collector.clone()));
        runtime.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (collector, address)
    }

    /// Returns the requests' own spans.
    fn spans(&self) -> Vec<Span> {
        let mut spans = self.all_spans();
        spans.retain(|span| span.kind() == SpanKind::Server);
        spans
    }

    /// Returns the spans below `parent`, in their order.
    fn children(&self, parent: &Span) -> Vec<Span> {
        let mut spans = self.all_spans();
        spans.retain(|span| {
            span.parent_span_id == parent.span_id && span.trace_id == parent.trace_id
        });
        spans
    }

    fn all_spans(&self) -> Vec<Span> {
        let all = self.0.lock().unwrap();
        let scopes = all
            .iter()
            .flat_map(|request| &request.resource_spans)
            .flat_map(|spans| &spans.scope_spans);
        scopes.flat_map(|scope| scope.spans.clone()).collect()
    }

    /// Waits for a span, checks that it is the only one, and returns it.
    fn span(&self) -> Span {
        block_until("the span", || !self.spans().is_empty());
        let spans = self.spans();
        assert_eq!(spans.len(), 1, "{spans:?}");
        spans.into_iter().next().unwrap()
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

fn traces(
    runtime: &Runtime,
    collector: SocketAddr,
    sampled_per_million: u32,
    metrics: &Metrics,
) -> (Traces, JoinHandle<()>) {
    let _guard = runtime.enter();
    let options = TraceOptions {
        endpoint: format!("http://{collector}"),
        sampled_per_million,
        service_name: "edge".to_owned(),
        node_id: 3,
    };
    Traces::start(options, metrics).unwrap()
}

/// Starts a tracing gateway with a template rule and a rule whose service has no endpoints.
fn gateway(backend: &Backend, traces: Traces) -> Gateway {
    let matches = |kind: &str, value: &str| json!([{"path": {"type": kind, "value": value}}]);
    let rules = json!({"rules": [
        {"name": "user", "matches": matches("PathTemplate", "/users/{id}"), "backendRefs": [{"name": "s"}]},
        {"matches": matches("PathPrefix", "/gone"), "backendRefs": [{"name": "nobody"}]},
    ]});
    let nobody = json!({"endpoints": []});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "nobody", nobody),
        (Route, "r", rules),
    ];
    Gateway::with_sinks(
        ListenerOptions::default(),
        &documents,
        RequestSinks {
            access_log: None,
            traces: Some(traces),
        },
    )
}

/// A gateway that exports to a collector and writes an access log. Its route `r` leads to `backend`.
struct Traced {
    gateway: Gateway,
    collector: Collector,
    log: tempfile::NamedTempFile,
    _runtime: Runtime,
}

impl Traced {
    fn start(backend: &Backend, keys: ExportKeys) -> Traced {
        Traced::on(Gateway::to(backend), keys)
    }

    fn on(gateway: Gateway, mut keys: ExportKeys) -> Traced {
        let runtime = runtime();
        let (collector, address) = Collector::start(&runtime);
        keys.endpoint = format!("http://{address}").parse().ok();
        let settings = Variables::default().complete(&keys);
        let (traces, work) = Traces::new(&settings, 1, |_| unreachable!(), &gateway.metrics);
        runtime.spawn(work);
        let log = tempfile::NamedTempFile::new().unwrap();
        let dropped = gateway.metrics.access_log_dropped.clone();
        let handle = gateway.handle.as_ref().unwrap();
        handle.set_sinks(&RequestSinks {
            access_log: Some(AccessLog::open(Some(log.path()), dropped).unwrap().0),
            traces: Some(traces),
        });
        runtime.block_on(handle.changes_applied());
        Traced {
            gateway,
            collector,
            log,
            _runtime: runtime,
        }
    }

    /// Sends a GET with further header lines.
    fn get(&self, path: &str, headers: &str) -> String {
        self.gateway
            .request(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"))
    }

    /// Waits for the span of `path`, and returns the paths of all spans.
    fn traced_until(&self, path: &str) -> Vec<String> {
        let paths = || {
            Vec::from_iter(
                self.collector
                    .spans()
                    .iter()
                    .map(|span| value(span, "url.path")),
            )
        };
        block_until("the span", || paths().iter().any(|own| own == path));
        paths()
    }

    /// Waits for the line of `path`, and returns all lines.
    fn logged_until(&self, path: &str) -> Vec<serde_json::Value> {
        let read = || std::fs::read_to_string(self.log.path()).unwrap();
        block_until("the line", || {
            read().ends_with('\n') && read().contains(&format!("\"{path}\""))
        });
        read().lines().map(|line| line.parse().unwrap()).collect()
    }
}

/// Returns an attribute of a span, or an empty text.
fn value(span: &Span, key: &str) -> String {
    attributes(&span.attributes).remove(key).unwrap_or_default()
}

fn attributes(all: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |value: &Value| match value {
        Value::StringValue(text) => text.clone(),
        Value::IntValue(number) => number.to_string(),
        Value::DoubleValue(number) => number.to_string(),
        Value::ArrayValue(list) => format!("{:?}", list.values[0].value.as_ref().unwrap()),
        other => format!("{other:?}"),
    };
    all.iter()
        .map(|pair| {
            (
                pair.key.clone(),
                text(pair.value.as_ref().unwrap().value.as_ref().unwrap()),
            )
        })
        .collect()
}

#[test]
fn a_span_describes_a_request_with_its_template_captures() {
    let runtime = runtime();
    let (collector, address) = Collector::start(&runtime);
    let metrics = Metrics::new();
    let backend = Backend::with(|_, _, stream| {
        pass(250);
        std::io::Write::write_all(stream, OK.as_bytes()).is_ok()
    });
    let gateway = gateway(&backend, traces(&runtime, address, 0, &metrics).0);
    let before = time::wall();
    let response = gateway.request(&format!(
        "GET /users/42?secret=1 HTTP/1.1\r\nHost: A.example\r\nX-Request-Id: id1\r\nTraceparent: \
         00-{TRACE}-{PARENT}-01\r\nTracestate: a=b\r\n\r\n"
    ));
    assert_eq!(status(&response), 200);
    let span = collector.span();
    let own = hex::encode(&collector.children(&span)[0].span_id);
    assert_eq!(
        (
            hex::encode(&span.trace_id),
            hex::encode(&span.parent_span_id)
        ),
        (TRACE.to_owned(), PARENT.to_owned())
    );
    let seen = &backend.seen()[0].bytes;
    assert_eq!(
        field(seen, "traceparent"),
        Some(&*format!("00-{TRACE}-{own}-01")),
        "the backend's parent is the attempt"
    );
    assert_eq!(field(seen, "tracestate"), Some("a=b"));
    assert_eq!(
        (&*span.name, span.kind()),
        ("GET /users/{id}", SpanKind::Server)
    );
    let nanos = |time: SystemTime| {
        u64::try_from(
            time.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap()
                .as_nanos(),
        )
        .unwrap()
    };
    assert!(
        nanos(before) <= span.start_time_unix_nano
            && span.start_time_unix_nano < span.end_time_unix_nano,
        "{span:?}"
    );
    assert!(span.end_time_unix_nano <= nanos(time::wall()));
    let mut found = attributes(&span.attributes);
    assert!(
        found
            .remove("raftgate.upstream_duration")
            .is_some_and(|seconds| seconds == "0.25")
    );
    let endpoint = backend.address.to_string();
    let expected = [
        ("client.address", "127.0.0.1"),
        ("http.request.method", "GET"),
        ("http.response.body.size", "2"),
        ("http.response.status_code", "200"),
        ("http.route", "/users/{id}"),
        ("network.protocol.version", "1.1"),
        ("raftgate.attempts", "1"),
        ("raftgate.capture.id", "42"),
        ("raftgate.endpoint", &endpoint),
        ("raftgate.kind", "Route"),
        ("raftgate.request_id", "id1"),
        ("raftgate.result", "succeeded"),
        ("raftgate.revision", "1"),
        ("raftgate.route", "r"),
        ("raftgate.rule", "user"),
        ("raftgate.service", "s"),
        ("server.address", "a.example"),
        ("url.path", "/users/42"),
        ("url.scheme", "http"),
    ];
    assert_eq!(
        found,
        expected
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    );
    let resource = collector.0.lock().unwrap()[0].resource_spans[0]
        .resource
        .clone()
        .unwrap();
    let resource = attributes(&resource.attributes);
    let of = |name: &str| resource.get(name).map(String::as_str);
    assert_eq!(
        (of("service.name"), of("raftgate.node")),
        (Some("edge"), Some("3"))
    );
    assert!(of("service.instance.id").unwrap().starts_with("3-"));
    block_until("the count", || {
        metrics.spans.with_label_values(&["exported"]).get() == 2
    });
}

#[test]
fn a_gateway_error_marks_the_span_as_failed() {
    let runtime = runtime();
    let (collector, address) = Collector::start(&runtime);
    let backend = Backend::responding(OK);
    let gateway = gateway(
        &backend,
        traces(&runtime, address, 1_000_000, &Metrics::new()).0,
    );
    let response = gateway.get("/gone/1");
    let span = collector.span();
    assert_eq!(
        span.status.as_ref().map(|status| status.code()),
        Some(StatusCode::Error)
    );
    let found = attributes(&span.attributes);
    assert_eq!(
        found["http.response.status_code"],
        status(&response).to_string()
    );
    assert!(
        field(&response, "proxy-status")
            .is_some_and(|proxy_status| proxy_status.contains(&found["error.type"])),
        "{response} {found:?}"
    );
    assert!(span.parent_span_id.is_empty(), "{span:?}");
    // A client error does not mark the span as failed.
    assert_eq!(status(&gateway.get("/nowhere")), 404);
    block_until("the other span", || collector.spans().len() == 2);
    let other = &collector.spans()[1];
    assert_eq!(
        (
            &*other.name,
            other.status.as_ref().map(|status| status.code())
        ),
        ("GET", Some(StatusCode::Unset))
    );
    assert!(
        !attributes(&other.attributes).contains_key("error.type"),
        "{other:?}"
    );
}

#[test]
fn the_sampling_decision_of_an_incoming_trace_is_respected() {
    let runtime = runtime();
    let (collector, address) = Collector::start(&runtime);
    let backend = Backend::responding(OK);
    let none = gateway(&backend, traces(&runtime, address, 0, &Metrics::new()).0);
    let unsampled = format!("00-{TRACE}-{PARENT}-00");
    none.request(&format!(
        "GET /users/1 HTTP/1.1\r\nHost: a\r\nTraceparent: {unsampled}\r\nTracestate: a=b\r\n\r\n"
    ));
    none.request(
        "GET /users/2 HTTP/1.1\r\nHost: a\r\nTraceparent: 00-ab-cd-01\r\nTracestate: a=b\r\n\r\n",
    );
    let all = gateway(
        &backend,
        traces(&runtime, address, 1_000_000, &Metrics::new()).0,
    );
    all.request(&format!(
        "GET /users/3 HTTP/1.1\r\nHost: a\r\nTraceparent: {unsampled}\r\n\r\n"
    ));
    all.request("GET /users/4 HTTP/1.1\r\nHost: a\r\n\r\n");
    let seen: Vec<_> = backend.seen().into_iter().map(|seen| seen.bytes).collect();
    assert_eq!(
        (
            field(&seen[0], "traceparent"),
            field(&seen[0], "tracestate")
        ),
        (Some(&*unsampled), Some("a=b"))
    );
    let made = field(&seen[1], "traceparent").unwrap();
    assert!(made.len() == 55 && made.ends_with("-00"), "{made}");
    assert_eq!(
        field(&seen[1], "tracestate"),
        None,
        "the tracestate of an invalid traceparent is dropped"
    );
    assert_eq!(field(&seen[2], "traceparent"), Some(&*unsampled));
    let span = collector.span();
    assert_eq!(
        field(&seen[3], "traceparent"),
        Some(&*format!(
            "00-{}-{}-01",
            hex::encode(&span.trace_id),
            hex::encode(&collector.children(&span)[0].span_id)
        ))
    );
    assert_eq!(attributes(&span.attributes)["url.path"], "/users/4");
}

#[test]
fn a_part_of_the_traces_is_sampled_by_their_ids() {
    let runtime = runtime();
    let (traces, _task) = traces(
        &runtime,
        "127.0.0.1:1".parse().unwrap(),
        250_000,
        &Metrics::new(),
    );
    let random = fastrand::Rng::with_seed(7).u128(..);
    let samples = |number: u128| traces.samples(random.wrapping_mul(2 * number + 1).into());
    let sampled = (0..10_000).filter(|&number| samples(number)).count();
    assert!((2_200..2_800).contains(&sampled), "{sampled}");
    let at = |lower: u64| traces.samples(u128::from(lower).into());
    assert_eq!(
        [
            at(0),
            at(u64::MAX / 4 - 1_000_000),
            at(u64::MAX / 4 + 1_000_000),
            at(u64::MAX)
        ],
        [true, true, false, false]
    );
}

#[test]
fn an_unresponsive_collector_loses_spans_but_no_requests() {
    let runtime = runtime();
    // This listener accepts connections but never responds.
    let deaf = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let metrics = Metrics::new();
    let (traces, task) = traces(&runtime, deaf.local_addr().unwrap(), 1_000_000, &metrics);
    let backend = Backend::responding(OK);
    let gateway = gateway(&backend, traces);
    let mut client = gateway.connect();
    block_until("a full queue", || {
        for _ in 0..500 {
            client.send("GET /nowhere HTTP/1.1\r\nHost: a\r\n\r\n");
            assert_eq!(status(&client.response()), 404);
        }
        metrics.spans.with_label_values(&["overflow"]).get() > 0
    });
    drop((client, gateway));
    task.abort();
}

#[test]
fn the_last_spans_are_sent_before_the_task_ends() {
    let runtime = runtime();
    let (collector, address) = Collector::start(&runtime);
    let backend = Backend::responding(OK);
    let (traces, task) = traces(&runtime, address, 1_000_000, &Metrics::new());
    let gateway = gateway(&backend, traces);
    let requests = 1_500;
    let mut client = gateway.connect();
    for _ in 0..requests {
        client.send("GET /users/1 HTTP/1.1\r\nHost: a\r\n\r\n");
        client.response();
    }
    drop(client);
    drop(gateway);
    runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(20), task).await })
        .unwrap()
        .unwrap();
    assert_eq!(collector.spans().len(), requests);
}
