//! Tests endpoints that fail requests or health checks, and then recover.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};
use tonic_health::ServingStatus;

use super::clock::{pass, pass_until};
use super::gateway::{
    Backend, Gateway, OK, Seen, block_until, round_robin, route_to, service, status,
};
use crate::ListenerOptions;

const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx";

fn gateway(backends: &[&Backend], health_check: Value) -> Gateway {
    let mut spec = service(
        &backends
            .iter()
            .map(|backend| backend.address)
            .collect::<Vec<_>>(),
    );
    spec["healthCheck"] = health_check;
    Gateway::start(
        ListenerOptions::default(),
        &[
            (Service, "s", round_robin(spec)),
            (Route, "r", route_to("s")),
        ],
    )
}

/// Returns the client requests that `backend` received, excluding health checks.
fn requests(backend: &Backend) -> Vec<Seen> {
    backend
        .seen()
        .into_iter()
        .filter(|seen| !seen.bytes.contains("/healthz"))
        .collect()
}

/// Starts a backend that returns the status in `health` for checks, and 200 otherwise.
fn checked(health: &Arc<AtomicU16>) -> Backend {
    let health = Arc::clone(health);
    Backend::with(move |_, seen, stream| {
        let status = if seen.bytes.starts_with("GET /healthz ") {
            health.load(Ordering::SeqCst)
        } else {
            200
        };
        stream
            .write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .is_ok()
    })
}

#[test]
fn an_endpoint_that_closes_connections_is_ejected_after_five_errors_and_recovers() {
    let is_broken = Arc::new(AtomicBool::new(true));
    let broken = Arc::clone(&is_broken);
    let flaky = Backend::with(move |_, _, stream| {
        !broken.load(Ordering::SeqCst) && stream.write_all(OK.as_bytes()).is_ok()
    });
    let good = Backend::responding(OK);
    let lasting = gateway(&[&flaky, &good], json!({"passive": {"ejectFor": "5m"}}));
    let statuses: Vec<u16> = (0..40).map(|_| status(&lasting.request(POST))).collect();
    assert_eq!(
        statuses.iter().filter(|status| **status == 502).count(),
        5,
        "{statuses:?}"
    );
    assert_eq!((requests(&flaky).len(), requests(&good).len()), (5, 35));

    let brief = gateway(&[&flaky, &good], json!({"passive": {"ejectFor": "300ms"}}));
    assert_eq!(
        (0..10)
            .filter(|_| status(&brief.request(POST)) == 502)
            .count(),
        5
    );
    is_broken.store(false, Ordering::SeqCst);
    pass_until("the endpoint gets requests again", || {
        brief.request(POST);
        requests(&flaky).len() > 11
    });
}

#[test]
fn the_default_balancing_avoids_a_failing_endpoint_but_still_ejects_it() {
    let (broken, good) = (Backend::with(|_, _, _| false), Backend::responding(OK));
    let spec = service(&[broken.address, good.address]);
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", spec), (Route, "r", route_to("s"))],
    );
    assert_eq!(
        (0..40)
            .filter(|_| status(&gateway.request(POST)) == 502)
            .count(),
        1
    );
    pass_until("the endpoint is ejected", || {
        gateway.request(POST);
        !gateway.endpoints.excluded(&gateway.live.load()).is_empty()
    });
    assert_eq!(requests(&broken).len(), 5);
}

#[test]
fn statuses_eject_only_if_the_service_says_so_and_never_the_last_endpoint() {
    const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n";
    for (policy, expected) in [
        (json!({}), 20),
        (json!({"passive": {"consecutiveErrors": 3}}), 3),
    ] {
        let busy = Backend::responding(BUSY);
        let good = Backend::responding(OK);
        let gateway = gateway(&[&busy, &good], policy);
        let failed = (0..40)
            .filter(|_| status(&gateway.request(POST)) == 503)
            .count();
        assert_eq!(failed, expected);
    }
    let busy = [Backend::responding(BUSY), Backend::responding(BUSY)];
    let gateway = gateway(
        &[&busy[0], &busy[1]],
        json!({"passive": {"consecutiveErrors": 1, "maxEjectedPercent": 100}}),
    );
    (0..10).for_each(|_| assert_eq!(status(&gateway.request(POST)), 503));
    assert_eq!(requests(&busy[0]).len() + requests(&busy[1]).len(), 10);
}

#[test]
fn endpoints_that_fail_their_checks_get_no_requests() {
    let health = [200, 500].map(|status| Arc::new(AtomicU16::new(status)));
    let backends = health.each_ref().map(checked);
    let active =
        json!({"path": "/healthz", "interval": "100ms", "unhealthyAfter": 1, "healthyAfter": 1});
    let mut gateway = gateway(&[&backends[0], &backends[1]], json!({"active": active}));
    let served_by = |gateway: &Gateway| {
        let before = backends.each_ref().map(|backend| requests(backend).len());
        let statuses: Vec<u16> = (0..8).map(|_| status(&gateway.get("/"))).collect();
        let after = backends.each_ref().map(|backend| requests(backend).len());
        (statuses, [after[0] - before[0], after[1] - before[1]])
    };
    pass_until("only the healthy one gets requests", || {
        served_by(&gateway) == (vec![200; 8], [8, 0])
    });
    health[1].store(200, Ordering::SeqCst);
    pass_until("both get requests", || {
        served_by(&gateway) == (vec![200; 8], [4, 4])
    });
    health
        .iter()
        .for_each(|health| health.store(503, Ordering::SeqCst));
    pass_until("none gets requests", || {
        served_by(&gateway) == (vec![503; 8], [0, 0])
    });
    assert!(
        gateway
            .get("/")
            .contains("service s has no healthy endpoint")
    );

    // Health status is preserved when other fields of the service change.
    let mut spec = service(&backends.each_ref().map(|backend| backend.address));
    spec["healthCheck"] = json!({"active": active});
    spec["connectTimeout"] = json!("2s");
    gateway.put(&[(Service, "s", spec.clone())]);
    assert_eq!(served_by(&gateway), (vec![503; 8], [0, 0]));
    // Below the panic threshold, unhealthy endpoints also receive requests.
    spec["healthCheck"]["panicPercent"] = json!(50);
    gateway.put(&[(Service, "s", spec.clone())]);
    assert_eq!(served_by(&gateway), (vec![200; 8], [4, 4]));
    // Without health checks, every endpoint is considered healthy.
    spec["healthCheck"] = json!({});
    gateway.put(&[(Service, "s", spec)]);
    pass_until("both get requests", || {
        served_by(&gateway) == (vec![200; 8], [4, 4])
    });
}

#[test]
fn a_grpc_check_follows_the_serving_status() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let set = |status| runtime.block_on(reporter.set_service_status("orders", status));
    set(ServingStatus::NotServing);
    let listener = runtime
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let require_token = |request: tonic::Request<()>| match request.metadata().get("x-token") {
        Some(token) if token == "t" => Ok(request),
        _ => Err(tonic::Status::unauthenticated("no token")),
    };
    let health_service =
        tonic::service::interceptor::InterceptedService::new(health_service, require_token);
    runtime.spawn(
        tonic::transport::Server::builder()
            .add_service(health_service)
            .serve_with_incoming(incoming),
    );
    let mut active = json!({"type": "GRPC", "service": "orders", "interval": "100ms",
        "unhealthyAfter": 1, "healthyAfter": 1});
    active["headers"] = json!([{"name": "x-token", "value": "t"}]);
    let mut spec = service(&[address]);
    spec["protocol"] = json!("h2c");
    spec["healthCheck"] = json!({"active": active});
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", spec), (Route, "r", route_to("s"))],
    );
    pass_until("the server does not serve", || {
        gateway.get("/").contains("no healthy endpoint")
    });
    set(ServingStatus::Serving);
    pass_until("the server serves", || {
        !gateway.get("/").contains("no healthy endpoint")
    });
}

#[test]
fn the_statuses_that_eject_are_configurable() {
    for (statuses, code, expected) in [
        (json!([429, "500-502"]), 500, 5),
        (json!([429]), 429, 5),
        (json!([500]), 503, 20),
        (json!([]), 503, 20),
    ] {
        let failing =
            Backend::responding(&format!("HTTP/1.1 {code} X\r\nContent-Length: 0\r\n\r\n"));
        let gateway = gateway(
            &[&failing, &Backend::responding(OK)],
            json!({"passive": {"statuses": statuses}}),
        );
        assert_eq!(
            (0..40)
                .filter(|_| status(&gateway.request(POST)) == code)
                .count(),
            expected,
            "{statuses}"
        );
    }
}

#[test]
fn an_http_check_sends_its_headers() {
    let backend = Backend::responding(OK);
    let headers = [
        ("authorization", "Bearer t"),
        ("user-agent", "probe"),
        ("host", "orders.example"),
    ];
    let list = headers.map(|(name, value)| json!({"name": name, "value": value}));
    let _gateway = gateway(&[&backend], json!({"active": {"headers": list}}));
    pass_until("a check", || !backend.seen().is_empty());
    let check = &backend.seen()[0].bytes;
    for (name, value) in headers {
        assert!(
            check.contains(&format!("{name}: {value}\r\n")) && check.matches(name).count() == 1,
            "{check}"
        );
    }
}

#[test]
fn an_endpoint_is_ejected_after_five_broken_responses_in_a_row() {
    let breaking = Backend::with(|_, seen, stream| {
        let is_whole = seen.bytes.starts_with("GET /whole");
        let length = if is_whole { 2 } else { 9 };
        write!(
            stream,
            "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\nab"
        )
        .is_ok()
            && is_whole
    });
    let spare = Backend::responding(OK);
    let spec = json!({"endpoints": [{"address": breaking.address, "weight": 1_000_000}, {"address": spare.address}]});
    let documents = [(Service, "s", spec), (Route, "r", route_to("s"))];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for path in [&["/"; 4][..], &["/whole"], &["/"; 5]].concat() {
        assert!(gateway.get(path).ends_with("ab"));
        super::gateway::block_until("the end", || gateway.metrics.requests_active.get() == 0);
    }
    assert!(gateway.get("/").ends_with("ok"));
    let excluded = gateway.endpoints.excluded(&gateway.live.load());
    assert_eq!(excluded[0].2.reason, "the response was broken off");
}

#[test]
fn an_active_check_can_require_a_text_in_the_first_64_kib() {
    let with_text_at = |offset: usize| {
        Backend::with(move |_, _, stream| {
            let start = "x".repeat(offset);
            // The text is split between two chunks.
            let chunks = format!("{:x}\r\n{start}rea\r\n2\r\ndy\r\n0\r\n\r\n", offset + 3);
            write!(
                stream,
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}"
            )
            .is_ok()
        })
    };
    let backends = [0, 65_531, 65_532].map(with_text_at);
    let empty = Backend::responding("HTTP/1.1 204 No Content\r\n\r\n");
    let check = json!({"active": {"expectedBody": "ready", "unhealthyAfter": 1}});
    let compressed = Backend::responding(
        "HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 1\r\n\r\nx",
    );
    let gateway = gateway(
        &[
            &backends[0],
            &backends[1],
            &backends[2],
            &empty,
            &compressed,
        ],
        check,
    );
    let unhealthy = || {
        let excluded = gateway.endpoints.excluded(&gateway.live.load()).into_iter();
        let reasons = excluded.map(|(_, id, report)| (id.to_string(), report.reason));
        std::collections::BTreeMap::from_iter(reasons)
    };
    let reason = r#"GET /: the body's first 64 KiB do not contain "ready""#;
    let advice =
        "GET /: the body is compressed; send `Accept-Encoding: identity` in the check's headers";
    let expected = [
        (&backends[2], reason),
        (&empty, reason),
        (&compressed, advice),
    ]
    .map(|(backend, reason)| (backend.address.to_string(), reason.to_owned()));
    pass_until("the checks", || {
        backends.iter().all(|backend| backend.seen().len() > 1) && unhealthy().len() == 3
    });
    assert_eq!(unhealthy(), expected.into());
}

#[test]
fn an_endpoint_that_several_clients_give_up_on_is_ejected_only_if_it_ignores_the_gateway_too() {
    // The clients that give up, their wait, whether the gateway's own request hangs, and the result.
    for (clients, millis, hangs, is_checked) in [
        ([1, 2, 3], 5_000, true, true),
        ([1, 2, 3], 5_000, false, true),
        ([1, 1, 2], 5_000, true, false),
        ([1, 2, 3], 500, true, false),
    ] {
        let primary = Backend::with(move |_, seen, stream| {
            let is_served = seen.bytes.starts_with("POST /later ")
                || (!hangs && seen.bytes.starts_with("GET / "));
            !is_served
                || stream
                    .write_all(b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n")
                    .is_ok()
        });
        let spare = Backend::responding(OK);
        let mut spec = service(&[primary.address]);
        spec["fallback"] = json!({"service": "spare"});
        let options = ListenerOptions {
            trusted_proxies: vec![([127, 0, 0, 1].into(), 32)],
            ..ListenerOptions::default()
        };
        let documents = [
            (Service, "s", spec),
            (Service, "spare", service(&[spare.address])),
            (Route, "r", route_to("s")),
        ];
        let gateway = Gateway::start(options, &documents);
        let waiting = clients.map(|client| {
            gateway.sent(&POST.replace(
                "Host: a",
                &format!("Host: a\r\nX-Forwarded-For: 192.0.2.{client}"),
            ))
        });
        block_until("the primary has all requests", || primary.seen().len() == 3);
        pass(millis);
        drop(waiting);
        block_until("the clients have left", || {
            gateway.metrics.requests_active.get() == 0
        });
        if is_checked {
            block_until("the gateway's own request", || primary.seen().len() == 4);
        }
        let later = || status(&gateway.request(&POST.replace("POST /", "POST /later")));
        if is_checked && hangs {
            pass_until("the ejection", || {
                !gateway.endpoints.excluded(&gateway.live.load()).is_empty()
            });
            assert_eq!(later(), 200);
        } else {
            pass(10_000);
            assert_eq!(
                (later(), primary.seen().len()),
                (500, 4 + usize::from(is_checked))
            );
        }
    }
}
