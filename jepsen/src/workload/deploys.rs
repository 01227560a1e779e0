//! The `deploys` workload. While the `traffic` writers run, a service moves between two backends, and its only
//! endpoint is marked now and then. POSTs reach it through a slow guard. No request may arrive at a backend that was
//! reported as drained, and no POST may arrive twice.

use std::collections::HashSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Choice, TestContext};
use crate::cluster::wait_for;

const TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(20);
/// The guard's delay for every other request, which is longer than a write and a round of a drain.
const GUARD_DELAY: Duration = Duration::from_millis(900);
/// The time for which a drained backend stays out of use.
const REST: Duration = Duration::from_millis(700);
const HOST: &str = "deploys.test";
const MARK: &str = "/v1/services/app/marks/all";
const POSTERS_PER_NODE: u32 = 3;
/// The client number from which the deploys get their seed.
const DEPLOYER: u32 = 920;

/// The observations of the backends.
#[derive(Debug, Default)]
pub(crate) struct DeployLog {
    /// The time until which each backend must get no request.
    drained_until: [Option<Instant>; 2],
    paths: HashSet<String>,
    guard_calls: u32,
    drains: u32,
    violations: Vec<String>,
}

fn log(context: &TestContext) -> MutexGuard<'_, DeployLog> {
    context
        .deploys
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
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
    let ip = context.backends.first().context("no backend")?.address.ip();
    let mut tasks = JoinSet::new();
    let mut addresses = Vec::new();
    for backend in [Some(0), Some(1), None] {
        let listener = TcpListener::bind((ip, 0)).await?;
        addresses.push(listener.local_addr()?);
        tasks.spawn(serve(context.clone(), listener, backend));
    }
    let mut deployer = Deployer {
        context,
        choice: Choice::new(context.seed, DEPLOYER),
    };
    for (path, spec) in [
        ("/v1/services/app", json!({"endpoints": [addresses[0]]})),
        ("/v1/services/guard", json!({"endpoints": [addresses[2]]})),
        (
            "/v1/policies/guard",
            json!({"externalAuth": {"backendRef": {"name": "guard"}, "timeout": "3s"},
                "intended": ["auth-without-path"]}),
        ),
        (
            "/v1/routes/app",
            json!({"hostnames": [HOST], "policies": ["guard"], "rules": [{"backendRefs": ["app"]}]}),
        ),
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
    let http = crate::http::builder(TIMEOUT, TIMEOUT).build()?;
    for index in 0..context.nodes * POSTERS_PER_NODE {
        tasks.spawn(post(context.clone(), http.clone(), index));
    }
    let mut current = 0;
    loop {
        if deployer.choice.percent(30) {
            deployer
                .call(Method::PUT, MARK, json!({"for": "10s"}))
                .await;
            deployer.drain(current, addresses[current]).await;
            deployer.call(Method::DELETE, MARK, Value::Null).await;
        } else {
            deployer.switch(addresses[1 - current]).await;
            deployer.drain(current, addresses[current]).await;
            current = 1 - current;
        }
    }
}

struct Deployer<'a> {
    context: &'a TestContext,
    choice: Choice,
}

impl Deployer<'_> {
    /// Repeats a call at random nodes until it succeeds or its precondition fails.
    async fn call(&mut self, method: Method, path: &str, body: Value) -> Value {
        loop {
            let node = 1 + self.choice.key(self.context.nodes);
            let called =
                self.context
                    .cluster
                    .call_within(node, method.clone(), path, &body, CALL_TIMEOUT);
            if let Ok((200 | 412, response)) = called.await {
                return response;
            }
            sleep(PAUSE).await;
        }
    }

    /// Changes the endpoint. The precondition keeps a delayed attempt from undoing a later switch.
    async fn switch(&mut self, address: SocketAddr) {
        loop {
            let stored = self
                .call(Method::GET, "/v1/services/app", Value::Null)
                .await;
            if stored["spec"]["endpoints"][0]["address"] == json!(address) {
                return;
            }
            let precondition =
                json!({"kind": "Service", "name": "app", "revision": stored["revision"]});
            let put = json!({"op": "put", "kind": "Service", "name": "app", "spec": {"endpoints": [address]}});
            self.call(
                Method::POST,
                "/v1/transactions",
                json!({"preconditions": [precondition], "operations": [put]}),
            )
            .await;
        }
    }

    /// Drains a backend, and lets it rest for as long as the cluster's claim holds.
    async fn drain(&mut self, backend: usize, address: SocketAddr) {
        loop {
            let started = Instant::now();
            let request = json!({"endpoints": [{"service": "app", "address": address}]});
            let drain = self.call(Method::POST, "/v1/drains", request).await;
            match drain["state"].as_str() {
                Some("drained") => {}
                // The mark has ended during a fault.
                Some("inUse") => return,
                _ => continue,
            }
            let holds_for = drain["endpoints"][0]["holdsFor"]
                .as_f64()
                .map(Duration::from_secs_f64);
            log(self.context).drained_until[backend] =
                Some(started + holds_for.unwrap_or(Duration::from_secs(3600)));
            log(self.context).drains += 1;
            sleep(REST).await;
            log(self.context).drained_until[backend] = None;
            return;
        }
    }
}

/// Runs one of the two backends, or else the guard.
async fn serve(context: TestContext, listener: TcpListener, backend: Option<usize>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let context = context.clone();
        let respond = service_fn(move |request: Request<_>| {
            let delay = note(&context, backend, request.uri().path());
            async move {
                sleep(delay).await;
                Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
            }
        });
        connections.spawn(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), respond),
        );
        while connections.try_join_next().is_some() {}
    }
}

/// Records a request, and returns the delay of its response.
fn note(context: &TestContext, backend: Option<usize>, path: &str) -> Duration {
    let mut log = log(context);
    let Some(backend) = backend else {
        log.guard_calls += 1;
        return GUARD_DELAY * (log.guard_calls % 2);
    };
    let time = context.recorder.elapsed();
    if log.drained_until[backend].is_some_and(|until| Instant::now() < until) {
        log.violations.push(format!(
            "at {time:?}, backend {backend} got {path} although it was drained"
        ));
    }
    if !log.paths.insert(path.to_owned()) {
        log.violations
            .push(format!("at {time:?}, POST {path} arrived again"));
    }
    PAUSE
}

async fn post(context: TestContext, http: reqwest::Client, client: u32) {
    let proxy = context.cluster.node(1 + client % context.nodes).proxy;
    for number in 0_u64.. {
        let request = http
            .post(format!("http://{proxy}/{client}/{number}"))
            .header("host", HOST);
        // Only the backends judge, because a fault may fail any request.
        drop(request.body("order").send().await);
        sleep(PAUSE).await;
    }
}

/// Returns the violations, after the clients have stopped.
pub(crate) fn conclude(context: &TestContext) -> Vec<String> {
    let mut log = log(context);
    let mut wrong = std::mem::take(&mut log.violations);
    wrong.truncate(10);
    wrong.extend(
        (log.drains == 0 || log.paths.is_empty())
            .then(|| "no backend was drained under load".to_owned()),
    );
    wrong
}
