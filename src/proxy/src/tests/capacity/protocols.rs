//! Tests the queue with streams, HTTP/2, gRPC, buffered bodies and mirrors.

use super::*;
use crate::tests::http2;

#[test]
fn a_stream_frees_its_place_with_its_headers_unless_the_service_counts_streams() {
    let backend = Backend::with(|_, request, stream| {
        let response = match path_of(&request.bytes) {
            "/events" => {
                "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
            }
            "/tunnel" => "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n",
            _ => "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no",
        };
        stream.write_all(response.as_bytes()).is_ok()
    });
    for (counts_streams, open) in [(false, 1), (true, 3)] {
        let gateway = gateway(
            &[&backend],
            json!({"capacity": {"total": 10, "countStreams": counts_streams}}),
        );
        let requests = [
            ("/events", ""),
            ("/tunnel", "Connection: upgrade\r\nUpgrade: chat\r\n"),
            ("/download", ""),
        ];
        let clients = requests.map(|(path, more)| {
            let mut client = gateway.sent(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n{more}\r\n"));
            client.until("\r\n\r\n");
            client
        });
        assert_eq!(gateway.usage("s").open, open);
        drop(clients);
        gateway.await_usage(0, 0);
    }
}

#[test]
fn the_streams_of_one_connection_wait_and_a_grpc_call_gets_unavailable() {
    let workers = Workers::start();
    let gateway = gateway(
        &[&workers.backend],
        json!({"capacity": {"total": 1, "maxWait": "1m"}}),
    );
    let _open = gateway.fill(&workers);
    http2::block_on(async {
        let mut sender = http2::connect(gateway.address).await;
        let mut call = http2::get("/shop.Orders/List");
        *call.method_mut() = http::Method::POST;
        call.headers_mut()
            .insert("content-type", "application/grpc".parse().unwrap());
        call.headers_mut()
            .insert("grpc-timeout", "1S".parse().unwrap());
        let requests = [
            call,
            http2::get("/a"),
            http2::get("/b"),
            http2::get("/left"),
        ];
        let [call, first, second, left] =
            requests.map(|request| tokio::spawn(sender.send_request(request)));
        raftgate_testing::wait::until("all wait", || gateway.usage("s").waiting == 4).await;
        pass(1100);
        assert_eq!(call.await.unwrap().unwrap().headers()["grpc-status"], "14");
        left.abort();
        // A cancelled stream keeps running for a moment.
        let has_left = || {
            pass(10);
            gateway.usage("s").waiting == 2
        };
        raftgate_testing::wait::until("one has left", has_left).await;
        workers.finish("*");
        for response in [first, second] {
            assert_eq!(response.await.unwrap().unwrap().status(), 200);
        }
    });
    assert_eq!(workers.backend.seen().len(), 4);
}

#[test]
fn a_buffered_upload_takes_no_place_while_its_client_sends() {
    let backend = Backend::responding(OK);
    let gateway = gateway(&[&backend], json!({"buffering": {}}));
    let mut uploads =
        [(); 3].map(|()| gateway.sent("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhe"));
    block_until("the uploads have begun", || {
        gateway.has_metric("raftgate_requests_active 3")
    });
    assert_eq!(status(&gateway.get("/")), 200);
    uploads.iter_mut().for_each(|client| client.send("llo"));
    assert_eq!(
        uploads.each_mut().map(|client| status(&client.response())),
        [200; 3]
    );
}

#[test]
fn a_mirror_stays_within_the_capacity_and_does_not_wait() {
    let (workers, main) = (Workers::start(), Backend::responding(OK));
    let mut gateway = gateway(&[&workers.backend], json!({}));
    let filter = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "s"}}});
    let route = json!({"rules": [{"backendRefs": [{"name": "main"}], "filters": [filter]}]});
    gateway.put(&[
        (Service, "main", service(&[main.address])),
        (Route, "r", route),
    ]);
    assert_eq!([(); 3].map(|()| status(&gateway.get("/"))), [200; 3]);
    assert!(gateway.has_metric(r#"raftgate_mirrors_total{result="busy",service="s"} 1"#));
    workers.finish("*");
    gateway.await_usage(0, 0);
}

#[test]
fn a_client_that_stops_reading_or_sending_loses_its_place_only_if_others_wait() {
    let backend = Backend::with(|_, request, stream| match path_of(&request.bytes) {
        "/endless" => {
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n")
                .unwrap();
            while stream.write_all(&[b'x'; 65_536]).is_ok() {}
            false
        }
        _ => stream.write_all(OK.as_bytes()).is_ok(),
    });
    let download = "GET /endless HTTP/1.1\r\nHost: a\r\n\r\n";
    let upload = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\nhello";
    for request in [download, upload] {
        let gateway = gateway(
            &[&backend],
            json!({"capacity": {"total": 1, "maxWait": "2m"}}),
        );
        let mut slow = [(); 2].map(|()| gateway.sent(request));
        gateway.await_usage(2, 0);
        let start = raftgate_base::time::now();
        pass_until("ten seconds", || {
            raftgate_base::time::since(start) > Duration::from_secs(10)
        });
        assert_eq!(gateway.usage("s").open, 2);

        let mut other = gateway.enter("/other", "");
        let waits = Vec::from_iter(
            gateway
                .open_requests()
                .iter()
                .map(|open| open.awaiting.as_str()),
        );
        let side = if request == upload {
            "upload"
        } else {
            "download"
        };
        assert_eq!(waits, [side, side, "queue"]);
        pass_until("the place is free", || gateway.usage("s").waiting == 0);
        assert_eq!(status(&other.response()), 200);
        assert!(!gateway.has_metric("raftgate_slow_clients_total 0"));
        if request == upload {
            assert_eq!(status(&slow[0].response()), 408);
        }
    }
}
