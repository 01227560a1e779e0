//! A surge that the user can start, against a backend with two workers, without and with `capacity`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use raftgate_api::Transaction;
use raftgate_identity::tls::ClientFiles;
use reqwest::Method;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::interval;

use super::backend::{Backend, Behaviour};
use super::nodes::Nodes;
use super::screen::Screen;
use crate::client::{self, Client};
use crate::configure::stored::put;

const HOST: &str = "kitchen.example.com";
const WORKERS: u32 = 2;
const WORK: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(2);
/// The requests per second that the workers can serve.
const CAPACITY: u32 = 10;
const SECONDS: u32 = 10;

/// The backend, and the server whose requests start a surge.
pub(super) struct Surge {
    backend: Backend,
    workers: Arc<Semaphore>,
    pub(super) button: Backend,
    pressed: Arc<Notify>,
    /// The service with its `capacity`.
    pub(super) file: PathBuf,
    proxies: Vec<SocketAddr>,
    admin: Client,
}

impl Surge {
    /// Starts the servers. The cluster gets the service only with the first surge.
    pub(super) async fn prepare(nodes: &Nodes) -> anyhow::Result<Surge> {
        let workers = Arc::new(Semaphore::new(WORKERS as usize));
        let backend = Behaviour {
            delay: WORK,
            workers: Some(Arc::clone(&workers)),
            ..Behaviour::default()
        };
        let backend = Backend::start_with(backend).await?;
        let button = Behaviour::default();
        let file = nodes.dir().join("capacity.yaml");
        let spec = format!(
            "  endpoints: [{}]\n  capacity: {{perEndpoint: {WORKERS}}}\n",
            backend.address
        );
        std::fs::write(
            &file,
            format!("kind: Service\nname: kitchen\nspec:\n{spec}"),
        )?;
        Ok(Surge {
            backend,
            workers,
            pressed: Arc::clone(&button.called),
            button: Backend::start_with(button).await?,
            file,
            proxies: nodes.iter().map(|node| node.proxy).collect(),
            admin: nodes.node(0).client()?,
        })
    }

    /// Runs a surge for each request to the button.
    pub(super) async fn play(&self, screen: &Screen) -> Infallible {
        loop {
            self.pressed.notified().await;
            if let Err(error) = self.run(screen).await {
                screen.say(format!("\nthe surge has failed: {error:#}"));
            }
        }
    }

    async fn run(&self, screen: &Screen) -> anyhow::Result<()> {
        self.publish().await.context("cannot create the service")?;
        screen.say(format!(
            "\nsurge: the service kitchen serves {CAPACITY} requests per second, and gets three times as many"
        ));
        // The backend may still be working for the clients of the previous surge.
        drop(self.workers.acquire_many(WORKERS).await?);
        self.send(CAPACITY / 2, 3).await?;
        let served = self.send(3 * CAPACITY, SECONDS).await?;
        let percent = (100 * served / (CAPACITY * SECONDS)).min(100);
        screen.say(format!(
            "surge: {percent}% of the capacity has reached a client; see `raftgate status`"
        ));
        Ok(())
    }

    /// Creates the route, and the service unless the user has applied it.
    async fn publish(&self) -> anyhow::Result<()> {
        let route = json!({"hostnames": [HOST], "rules": [{"backendRefs": ["kitchen"]}]});
        let mut operations = vec![put("Route", "kitchen", route)];
        if self
            .admin
            .get::<raftgate_api::Resource>("/v1/services/kitchen")
            .await
            .is_err()
        {
            operations.push(put(
                "Service",
                "kitchen",
                json!({"endpoints": [self.backend.address]}),
            ));
        }
        let transaction = Transaction {
            preconditions: Vec::new(),
            operations,
        };
        self.admin
            .write(Method::POST, "/v1/transactions?wait=live", &transaction)
            .await?;
        Ok(())
    }

    /// Sends requests through all nodes at a fixed rate, and returns the number of successes.
    async fn send(&self, rate: u32, seconds: u32) -> anyhow::Result<u32> {
        let http = client::builder(&ClientFiles::default())?
            .timeout(PATIENCE)
            .build()?;
        let mut ticks = interval(Duration::from_secs(1) / rate);
        let mut requests = JoinSet::new();
        for proxy in self.proxies.iter().cycle().take((rate * seconds) as usize) {
            ticks.tick().await;
            let request = http
                .get(format!("http://{proxy}/"))
                .header("host", HOST)
                .send();
            requests.spawn(async {
                u32::from(
                    request
                        .await
                        .is_ok_and(|response| response.status().is_success()),
                )
            });
        }
        Ok(requests.join_all().await.into_iter().sum())
    }
}
