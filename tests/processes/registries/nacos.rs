//! Tests Nacos with a login and TLS, and services that register through its SDK.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Instant;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::io::InspectReader;

use super::scenario::{Scenario, pause};
use super::server::{Kind, Process};
use crate::harness::{Backend, eventually};

fn register(scenario: &Scenario, backend: &Backend) -> Process {
    let mut command = Command::new("python3");
    command.args([
        "-c",
        include_str!("nacos_service.py"),
        &format!("{}:8848", scenario.registry.hosts[0]),
        &backend.address,
    ]);
    Process(
        command
            .env("no_proxy", "*")
            .current_dir(scenario.cluster.path())
            .stdin(Stdio::piped())
            .spawn()
            .unwrap(),
    )
}

fn change(service: &Process, fields: &Value) {
    writeln!(service.0.stdin.as_ref().unwrap(), "{fields}").unwrap();
}

/// Puts a relay between the nodes and Nacos. The returned receiver reports the time of the last
/// push.
pub(super) async fn watch_pushes(scenario: &Scenario) -> watch::Receiver<Instant> {
    let host = scenario.cluster.host(30);
    let nacos = format!("{}:9848", scenario.registry.hosts[0]);
    let listener = TcpListener::bind((host.as_str(), 9848)).await.unwrap();
    let (sender, pushes) = watch::channel(Instant::now());
    tokio::spawn(async move {
        while let Ok((mut node, _)) = listener.accept().await {
            let server = TcpStream::connect(&nacos).await.unwrap();
            let sender = sender.clone();
            node.set_nodelay(true)
                .and(server.set_nodelay(true))
                .unwrap();
            let (reader, writer) = server.into_split();
            let reader = InspectReader::new(reader, move |bytes| {
                if String::from_utf8_lossy(bytes).contains("NotifySubscriberRequest") {
                    sender.send_replace(Instant::now());
                }
            });
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut node, &mut tokio::io::join(reader, writer)).await
            });
        }
    });
    scenario
        .follow(json!({"addresses": [format!("http://{host}")], "guard": {"hold": "0s"}}))
        .await;
    pushes
}

/// Starts HAProxy to add TLS, which r-nacos lacks. HAProxy's port numbers are those of Nacos plus
/// 10,000.
fn start_tls_proxy(scenario: &Scenario) -> Process {
    let host = &scenario.registry.hosts[0];
    let listen = |port, alpn| {
        format!(
            "listen p{port}\nbind {host}:1{port} ssl crt tls/both.pem alpn {alpn}\nserver s \
             {host}:{port}\n"
        )
    };
    scenario.cluster.write(
        "haproxy.cfg",
        &(listen(8848, "http/1.1") + &listen(9848, "h2")),
    );
    let script = "cat tls/node.pem tls/node-key.pem > tls/both.pem; exec haproxy -q -db -n 100 -f \
                  haproxy.cfg";
    Process(
        Command::new("sh")
            .args(["-c", script])
            .current_dir(scenario.cluster.path())
            .spawn()
            .unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs rnacos"]
async fn services_that_register_through_the_sdk_are_followed() {
    let mut scenario = Scenario::prepare(Kind::Nacos, 1).await;
    scenario
        .registry
        .environment
        .push(("RNACOS_ENABLE_OPEN_API_AUTH", "true"));
    scenario.registry.spawn();
    let log_in = || async {
        // r-nacos limits the number of logins per minute.
        pause(1).await;
        scenario
            .registry
            .call(
                Method::POST,
                "/nacos/v1/auth/login?username=admin&password=admin",
                &Value::Null,
            )
            .await
    };
    eventually("Nacos has its user", log_in).await;
    let tls = scenario.certify();
    let address = format!("https://{}:18848", scenario.registry.hosts[0]);
    let proxy = start_tls_proxy(&scenario);
    let first = Backend::start("first").await;
    let second = Backend::start("second").await;
    let staying = register(&scenario, &first);

    scenario.follow(json!({})).await;
    scenario
        .wait_for_report("check `username` and `password`")
        .await;
    let login = |password| {
        json!({"addresses": [address], "tls": tls, "username": "admin",
        "password": password, "guard": {"hold": "0s"}})
    };
    scenario.follow(login("wrong")).await;
    scenario.wait_for_report("403").await;
    scenario.follow(login("admin")).await;
    scenario.wait_for([&first]).await;
    scenario.start_traffic().await;

    for signal in [Signal::KILL, Signal::STOP] {
        let service = register(&scenario, &second);
        scenario.wait_for([&first, &second]).await;
        service.signal(signal);
        eprintln!(
            "a service that got {signal:?} was removed after {:.1?}",
            scenario.wait_for([&first]).await
        );
    }

    // The connection goes silent without closing, and the registry changes in the meantime.
    proxy.signal(Signal::STOP);
    let service = register(&scenario, &second);
    scenario.wait_for_report("registry: orders: ").await;
    drop(proxy);
    let _proxy = start_tls_proxy(&scenario);
    scenario.wait_for([&first, &second]).await;

    // r-nacos normally omits unhealthy instances, but lists all instances if none is healthy.
    change(&service, &json!({"healthy": false}));
    scenario.wait_for([&first]).await;
    change(&staying, &json!({"healthy": false}));
    scenario.wait_for([&first, &second]).await;
    scenario.stays(2).await;
    change(&staying, &json!({}));
    scenario.wait_for([&first]).await;
    change(&service, &json!({}));
    scenario.wait_for([&first, &second]).await;
    change(&service, &json!({"enabled": false}));
    scenario.wait_for([&first]).await;
    scenario.finish().await;
}
