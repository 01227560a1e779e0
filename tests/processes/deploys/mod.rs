//! Tests `deploy`, and the probes, drains and marks that it consists of.

mod drains;
mod hosts;
mod marks;
mod restarts;
mod switches;
mod verdicts;

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::SeqCst};

use axum::Router;
use http::{StatusCode, Uri};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::harness::{Backend, Cluster, eventually, route};

/// A backend whose responses to `/held` wait for a permit.
struct App {
    address: String,
    state: Arc<AppState>,
    _server: Backend,
}

struct AppState {
    /// The status of `/`, which probes request.
    root_status: AtomicU16,
    status: AtomicU16,
    /// The number of requests for other paths than `/`.
    requests: AtomicU64,
    permits: Semaphore,
}

impl App {
    async fn start() -> App {
        let state = Arc::new(AppState {
            root_status: 200.into(),
            status: 200.into(),
            requests: 0.into(),
            permits: Semaphore::new(0),
        });
        let shared = Arc::clone(&state);
        let respond = async move |uri: Uri| {
            shared.requests.fetch_add(u64::from(uri != "/"), SeqCst);
            if uri == "/held" {
                shared.permits.acquire().await.unwrap().forget();
            }
            if uri == "/missing" {
                return (StatusCode::NOT_FOUND, "ok");
            }
            let status = if uri == "/" {
                &shared.root_status
            } else {
                &shared.status
            };
            (StatusCode::from_u16(status.load(SeqCst)).unwrap(), "ok")
        };
        let server = Backend::serve("127.0.0.1:0", Router::new().fallback(respond)).await;
        App {
            address: server.address.clone(),
            state,
            _server: server,
        }
    }

    fn requests(&self) -> u64 {
        self.state.requests.load(SeqCst)
    }

    /// Sends a request that stays open at this backend, which must be the service's only one.
    async fn hold(&self, cluster: &Cluster, index: usize) -> JoinHandle<u16> {
        let before = self.requests();
        let request = cluster.send(index, "/held");
        eventually("the request arrives", || async {
            (self.requests() > before).then_some(())
        })
        .await;
        request
    }
}

impl Cluster {
    /// Routes all requests to the service `shop`.
    async fn shop(&self, apps: &[&App], mut spec: Value) {
        spec["endpoints"] = apps.iter().map(|app| app.address.clone()).collect();
        self.put(0, "/v1/services/shop", &spec).await;
        self.put(0, "/v1/routes/shop?wait=live", &route("/", "shop"))
            .await;
    }

    /// Runs a command at the first node, and checks its exit status and output.
    async fn says(&self, command: &str, code: i32, parts: &[&str]) -> String {
        let (found, output) = self.command(0, command).await;
        assert!(
            found == Some(code) && parts.iter().all(|part| output.contains(part)),
            "{command}: {found:?} {output}"
        );
        output
    }

    fn send(&self, index: usize, path: &str) -> JoinHandle<u16> {
        let request = self
            .client
            .post(self.nodes[index].proxy(path))
            .timeout(raftgate_testing::wait::TIMEOUT)
            .send();
        tokio::spawn(async { request.await.unwrap().status().as_u16() })
    }

    async fn await_view(&self, index: usize, field: &str, expected: Value) {
        eventually(&format!("{field} is {expected}"), || async {
            (self.get(index, "/v1/services/shop/endpoints").await?[field] == expected).then_some(())
        })
        .await;
    }

    /// Returns the state after one round of a drain.
    async fn drain_state(&self, app: &App) -> Value {
        let body = json!({"endpoints": [{"service": "shop", "address": app.address}]});
        self.call(0, reqwest::Method::POST, "/v1/drains", &body)
            .await
            .unwrap()
            .1["state"]
            .take()
    }
}
