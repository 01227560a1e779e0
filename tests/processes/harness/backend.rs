//! HTTP backends that run in the test process.

use axum::Router;
use axum::extract::State;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// An HTTP backend that stops listening when it is dropped.
pub(crate) struct Backend {
    pub(crate) address: String,
    task: JoinHandle<()>,
    socket: socket2::Socket,
}

impl Backend {
    /// Starts a backend whose responses never end.
    pub(crate) async fn endless() -> Backend {
        let body = async || {
            axum::body::Body::from_stream(futures_util::stream::pending::<std::io::Result<String>>())
        };
        Backend::serve("127.0.0.1:0", Router::new().fallback(body)).await
    }

    /// Starts a backend that responds to every request with `name`.
    pub(crate) async fn start(name: &'static str) -> Backend {
        Backend::start_at("127.0.0.1:0", name).await
    }

    pub(crate) async fn start_at(address: &str, name: impl Into<String>) -> Backend {
        let respond = |State(name): State<String>| async move { name };
        Backend::serve(
            address,
            Router::new().fallback(respond).with_state(name.into()),
        )
        .await
    }

    pub(crate) async fn serve(address: &str, router: Router) -> Backend {
        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let socket = socket2::SockRef::from(&listener).try_clone().unwrap();
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Backend {
            address,
            task,
            socket,
        }
    }

    pub(crate) fn service(&self) -> Value {
        json!({"endpoints": [{"address": self.address}]})
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
        // The task ends later. Until then, its socket would accept connections, and then reset them.
        drop(self.socket.shutdown(std::net::Shutdown::Both));
    }
}
