//! The `capacity` workload. While the `traffic` writers run, every node gets far more requests than a service with
//! `capacity` can serve, some clients leave early, and the service moves between two backends.
//!
//! The backends must stay within the stated bound, and usually within the limit. In the end, no place may be in use.

use std::convert::Infallible;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use http_body_util::Empty;
use hyper::Response;
use hyper::body::Bytes;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::TestContext;
use crate::cluster::wait_for;

const TIMEOUT: Duration = Duration::from_secs(30);
const WORK: Duration = Duration::from_millis(250);
const DEPLOY_INTERVAL: Duration = Duration::from_secs(2);
const HOST: &str = "capacity.test";
const SERVICE: &str = "/v1/services/limited";
const WORKERS: usize = 4;
const LIMIT: usize = 6;
const CLIENTS_PER_NODE: u32 = 20;

/// The observations of the backends.
#[derive(Debug, Default)]
pub(crate) struct CapacityLog {
    open: usize,
    /// The number of open requests after each arrival, and its time.
    samples: Vec<(usize, Duration)>,
    failure: Option<String>,
}

fn log(context: &TestContext) -> MutexGuard<'_, CapacityLog> {
    context
        .capacity
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) {
    let context = context.clone();
    clients.spawn(async move {
        let mut stop = context.stop.clone();
        tokio::select! {
            Err(error) = run(&context) => log(&context).failure = Some(format!("{error:#}")),
            _ = stop.wait_for(|stop| *stop) => {}
        }
    });
}

async fn run(context: &TestContext) -> anyhow::Result<Infallible> {
    let ip = context.backends.first().context("no backend")?.address.ip();
    let mut tasks = JoinSet::new();
    let mut specs = Vec::new();
    for _ in 0..2 {
        let listener = TcpListener::bind((ip, 0)).await?;
        specs.push(
            json!({"endpoints": [listener.local_addr()?], "capacity": {"perEndpoint": WORKERS}}),
        );
        tasks.spawn(serve(context.clone(), listener));
    }
    let route = json!({"hostnames": [HOST], "rules": [{"backendRefs": ["limited"]}]});
    let put = async |node, path, spec: &Value| {
        let called = context
            .cluster
            .call_within(node, Method::PUT, path, spec, DEPLOY_INTERVAL)
            .await;
        called.ok().filter(|(status, _)| *status < 300)
    };
    for (path, spec) in [(SERVICE, &specs[0]), ("/v1/routes/limited", &route)] {
        wait_for(TIMEOUT, || put(1, path, spec))
            .await
            .with_context(|| format!("PUT {path}"))?;
    }
    let http = crate::http::builder(TIMEOUT, TIMEOUT).build()?;
    for client in 0..context.nodes * CLIENTS_PER_NODE {
        tasks.spawn(flood(context.clone(), http.clone(), client));
    }
    let mut round = 0;
    loop {
        sleep(DEPLOY_INTERVAL).await;
        round += 1;
        // A fault may refuse this write, and the next one then follows.
        put(
            1 + round % context.nodes,
            SERVICE,
            &specs[round as usize % 2],
        )
        .await;
    }
}

/// Runs a backend that finishes each request, even if its connection has closed.
async fn serve(context: TestContext, listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let context = context.clone();
        let respond = service_fn(move |_| tokio::spawn(work(context.clone())));
        let mut server = hyper::server::conn::http1::Builder::new();
        connections.spawn(
            server
                .half_close(true)
                .serve_connection(TokioIo::new(stream), respond),
        );
        while connections.try_join_next().is_some() {}
    }
}

async fn work(context: TestContext) -> Response<Empty<Bytes>> {
    {
        let mut log = log(&context);
        log.open += 1;
        let sample = (log.open, context.recorder.elapsed());
        log.samples.push(sample);
    }
    sleep(WORK).await;
    log(&context).open -= 1;
    Response::new(Empty::new())
}

async fn flood(context: TestContext, http: reqwest::Client, client: u32) {
    let proxy = context.cluster.node(1 + client % context.nodes).proxy;
    let patience = if client.is_multiple_of(4) {
        WORK / 2
    } else {
        25 * WORK
    };
    loop {
        // Only the backends judge, because a fault may fail any request.
        drop(
            http.get(format!("http://{proxy}/"))
                .header("host", HOST)
                .timeout(patience)
                .send()
                .await,
        );
        sleep(WORK).await;
    }
}

/// Returns the violations, after the clients have stopped and the cluster has healed.
pub(crate) async fn conclude(context: &TestContext) -> Vec<String> {
    let mut samples = std::mem::take(&mut log(context).samples);
    let mut wrong = Vec::from_iter(log(context).failure.take());
    let nodes = context.nodes as usize;
    // Each further voter can be a side of its own, with two thirds of the limit.
    let bound = LIMIT + (nodes - 1) * WORKERS + nodes;
    samples.sort();
    if let Some((open, time)) = samples.last().filter(|(open, _)| *open > bound) {
        wrong.push(format!(
            "at {time:?}, the backends had {open} requests, but the bound is {bound}"
        ));
    }
    let median = samples.get(samples.len() / 2).map_or(0, |(open, _)| *open);
    if samples.last().is_none_or(|(open, _)| *open < LIMIT) {
        wrong.push("the backends never reached their limit".into());
    } else if median > LIMIT + nodes {
        wrong.push(format!(
            "the backends usually had {median} requests, but the limit is {LIMIT}"
        ));
    }
    for node in 1..=context.nodes {
        let is_empty = || async {
            let path = format!("{SERVICE}/endpoints");
            let (_, view) = context
                .cluster
                .call(node, Method::GET, &path, &Value::Null)
                .await
                .ok()?;
            (view["queue"]["open"] == 0 && view["queue"]["waiting"] == 0).then_some(())
        };
        if wait_for(TIMEOUT, is_empty).await.is_none() {
            wrong.push(format!("node {node} still has places in use"));
        }
    }
    wrong
}
