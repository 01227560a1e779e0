//! Tests that restarts lose no request, count or line of the log.

use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use super::*;
use crate::quotas::{KEY, set_limit, set_up, wait_for_total};

async fn restart_under_load(rounds: usize) {
    let site = Site::single(
        "[[listener]]\nname = 'tls'\naddress = 'HOST:8443'\ntls = \
         true\n[listener_resources]\naddress = 'HOST'\nallowed_ports = [5000]\n[access_log]\npath \
         = 'DIR/access.log'\n",
    )
    .await;
    let cluster = &site.0;
    let host = &site.node().host;
    let backend = Backend::serve(
        "127.0.0.1:0",
        axum::Router::new().fallback(async |body: String| body),
    )
    .await;
    set_up(cluster, &backend).await;
    set_limit(cluster, "plans", 1_000_000).await;
    // A guard on all listeners would close the TCP connections.
    let mut plans = cluster.get(0, "/v1/policies/plans").await.unwrap()["spec"].take();
    plans["listeners"] = json!(["default", "tls"]);
    cluster.put(0, "/v1/policies/plans", &plans).await;
    let certificate = crate::secrets::new_certificate("shop.test").spec;
    cluster.put(0, "/v1/certificates/shop", &certificate).await;
    cluster
        .put(
            0,
            "/v1/listeners/db",
            &json!({"port": 5000, "protocol": "TCP"}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/tcproutes/db",
            &json!({"listeners": ["db"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        )
        .await;
    let ca = cluster.path().join("shop.pem");
    fs::write(&ca, certificate["certificate"].as_str().unwrap()).unwrap();
    let files = raftgate_identity::tls::ClientFiles {
        ca: Some(ca),
        ..Default::default()
    };
    let plain = site.node().proxy("/");
    let secure = "https://shop.test:8443/";
    let tcp = format!("http://{host}:5000/");
    let mut traffic = Vec::new();
    for (url, kept) in [
        (&*plain, 0),
        (&plain, 1),
        (secure, 0),
        (secure, 1),
        (&tcp, 0),
    ] {
        let builder = crate::certificates::builder(&files)
            .resolve("shop.test", format!("{host}:8443").parse().unwrap());
        let request = builder
            .pool_max_idle_per_host(kept)
            .build()
            .unwrap()
            .post(url)
            .header("x-api-key", KEY)
            .body("in");
        traffic.push(Traffic::repeat(
            move |_| request.try_clone().unwrap(),
            PACE,
            expect_body("in"),
        ));
    }
    let is_done = std::cell::Cell::new(false);
    let http2 = async {
        let clients = [0, 1].map(|kept| {
            Client::builder(TokioExecutor::new())
                .http2_only(true)
                .pool_max_idle_per_host(kept)
                .build_http()
        });
        let mut count = 0;
        while !is_done.get() {
            let request = http::Request::post(&plain)
                .header("x-api-key", KEY)
                .body(Full::new(&b"in"[..]))
                .unwrap();
            match clients[count % 2].request(request).await {
                Ok(response) => {
                    assert_eq!(response.collect().await.unwrap().to_bytes(), "in");
                    count += 1;
                }
                // hyper does not repeat a request that it has not sent because of GOAWAY. The
                // totals show that none was served.
                Err(error) => assert!(
                    ["GoAway(b\"\", NO_ERROR, Remote)", "Canceled"]
                        .iter()
                        .any(|words| format!("{error:?}").contains(words)),
                    "{error:?}"
                ),
            }
            tokio::time::sleep(PACE).await;
        }
        count as u64
    };
    let restarts = async {
        site.edit("node_id", "workers = 1\nnode_id");
        let mut descriptors = Vec::new();
        for (old, new) in [(1, 3), (3, 1)].into_iter().cycle().take(rounds) {
            site.edit(&format!("workers = {old}"), &format!("workers = {new}"));
            let pid = restart(site.node()).await;
            wait_for_responses(&traffic, 5).await;
            assert_eq!(site.wait_for_processes(1).await, [pid]);
            let list = |name| {
                fs::read_dir(format!("/proc/{}/{name}", pid.as_raw_pid()))
                    .unwrap()
                    .flatten()
            };
            let names = list("task").flat_map(|task| fs::read_to_string(task.path().join("comm")));
            assert_eq!(names.filter(|name| name.starts_with("proxy-")).count(), new);
            descriptors.push(list("fd").count());
        }
        // The number of open connections varies.
        assert!(
            descriptors[rounds - 1] < descriptors[0] + 15,
            "{descriptors:?}"
        );
        is_done.set(true);
    };
    let (count, ()) = tokio::join!(http2, restarts);
    finish(traffic.pop()).await;
    let total = count + finish(traffic).await;
    wait_for_total(cluster, total).await;
    kill_process(site.wait_for_processes(1).await[0], Signal::TERM).unwrap();
    site.wait_for_processes(0).await;
    let log = fs::read_to_string(site.node().dir.join("access.log")).unwrap();
    let entries = log
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert_eq!(
        entries.filter(|entry| entry["method"] == "POST").count() as u64,
        total
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn more_and_then_fewer_workers_lose_nothing() {
    restart_under_load(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn twenty_restarts_lose_nothing_and_leave_nothing_behind() {
    restart_under_load(20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_an_ephemeral_node_and_a_node_without_a_quorum_restart() {
    let mut site = Site(Cluster::start().await);
    let backend = Backend::start("in").await;
    site.add_route(&backend).await;
    let ephemeral = site.0.prepare_ephemeral("");
    site.0.nodes[ephemeral].start();
    site.0.wait_ready(ephemeral).await;
    let leader = site.0.leader(0).await;
    site.0.wait_agreement(&[leader], 2).await;
    let traffic = [leader, ephemeral]
        .map(|index| Traffic::start_paced(site.0.nodes[index].proxy("/"), PACE, expect_body("in")));
    for index in [ephemeral, leader] {
        restart(&site.0.nodes[index]).await;
    }
    let revision = site
        .0
        .put(leader, "/v1/routes/later", &route("/later", "s"))
        .await;
    site.0.wait_agreement(&[0, 1, 2, ephemeral], revision).await;
    for index in (0..3).filter(|index| *index != leader) {
        site.0.nodes[index].kill();
    }
    restart(&site.0.nodes[leader]).await;
    assert_eq!(site.0.table(leader).await.unwrap().0, revision);
    eventually("the loss is noticed", || async {
        (site.0.get(ephemeral, "/v1/cluster").await?["quorum"] == false).then_some(())
    })
    .await;
    assert!(
        attempt(&site.0.nodes[ephemeral], "")
            .await
            .1
            .contains("needs a quorum")
    );
    finish(traffic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_udp_port_shares_its_number_with_tcp_and_stays_open() {
    use crate::udp::{Client, Echo, service, udp_route};

    let site = Site::single(
        "[[listener]]\nname = 'file'\nprotocol = 'udp'\naddress = 'HOST:8081'\n\
         [listener_resources]\naddress = 'HOST'\nallowed_ports = [5000]\n",
    )
    .await;
    let (cluster, host, echo) = (&site.0, &*site.node().host, Echo::start().await);
    cluster
        .put(0, "/v1/services/echo", &service(&[echo.address]))
        .await;
    cluster
        .put(
            0,
            "/v1/udproutes/r",
            &udp_route(&["file", "udp"], json!({})),
        )
        .await;
    for protocol in ["TCP", "UDP"] {
        let path = format!("/v1/listeners/{}?wait=live", protocol.to_lowercase());
        cluster
            .put(0, &path, &json!({"port": 5000, "protocol": protocol}))
            .await;
    }
    let clients = [
        Client::new("127.0.0.1", (host, 8081)).await,
        Client::new("127.0.0.1", (host, 5000)).await,
    ];
    let talking = async {
        for number in 0_u64.. {
            for client in &clients {
                assert_eq!(
                    client.ask(&number.to_be_bytes()).await,
                    number.to_be_bytes()
                );
            }
        }
    };
    let restarts = async {
        for _ in 0..2 {
            restart(site.node()).await;
            site.wait_for_processes(1).await;
        }
    };
    tokio::select! {
        () = talking => {}
        () = restarts => {}
    }
    cluster.command(0, "delete listener udp --wait --yes").await;
    std::net::UdpSocket::bind((host, 5000)).unwrap();
    std::net::TcpStream::connect((host, 5000)).unwrap();
}
