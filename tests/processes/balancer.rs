//! Tests a node behind a load balancer.

use std::time::Duration;

use futures_util::future::join_all;
use http::Request;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::harness::{Backend, Cluster, route};

/// AWS load balancers reuse a connection until it has been idle for 60 s, and cannot retry a POST
/// that is sent just as the connection closes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn posts_a_minute_apart_do_not_hit_a_closing_connection() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    let post_twice = async |pause: Duration| {
        let stream = TcpStream::connect((cluster.nodes[0].host.as_str(), 8081))
            .await
            .unwrap();
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        for pause in [Duration::ZERO, pause] {
            tokio::time::sleep(pause).await;
            let request = Request::post("/")
                .header("host", "shop.test")
                .body("{}".to_owned())
                .unwrap();
            let status = sender
                .send_request(request)
                .await
                .map(|response| response.status());
            assert!(
                status.as_ref().is_ok_and(|status| *status == 200),
                "after {pause:?}: {status:?}"
            );
        }
    };
    // From 59.5 s to 62.5 s.
    join_all((0..150).map(|number| post_twice(Duration::from_millis(59_500 + 20 * number)))).await;
}
