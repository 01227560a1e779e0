//! The shop of `demo --traffic`: a few services under load, with an endpoint that is down, a
//! change that makes a route fail, and one that loses a host. `shop.yaml` has the resources.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::future::join_all;
use itertools::Itertools as _;
use raftgate_api::{ConfigItem, Transaction};
use raftgate_identity::tls::{Authority, ClientFiles, Subject};
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::backend::{Backend, Behaviour};
use super::nodes::Nodes;
use super::screen::Screen;
use crate::client::{self, Client};
use crate::configure::stored::put;

const CHANGES: &str = include_str!("shop.yaml");
/// The files that the user can try.
const TRIALS: [(&str, &str); 2] = [
    ("good.yaml", include_str!("good.yaml")),
    ("bad.yaml", include_str!("bad.yaml")),
];
const API_KEY: &str = "the-key-of-the-demo-partner-0123456789";
const CERTIFICATE_DAYS: u32 = 10;
const CLIENTS: usize = 9;

/// The name, the typical delay in milliseconds and the share of failures of each backend.
const BACKENDS: [(&str, u64, f64); 7] = [
    ("fast-1", 4, 0.0),
    ("fast-2", 6, 0.0),
    ("medium-1", 25, 0.0),
    ("medium-2", 30, 0.0),
    ("medium-3", 90, 0.0),
    ("flaky", 160, 0.4),
    ("broken", 4, 0.8),
];

/// The weight, method, host and path of each kind of request. `#` stands for a number.
const REQUESTS: [(usize, Method, &str, &str); 8] = [
    (4, Method::GET, "www.example.com", "/"),
    (28, Method::GET, "shop.example.com", "/catalog/items/#"),
    (20, Method::GET, "api.example.com", "/search?q=#"),
    (14, Method::GET, "eu.cdn.example.com", "/images/#.webp"),
    (10, Method::GET, "shop.example.com", "/checkout/#"),
    (16, Method::POST, "shop.example.com", "/checkout/#/pay"),
    (7, Method::GET, "partners.example.com", "/v2/stock/#"),
    (1, Method::GET, "shop.example.com", "/catalogue/#"),
];

/// One revision of the shop.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Change {
    message: String,
    #[serde(default)]
    after_seconds: u64,
    items: Vec<ConfigItem>,
}

/// The running shop, which stops when this value is dropped.
pub(super) struct Shop {
    _backends: Vec<Backend>,
    /// A socket that reserves a port but refuses connections.
    _closed: TcpSocket,
    _load: JoinSet<()>,
    /// The changes that are not applied yet.
    later: Vec<Change>,
    admin: Client,
}

impl Shop {
    /// Starts the backends, applies the first changes, and starts the load.
    pub(super) async fn start(nodes: &Nodes) -> anyhow::Result<Shop> {
        let closed = TcpSocket::new_v4()?;
        closed.bind(([127, 0, 0, 1], 0).into())?;
        let mut values = secrets()?;
        values.push(("closed", closed.local_addr()?.to_string()));
        let mut backends = Vec::new();
        for (name, millis, failure_share) in BACKENDS {
            let backend = Backend::start_with(Behaviour {
                delay: Duration::from_millis(millis),
                failure_share,
                ..Behaviour::default()
            });
            let backend = backend.await?;
            values.push((name, backend.address.to_string()));
            backends.push(backend);
        }
        for (name, text) in TRIALS {
            std::fs::write(nodes.dir().join(name), filled(text, &values))?;
        }
        let changes = changes(&values)?.into_iter();
        let (first, later): (Vec<_>, _) = changes.partition(|it| it.after_seconds == 0);
        let admin = nodes.node(0).client()?;
        for change in &first {
            apply(&admin, change).await?;
        }
        let http = client::builder(&ClientFiles::default())?.timeout(Duration::from_secs(5));
        let mut load = JoinSet::new();
        load.spawn(generate_load(
            http.build()?,
            nodes.iter().map(|node| node.proxy).collect(),
        ));
        Ok(Shop {
            _backends: backends,
            _closed: closed,
            _load: load,
            later,
            admin,
        })
    }

    /// Applies the remaining changes at their times, and then waits until it is cancelled.
    pub(super) async fn play(&self, screen: &Screen) -> Infallible {
        for change in &self.later {
            sleep(Duration::from_secs(change.after_seconds)).await;
            let risks = risks(&self.admin, change).await;
            screen.say(match apply(&self.admin, change).await {
                Ok(revision) => format!("\nrevision {revision}: {}{risks}", change.message),
                Err(error) => format!("\n{error:#}"),
            });
        }
        std::future::pending().await
    }
}

/// Returns the API key, and a certificate that expires soon.
fn secrets() -> anyhow::Result<Vec<(&'static str, String)>> {
    let root = Authority::create(CERTIFICATE_DAYS)?;
    let subject = Subject::Node {
        cluster: "demo",
        id: 1,
        hosts: &["partners.example.com".to_owned()],
    };
    let issued = Authority::load(&root.certificate, &root.key)?.issue(subject, CERTIFICATE_DAYS)?;
    Ok(vec![
        ("key", API_KEY.to_owned()),
        ("certificate", issued.certificate.clone()),
        ("private-key", issued.key.to_string()),
    ])
}

/// Replaces the names in braces with their values.
fn filled(text: &str, values: &[(&str, String)]) -> String {
    let fill = |text: String, (name, value): &(&str, String)| {
        text.replace(&format!("\"{{{name}}}\""), &json!(value).to_string())
    };
    values.iter().fold(text.to_owned(), fill)
}

fn changes(values: &[(&str, String)]) -> anyhow::Result<Vec<Change>> {
    let text = filled(CHANGES, values);
    let mut changes: serde_norway::Value = serde_norway::from_str(&text)?;
    changes.apply_merge()?;
    Ok(serde_norway::from_value(changes)?)
}

impl Change {
    fn transaction(&self) -> Transaction {
        let operations = self
            .items
            .iter()
            .map(|item| put(&item.kind, &item.name, item.spec.clone()));
        Transaction {
            preconditions: Vec::new(),
            operations: operations.collect(),
        }
    }
}

/// Returns the lines with which `apply` would have asked for a confirmation.
async fn risks(admin: &Client, change: &Change) -> String {
    let path = "/v1/transactions?dryRun=true&impact=1h";
    let preview = admin.write(Method::POST, path, &change.transaction()).await;
    let risks = preview
        .into_iter()
        .flat_map(|preview| preview.impact)
        .flat_map(|impact| impact.risks);
    risks
        .map(|risk| {
            format!("\n  predicted: {risk}\n  `raftgate status` and the console will report it")
        })
        .join("")
}

async fn apply(admin: &Client, change: &Change) -> anyhow::Result<u64> {
    let admin = admin.with_message(&change.message);
    let body = change.transaction();
    let path = "/v1/transactions?wait=live&allowGuardLoss=true";
    let written = admin.write(Method::POST, path, &body).await;
    let written = written.with_context(|| format!("cannot apply {:?}", change.message))?;
    Ok(written.revision.0)
}

/// Sends about 100 requests per second, at a rate that drifts.
async fn generate_load(http: reqwest::Client, proxies: Vec<SocketAddr>) {
    let weighted = (REQUESTS.into_iter()).flat_map(|it| std::iter::repeat_n(it.clone(), it.0));
    let weighted = weighted.collect_vec();
    let started = Instant::now();
    let client = async |proxy: &SocketAddr| {
        while let Some((_, method, host, path)) = fastrand::choice(&weighted) {
            let path = path.replace('#', &fastrand::u16(1..60).to_string());
            let request = http.request(method.clone(), format!("http://{proxy}{path}"));
            let mut request = request.header("host", *host);
            if host.starts_with("partners.") {
                request = request.header("x-api-key", API_KEY);
            }
            // Failures are part of the demo, and the user may have killed the node.
            if let Ok(response) = request.send().await {
                let _ = response.bytes().await;
            }
            let drift = (started.elapsed().as_secs_f64() / 17.0).sin();
            sleep(Duration::from_secs_f64(0.06 + 0.015 * drift)).await;
        }
    };
    let clients = proxies.iter().cycle().take(CLIENTS).map(client);
    join_all(clients.collect_vec()).await;
}
