//! Tests the settings, the responses of collectors, and the delivery.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use bytes::Bytes;
use opentelemetry_proto::tonic::metrics::v1::Metric;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use prost::Message as _;

use super::collector::{Retry, of_grpc, of_http};
use super::*;

/// Returns the settings for variables such as `SDK_DISABLED=true ~ENDPOINT=...`. The tilde stands for
/// `EXPORTER_OTLP_`.
fn settings(keys: &ExportKeys, variables: &str) -> ExportSettings {
    let mut all = Variables::default();
    for (name, value) in variables
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='))
    {
        let name = format!("OTEL_{}", name.replace('~', "EXPORTER_OTLP_"));
        all.values.insert(name, value.to_owned());
    }
    all.complete(keys)
}

fn file_with(endpoint: &str) -> ExportKeys {
    ExportKeys {
        endpoint: ExportKeys::parse_endpoint(endpoint).ok(),
        ..ExportKeys::default()
    }
}

#[test]
fn the_file_and_the_variables_give_each_signal_its_url() {
    for (file, variables, expected) in [
        ("", "", ""),
        ("http://c:1", "", "Grpc http://c:1/"),
        (
            "https://c/otel/v1/traces",
            "",
            "Http https://c/otel/v1/traces",
        ),
        (
            "http://c:1",
            "~ENDPOINT=http://d ~TRACES_ENDPOINT=http://e",
            "Grpc http://c:1/",
        ),
        (
            "http://c:1",
            "~PROTOCOL=http/protobuf",
            "Http http://c:1/v1/traces",
        ),
        (
            "",
            "~ENDPOINT=https://c/base/",
            "Http https://c/base/v1/traces",
        ),
        ("", "~ENDPOINT=http://[::1]:4317", "Grpc http://[::1]:4317/"),
        ("", "~ENDPOINT=c:4317", "Grpc https://c:4317/"),
        (
            "",
            "~ENDPOINT=c:1 ~INSECURE=TRUE ~PROTOCOL=GRPC",
            "Grpc http://c:1/",
        ),
        (
            "",
            "~ENDPOINT=http://d ~TRACES_ENDPOINT=http://c/x",
            "Http http://c/x",
        ),
        (
            "",
            "~ENDPOINT=http://c ~TRACES_ENDPOINT=",
            "Http http://c/v1/traces",
        ),
        ("", "~ENDPOINT=http://c SDK_DISABLED=true", ""),
        (
            "",
            "TRACES_EXPORTER=otlp",
            "Http http://localhost:4318/v1/traces",
        ),
        (
            "",
            "~ENDPOINT=http://c TRACES_EXPORTER=none METRICS_EXPORTER=prometheus,otlp LOGS_EXPORTER=otlp",
            "Http http://c/v1/metrics, Http http://c/v1/logs",
        ),
    ] {
        let found = settings(&file_with(file), variables);
        let describe = |to: &settings::Destination| format!("{:?} {}", to.protocol, to.url);
        let urls = Vec::from_iter(found.destinations.iter().map(describe));
        assert_eq!(
            (urls.join(", ").as_str(), found.warnings),
            (expected, vec![]),
            "{variables}"
        );
    }
}

#[test]
fn a_variable_without_an_effect_gives_a_warning_that_quotes_no_secret() {
    for (variable, reason) in [
        ("BSP_MAX_QUEUE_SIZE=9", "not supported"),
        ("~PROTOCOL=http/json", "expected"),
        ("~METRICS_ENDPOINT=http://c", "no effect"),
        (
            "~ENDPOINT=https://me:hunter2@c",
            "send credentials as headers",
        ),
        ("~ENDPOINT=http://c:99999", "must be the address"),
        ("~HEADERS=hunter2", "key=value"),
        ("~CLIENT_CERTIFICATE=a.pem", "together"),
        ("~TIMEOUT=10s", "milliseconds"),
        ("PROPAGATORS=b3,xray", "xray"),
        ("TRACES_SAMPLER=jaeger_remote", "valid values"),
        ("TRACES_SAMPLER_ARG=0.1", "no effect"),
        ("SDK_DISABLED=true", "tracing.otlp_endpoint"),
    ] {
        let found = settings(&file_with("http://c:1"), variable);
        let [warning] = &found.warnings[..] else {
            panic!("{variable}: {:?}", found.warnings)
        };
        assert!(
            warning.contains(reason) && !warning.contains("hunter2"),
            "{warning}"
        );
        assert!(found.is_enabled());
    }
}

#[test]
fn the_files_ratio_replaces_the_sampler() {
    for (ratio, sampler, expected) in [
        (None, "parentbased_traceidratio", (250_000, true)),
        (None, "traceidratio", (250_000, false)),
        (None, "always_off", (0, false)),
        (None, "parentbased_always_on", (1_000_000, true)),
        (Some(PerMillion(7)), "always_on", (7, true)),
    ] {
        let keys = ExportKeys {
            ratio,
            ..ExportKeys::default()
        };
        let found = settings(
            &keys,
            &format!("TRACES_SAMPLER={sampler} TRACES_SAMPLER_ARG=0.25"),
        )
        .sampler;
        assert_eq!(
            (found.ratio.0, found.follows_callers),
            expected,
            "{sampler}"
        );
    }
}

#[test]
fn only_the_failures_that_the_specification_lists_are_retried() {
    // A `google.rpc.Status` with a `RetryInfo` of 7 s.
    let url = b"type.googleapis.com/google.rpc.RetryInfo";
    let details = [&[0x1a, 48, 0x0a, 40][..], url, &[0x12, 4, 0x0a, 2, 0x08, 7]].concat();
    let details = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, details);
    let details = ("grpc-status-details-bin", details.as_str());
    let later = Some(Retry::After(Duration::from_secs(7)));
    let (soon, never) = (Some(Retry::Soon), Some(Retry::Never));
    for (status, headers, expected) in [
        (200, vec![], None),
        (200, vec![("content-type", "text/html")], never),
        (401, vec![], never),
        (500, vec![("retry-after", "7")], never),
        (502, vec![], soon),
        (429, vec![("retry-after", "7")], later),
        (
            503,
            vec![("retry-after", "Mon, 04 Jan 1999 00:00:00 GMT")],
            soon,
        ),
        (200, vec![("grpc-status", "0")], None),
        (200, vec![("grpc-status", "14")], soon),
        (200, vec![("grpc-status", "14"), details], later),
        (200, vec![("grpc-status", "8")], never),
        (200, vec![("grpc-status", "8"), details], later),
        (200, vec![("grpc-status", "8"), (details.0, "!")], never),
        (200, vec![("grpc-status", "16"), details], never),
    ] {
        let mut response = http::Response::builder().status(status);
        for (name, value) in &headers {
            response = response.header(*name, *value);
        }
        let response = response.body(Bytes::new()).unwrap();
        let read = if response.headers().contains_key("grpc-status") {
            of_grpc
        } else {
            of_http
        };
        assert_eq!(
            read(&response).err().map(|failure| failure.retry),
            expected,
            "{status} {headers:?}"
        );
    }
}

fn span() -> Span {
    Span {
        steps: Vec::new(),
        is_grpc: false,
        request_bytes: None,
        reading_seconds: 0.0,
        trace: Trace {
            trace_id: 7.into(),
            span_id: 7.into(),
            parent: None,
            is_sampled: true,
            is_random: false,
        },
        state: String::new(),
        method: Method::GET,
        ended: SystemTime::now(),
        scheme: "http",
        version: "1.1",
        pattern: None,
        entry: AccessEntry::default(),
    }
}

/// Starts an exporter for a collector that sends these responses, and then stays silent.
fn exporting_to(responses: &'static [&'static str]) -> (Traces, Metrics) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/v1/traces", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for response in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let lines = (&mut stream)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty());
            let lengths = lines
                .filter_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
            let mut body = vec![0; lengths.sum()];
            stream.read_exact(&mut body).unwrap();
            let (status, body) = response.split_once('|').unwrap_or((response, ""));
            let head = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}",
                body.len()
            );
            write!(stream.get_mut(), "{head}\r\n\r\n{body}").unwrap();
        }
        listener.accept().map(|_silent| std::thread::park())
    });
    let metrics = Metrics::new();
    let (traces, work) = Traces::new(
        &settings(&file_with(&url), ""),
        1,
        |_| unreachable!(),
        &metrics,
    );
    tokio::spawn(work);
    metrics.set_exporter(Some(&traces));
    (traces, metrics)
}

/// Waits until `total` spans have a result, and returns the numbers of exported and failed ones.
async fn results(metrics: &Metrics, total: u64) -> [u64; 2] {
    let counts =
        || ["exported", "failed"].map(|result| metrics.spans.with_label_values(&[result]).get());
    let done = || async { Some(counts()).filter(|counts| counts[0] + counts[1] == total) };
    raftgate_testing::wait::eventually("the export", done).await
}

#[tokio::test]
async fn a_lost_batch_is_a_problem_until_an_export_succeeds() {
    // The last response rejects one span, with the message "old".
    let (traces, metrics) = exporting_to(&[
        "401 No|bad\nkey",
        "503 Busy",
        "429 Busy",
        "200 OK",
        "200 OK|\x0a\x07\x08\x01\x12\x03old",
    ]);
    traces.record(span());
    assert_eq!(results(&metrics, 1).await, [0, 1]);
    let problem = metrics.export_problems().concat();
    assert!(
        problem.contains("401 Unauthorized (bad key); check the key"),
        "{problem}"
    );
    assert!(metrics.render().contains("raftgate_exports_failing 1"));

    traces.record(span());
    assert_eq!(results(&metrics, 2).await, [1, 1]);
    assert_eq!(metrics.export_problems(), [""; 0]);

    traces.record(span());
    traces.record(span());
    assert_eq!(results(&metrics, 4).await, [2, 2]);
    assert!(metrics.export_problems()[0].ends_with("it has rejected some: old"));
    let later = time::now() + Duration::from_secs(61);
    assert_eq!(traces.0.link.problems(later), [""; 0]);
}

#[tokio::test]
async fn a_corrected_collector_gets_the_spans_that_were_waiting() {
    let (former, metrics) = exporting_to(&["503 Busy\r\nretry-after: 200"]);
    former.record(span());
    raftgate_testing::wait::until("the failure", || !metrics.export_problems().is_empty()).await;
    let (next, _) = exporting_to(&["200 OK"]);
    metrics.set_exporter(Some(&next));
    drop(former);
    assert_eq!(results(&metrics, 1).await, [1, 0]);
}

#[tokio::test]
async fn a_full_queue_drops_spans_and_is_reported() {
    let (traces, metrics) = exporting_to(&["200 OK"; 9]);
    (0..QUEUE_CAPACITY + 100).for_each(|_| traces.record(span()));
    assert_eq!(metrics.spans.with_label_values(&["overflow"]).get(), 100);
    assert_eq!(results(&metrics, QUEUE_CAPACITY as u64).await[1], 0);
    assert!(metrics.export_problems()[0].contains("some were dropped"));
}

#[tokio::test(start_paused = true)]
async fn a_frozen_collector_costs_a_batch_after_a_minute_and_delays_no_shutdown_for_long() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let metrics = Metrics::new();
    let options = TraceOptions {
        endpoint: format!("http://{}", silent.local_addr().unwrap()),
        sampled_per_million: 1_000_000,
        service_name: "edge".into(),
        node_id: 1,
    };
    let (traces, task) = Traces::start(options, &metrics).unwrap();
    let failed = metrics.spans.with_label_values(&["failed"]);
    traces.record(span());
    tokio::time::sleep(Duration::from_secs(55)).await;
    assert_eq!(failed.get(), 0);
    assert!(metrics.export_problems()[0].contains("no response within 10s"));
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert_eq!(failed.get(), 1);

    (0..QUEUE_CAPACITY).for_each(|_| traces.record(span()));
    drop(traces);
    tokio::time::timeout(Duration::from_secs(26), task)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(failed.get(), 1 + QUEUE_CAPACITY as u64);
}

#[test]
fn pushed_metrics_have_sampled_gauges_and_separate_buckets() {
    let all = Metrics::new();
    all.sample_pushes_with(|metrics| metrics.quotas_full.set(3));
    for seconds in [0.0, 0.0002, 0.0002, 9999.0] {
        all.request_duration.observe(seconds);
    }
    let records = metrics::encode(&all);
    let data = |name: &str| {
        let mut decoded = records
            .iter()
            .map(|record| Metric::decode(&record.bytes[..]).unwrap());
        decoded
            .find(|metric| metric.name == name)
            .unwrap()
            .data
            .unwrap()
    };
    let Data::Histogram(histogram) = data("raftgate_request_duration_seconds") else {
        panic!()
    };
    let point = &histogram.data_points[0];
    assert_eq!(
        (&point.bucket_counts[..3], point.bucket_counts.last()),
        (&[1, 2, 0][..], Some(&1))
    );
    assert_eq!(
        (point.count, point.explicit_bounds.len() + 1),
        (4, point.bucket_counts.len())
    );
    assert!(format!("{:?}", data("raftgate_quotas_full")).contains("AsDouble(3.0)"));
    assert!(matches!(data("raftgate_log_dropped_total"), Data::Sum(sum) if sum.is_monotonic));
}

#[test]
fn each_process_is_its_own_instance() {
    let instance = |metrics: &Metrics, variables| {
        let settings = settings(&ExportKeys::default(), variables);
        let resource = values::resource(&settings, 1, metrics.export.process);
        let mut attributes = resource.attributes.into_iter();
        attributes
            .find(|attribute| attribute.key == values::INSTANCE_ID)
            .unwrap()
    };
    let [old, new] = [Metrics::new(), Metrics::new()];
    assert_ne!(instance(&old, ""), instance(&new, ""));
    assert_eq!(instance(&old, ""), instance(&old.clone(), ""));
    assert_eq!(
        instance(&old, "RESOURCE_ATTRIBUTES=service.instance.id=edge"),
        values::text(values::INSTANCE_ID, "edge")
    );
}

#[tokio::test]
async fn an_exporter_stops_pushing_the_series_that_another_one_writes() {
    let fixed = "RESOURCE_ATTRIBUTES=service.instance.id=edge";
    for (variables, is_restart, keeps_pushing) in
        [("", true, true), (fixed, true, false), ("", false, false)]
    {
        let collector = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let keys = ExportKeys {
            signals: Some(vec![Signal::Metrics]),
            ..file_with(&format!("http://{}/otlp", collector.local_addr().unwrap()))
        };
        let metrics = Metrics::new();
        let start = || Traces::new(&settings(&keys, variables), 1, |_| unreachable!(), &metrics);
        let (former, work) = start();
        metrics.set_exporter(Some(&former));
        if is_restart {
            metrics.hand_over_pushes();
        } else {
            metrics.set_exporter(Some(&start().0));
        }
        // This starts the last push.
        drop(former);
        let has_pushed = tokio::select! {
            () = work => false,
            _ = collector.accept() => true,
        };
        assert_eq!(has_pushed, keeps_pushing, "{variables:?} {is_restart}");
    }
}
