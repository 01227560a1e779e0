//! The `cache` workload. While the `traffic` writers run, a slow backend's content changes, and each
//! change is purged. A read that starts after a purge has reported a node as done must not get an older
//! version from that node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use reqwest::Method;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::{Choice, TestContext};
use crate::cluster::wait_for;

const TIMEOUT: Duration = Duration::from_secs(5);
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);
/// The backend's delay for every other version, so that purges overtake fetches.
const DELAY: Duration = Duration::from_millis(150);
const HOST: &str = "cache.test";
const READERS_PER_NODE: u32 = 2;
/// The client number from which the purges get their seed.
const PURGER: u32 = 910;

/// The backend's state, and the observations of the clients.
#[derive(Debug, Default)]
pub(crate) struct CacheLog {
    version: u64,
    /// The version that each node must at least serve.
    purged: BTreeMap<u32, u64>,
    /// The number of hits at nodes that had confirmed a purge.
    hits: u32,
    violations: Vec<String>,
}

fn log(context: &TestContext) -> MutexGuard<'_, CacheLog> {
    context.cache.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) {
    let context = context.clone();
    clients.spawn(async move {
        let mut stop = context.stop.clone();
        tokio::select! {
            Err(error) = run(&context) => log(&context).violations.push(format!("{error:#}")),
            _ = stop.wait_for(|stop| *stop) => {}
        }
    });
}

async fn run(context: &TestContext) -> anyhow::Result<Infallible> {
    let address = context.backends.first().context("no backend")?.address;
    let listener = TcpListener::bind((address.ip(), 0)).await?;
    let route = json!({"hostnames": [HOST], "policies": ["cache"], "rules": [{"backendRefs": [{"name": "origin"}]}]});
    for (path, spec) in [
        (
            "/v1/services/origin",
            json!({"endpoints": [{"address": listener.local_addr()?}]}),
        ),
        (
            "/v1/policies/cache",
            json!({"cache": {"staleIfError": "1h"}}),
        ),
        ("/v1/routes/cached", route),
    ] {
        let put = || async {
            context
                .cluster
                .call(1, Method::PUT, path, &spec)
                .await
                .ok()
                .filter(|(status, _)| *status < 300)
        };
        wait_for(6 * TIMEOUT, put)
            .await
            .with_context(|| format!("PUT {path}"))?;
    }
    let mut tasks = JoinSet::new();
    tasks.spawn(change(context.clone()));
    let http = crate::http::builder(TIMEOUT, TIMEOUT).build()?;
    for index in 0..context.nodes * READERS_PER_NODE {
        tasks.spawn(read(
            context.clone(),
            http.clone(),
            1 + index % context.nodes,
        ));
    }
    loop {
        let (stream, _) = listener.accept().await?;
        let context = context.clone();
        let respond = service_fn(move |_: Request<_>| {
            let version = log(&context).version;
            async move {
                tokio::time::sleep(DELAY * (version % 2) as u32).await;
                let response = Response::builder()
                    .header("cache-control", "public, max-age=3600")
                    .header("cache-tag", "page");
                response.body(Full::new(Bytes::from(version.to_string())))
            }
        });
        tasks.spawn(async {
            drop(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), respond)
                    .await,
            )
        });
        while tasks.try_join_next().is_some() {}
    }
}

/// Changes the content, and purges it at a random node in one of the four ways.
async fn change(context: TestContext) {
    let mut choice = Choice::new(context.seed, PURGER);
    let selectors = [
        None,
        Some(("url", "/page")),
        Some(("prefix", "http://cache.test/p")),
        Some(("tag", "page")),
    ];
    loop {
        log(&context).version += 1;
        let version = log(&context).version;
        let mut body = json!({"route": "cached"});
        if let Some((name, value)) = choice.one_of(&selectors).flatten() {
            body[name] = value.into();
        }
        let called = context.cluster.call_within(
            1 + choice.key(context.nodes),
            Method::POST,
            "/v1/purges?wait=live",
            &body,
            PURGE_TIMEOUT,
        );
        if let Ok((200, result)) = called.await {
            let members = result["members"].as_array().into_iter().flatten();
            let done = members
                .filter(|it| it["live"] == true)
                .filter_map(|it| u32::try_from(it["id"].as_u64()?).ok());
            log(&context)
                .purged
                .extend(done.map(|node| (node, version)));
        }
        tokio::time::sleep(PAUSE * choice.key(5)).await;
    }
}

async fn read(context: TestContext, http: reqwest::Client, node: u32) {
    let url = format!("http://{}/page", context.cluster.node(node).proxy);
    loop {
        let least = log(&context).purged.get(&node).copied();
        if let Ok(response) = http.get(&url).header("host", HOST).send().await
            && let Some(status) = response.headers().get("cache-status").cloned()
            && let Ok(Ok(version)) = response.text().await.map(|it| it.parse::<u64>())
            && let Some(least) = least
        {
            let mut log = log(&context);
            log.hits += u32::from(status.as_bytes().starts_with(b"raftgate; hit"));
            if version < least && log.violations.len() < 10 {
                let time = context.recorder.elapsed();
                log.violations.push(format!(
                    "at {time:?}, node {node} served version {version} after it had confirmed the \
                     purge for version {least}"
                ));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the violations, after the clients have stopped.
pub(crate) fn conclude(context: &TestContext) -> Vec<String> {
    let mut log = log(context);
    let mut wrong = std::mem::take(&mut log.violations);
    wrong.extend((log.hits == 0).then(|| "no read was a hit after a confirmed purge".to_owned()));
    wrong
}
