//! Backends in the test's process.

use axum::Router;
use axum::extract::State;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// Stops listening when it is dropped.
pub(crate) struct Backend {
    pub(crate) address: String,
    task: JoinHandle<()>,
}

impl Backend {
    /// One that answers every request with its name.
    pub(crate) async fn start(name: &'static str) -> Backend {
        Backend::start_at("127.0.0.1:0", name).await
    }

    pub(crate) async fn start_at(address: &str, name: impl Into<String>) -> Backend {
        let answer = |State(name): State<String>| async move { name };
        Backend::serve(
            address,
            Router::new().fallback(answer).with_state(name.into()),
        )
        .await
    }

    pub(crate) async fn serve(address: &str, router: Router) -> Backend {
        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Backend { address, task }
    }

    pub(crate) fn service(&self) -> Value {
        json!({"endpoints": [{"address": self.address}]})
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}
