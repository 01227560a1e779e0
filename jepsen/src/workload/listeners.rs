//! The `listeners` workload. While the `traffic` writers run, listeners come and go, and a TCP
//! connection through each node is in use. It must last as long as its node runs, and in the end
//! all nodes must accept on exactly the stored listeners' ports.

use std::io::Write as _;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{Choice, TestContext};
use crate::cluster::{Cluster, wait_for};
use crate::history::backend_of;

const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);
const STREAM_PORT: u16 = 18_100;
const CHANGING_PORTS: Range<u16> = 18_101..18_105;
/// The client number from which the changes get their seed.
const CHANGER: u32 = 900;

/// The observations of the clients.
#[derive(Debug, Default)]
pub(crate) struct ListenerLog {
    changes: u32,
    round_trips: u32,
    broken: Vec<String>,
}

fn note(log: &Mutex<ListenerLog>, change: impl FnOnce(&mut ListenerLog)) {
    change(&mut log.lock().unwrap_or_else(PoisonError::into_inner));
}

async fn connect(cluster: &Cluster, node: u32, port: u16) -> Option<TcpStream> {
    let connecting = TcpStream::connect((cluster.node(node).proxy.ip(), port));
    tokio::time::timeout(Duration::from_secs(1), connecting)
        .await
        .ok()?
        .ok()
}

/// Allows the ports by a reload, because released versions refuse that section, and adds the route.
pub(crate) async fn set_up(cluster: &Cluster) -> anyhow::Result<()> {
    for node in &cluster.nodes {
        let mut file = std::fs::File::options().append(true).open(node.config())?;
        let ports = format!("{STREAM_PORT}-{}", CHANGING_PORTS.end);
        writeln!(
            file,
            "[listener_resources]\naddress = \"{}\"\nallowed_ports = [{ports:?}]",
            node.proxy.ip()
        )?;
        if node.runs().await {
            node.signal(Signal::HUP).await?;
        }
    }
    let listener = json!({"port": STREAM_PORT, "protocol": "TCP", "drainTimeout": "1s"});
    let route =
        json!({"listeners": ["stream"], "rules": [{"backendRefs": [{"name": backend_of(0)}]}]});
    for (path, spec) in [
        ("/v1/tcproutes/stream", route),
        ("/v1/listeners/stream", listener),
    ] {
        let put = || async {
            cluster
                .call(1, Method::PUT, path, &spec)
                .await
                .ok()
                .filter(|(status, _)| *status < 300)
        };
        wait_for(TIMEOUT, put)
            .await
            .with_context(|| format!("PUT {path}"))?;
    }
    Ok(())
}

pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) {
    clients.spawn(change(context.clone()));
    for node in 1..=context.nodes {
        let context = context.clone();
        clients.spawn(async move {
            let mut stop = context.stop.clone();
            tokio::select! {
                () = keep_stream(&context, node) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        });
    }
}

async fn change(context: TestContext) {
    let mut choice = Choice::new(context.seed, CHANGER);
    let ports: Vec<u16> = CHANGING_PORTS.collect();
    while let Some(port) = choice.one_of(&ports).filter(|_| !context.stopped()) {
        let method = if choice.key(2) == 0 {
            Method::PUT
        } else {
            Method::DELETE
        };
        let node = 1 + choice.key(context.nodes);
        let path = format!("/v1/listeners/port-{port}");
        let called = context
            .cluster
            .call(node, method, &path, &json!({"port": port}))
            .await;
        note(&context.listeners, |log| {
            log.changes += u32::from(called.is_ok_and(|(status, _)| status < 300))
        });
        context.pause(PAUSE).await;
    }
}

/// Sends requests over one connection, and opens another only after it has ended.
async fn keep_stream(context: &TestContext, id: u32) {
    let node = context.cluster.node(id);
    loop {
        let life = node.life();
        if let Some(mut stream) = connect(&context.cluster, id, STREAM_PORT).await {
            let mut response = [0; 4096];
            while stream
                .write_all(b"GET / HTTP/1.1\r\nHost: stream\r\n\r\n")
                .await
                .is_ok()
                && stream
                    .read(&mut response)
                    .await
                    .is_ok_and(|count| count > 0)
            {
                note(&context.listeners, |log| log.round_trips += 1);
                tokio::time::sleep(PAUSE).await;
            }
            let time = context.recorder.elapsed();
            // A node that is stopping closes its connections before it exits.
            tokio::time::sleep(Duration::from_secs(3)).await;
            if node.life() == life && node.runs().await {
                note(&context.listeners, |log| {
                    log.broken
                        .push(format!("the stream through node {id} ended at {time:?}"))
                });
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the violations, after the faults have ended.
pub(crate) async fn conclude(context: &TestContext) -> Vec<String> {
    let cluster = &context.cluster;
    let mut wrong = Vec::new();
    note(&context.listeners, |log| {
        wrong.append(&mut log.broken);
        wrong.extend(
            (log.changes == 0 || log.round_trips == 0)
                .then(|| "no listener changed, or no stream worked".to_owned()),
        );
    });
    for node in cluster.members() {
        for port in CHANGING_PORTS {
            let agrees = || async {
                let path = format!("/v1/listeners/port-{port}");
                let (status, _) = cluster
                    .call(node, Method::GET, &path, &json!(null))
                    .await
                    .ok()?;
                let is_open = connect(cluster, node, port).await.is_some();
                (status == if is_open { 200 } else { 404 }).then_some(())
            };
            if wait_for(TIMEOUT, agrees).await.is_none() {
                wrong.push(format!(
                    "port {port} of node {node} does not follow its listener"
                ));
            }
        }
    }
    wrong
}
