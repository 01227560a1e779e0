//! Clients for service registries.
//!
//! Whenever a service's instances may have changed, its client reports either the complete set or
//! an error. The clients do not decide how a report affects requests.

mod consul;
mod dns;
mod dns_secured;
mod etcd;
mod etcd_values;
mod eureka;
mod nacos;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use raftgate_base::backoff::{Backoff, jittered};
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::spec::{
    DiscoverySpec, DropGuard, Instance, Registry, RegistryServers, RouteTemplate, Secret,
    ServerAddress, parse_discovery,
};
use raftgate_model::{Kind, Name, Revision};
use raftgate_table::{Live, ServiceId};
use raftgate_upstream::{Connector, ServerProtocol};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// The interval between pings, and the timeout for each ping.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The message size limit. It is high because one message can list thousands of instances.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

const RETRY_FIRST: Duration = Duration::from_millis(500);
/// The amount that each service adds to the maximum retry delay, which is clamped to the two bounds
/// below. With few services, the delay is short, so a recovered registry is noticed quickly. With
/// many services, the longer delay limits the load on an overloaded registry.
const RETRY_PER_SERVICE: Duration = Duration::from_millis(100);
const RETRY_LONGEST_MIN: Duration = Duration::from_secs(3);
const RETRY_LONGEST_MAX: Duration = Duration::from_secs(30);

/// A pseudo service name that requests the names of all services.
pub(super) const NAMES: &str = "";

/// A `Discovery` of a type that this crate follows.
pub(super) struct Settings {
    pub(super) client: Registry,
    pub(super) guard: DropGuard,
    pub(super) routes: Option<RouteTemplate>,
}

impl Settings {
    pub(super) fn read(document: &serde_json::Value) -> Option<Settings> {
        let DiscoverySpec {
            registry,
            guard,
            routes,
        } = parse_discovery(document).ok()?.spec;
        let is_followed = !matches!(registry, Registry::Kubernetes(_) | Registry::Docker(_));
        is_followed.then_some(Settings {
            client: registry,
            guard,
            routes,
        })
    }
}

/// The result of querying a registry for one service.
#[derive(Debug)]
pub(super) struct Report {
    /// The service's name in the registry.
    pub(super) service: String,
    /// All instances of the service, or the reason why they are currently unknown.
    pub(super) result: Result<Found, String>,
}

/// The context that a registry client runs in.
#[derive(Clone)]
pub(super) struct Access {
    /// The name of the `Discovery` resource.
    pub(super) name: Name,
    pub(super) created_revision: Revision,
    pub(super) live: Arc<Live>,
    /// The services to follow, by their names in the registry.
    pub(super) services: watch::Receiver<BTreeSet<String>>,
    pub(super) reports: mpsc::Sender<Report>,
}

/// The instances that a registry lists for a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Found {
    pub(super) instances: Vec<Instance>,
    /// A description of the entries that cannot be used, if any.
    pub(super) problem: Option<String>,
}

impl From<Vec<Instance>> for Found {
    fn from(instances: Vec<Instance>) -> Found {
        Found {
            instances,
            problem: None,
        }
    }
}

/// Removes the brackets that some frameworks put around a registered IPv6 address.
fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host)
}

/// Builds a gRPC client that connects lazily to the configured port plus `port_offset`.
fn grpc_client(connector: Connector, port_offset: u16) -> Grpc<Channel> {
    // The address is a placeholder, because the connector chooses the server.
    let endpoint = Endpoint::from_static("http://registry")
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    let channel = endpoint
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(service_fn(move |_: Uri| {
            let connector = connector.clone();
            async move {
                connector
                    .connect(port_offset, ServerProtocol::Http2)
                    .await
                    .map(TokioIo::new)
            }
        }));
    Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Adds the server's address to `error`. Also adds `advice` if the server does not appear to
/// support gRPC.
fn grpc_error(server: &ServerAddress, error: String, advice: &str) -> String {
    match error.contains("http2 error") {
        true => format!("{server} does not respond with gRPC: {advice} ({error})"),
        // Connection errors already name the server.
        false if error.contains(&server.host) => error,
        false => format!("{server}: {error}"),
    }
}

/// Follows the requested services until the future is dropped.
pub(super) async fn follow(client: Registry, access: Access) {
    match client {
        Registry::Eureka(eureka) => eureka::follow(&eureka, access).await,
        Registry::Consul(consul) => consul::follow(consul, access).await,
        Registry::Etcd(etcd) => etcd::follow(etcd, access).await,
        Registry::Nacos(nacos) => nacos::follow(nacos, access).await,
        Registry::Dns(dns) => dns::follow(dns, access).await,
        // These have their own controllers.
        Registry::Kubernetes(_) | Registry::Docker(_) => {}
    }
}

impl Access {
    /// Sends a report for `service`. A closed channel is ignored, because this client is then about
    /// to stop.
    async fn report(&self, service: &str, result: Result<Found, String>) {
        let _ = self
            .reports
            .send(Report {
                service: service.to_owned(),
                result,
            })
            .await;
    }

    /// Decrypts a secret of the `Discovery` resource.
    fn open(&self, field: &'static str, secret: &Secret) -> Result<String, String> {
        let Secret::Sealed(sealed) = secret else {
            return Err(format!("/{field} is not stored"));
        };
        let location = SecretLocation {
            kind: Kind::Discovery,
            name: &self.name,
            field,
        };
        let plain = self
            .live
            .keyring()
            .open(location, sealed)
            .map_err(|error| format!("/{field}: {error}"))?;
        Ok(String::from_utf8_lossy(&plain).into_owned())
    }

    fn connector(&self, servers: &RegistryServers) -> Connector {
        let id = ServiceId {
            name: self.name.clone(),
            created_revision: self.created_revision,
        };
        Connector::new(servers.clone(), id, Arc::clone(&self.live))
    }

    /// Runs one `follow` task per requested service, and aborts it when the service is no longer
    /// needed.
    async fn each_service<F: Future<Output = ()> + Send + 'static>(
        mut self,
        follow: impl Fn(Access, String) -> F,
    ) {
        let mut tasks = JoinSet::new();
        let mut running = BTreeMap::new();
        loop {
            let wanted = self.services.borrow_and_update().clone();
            running.retain(|service, task: &mut tokio::task::AbortHandle| {
                let is_wanted = wanted.contains(service);
                if !is_wanted {
                    task.abort();
                }
                is_wanted
            });
            for service in wanted {
                running
                    .entry(service.clone())
                    .or_insert_with(|| tasks.spawn(follow(self.clone(), service)));
            }
            if self.services.changed().await.is_err() {
                return;
            }
            while tasks.try_join_next().is_some() {}
        }
    }
}

/// Exponential backoff that starts at half a second. Jitter prevents tasks from retrying in
/// lockstep.
#[derive(Debug, Default)]
struct Retry {
    failures: u32,
}

impl Retry {
    fn reset(&mut self) {
        self.failures = 0;
    }

    async fn wait(&mut self, access: &Access) {
        let services = u32::try_from(access.services.borrow().len()).unwrap_or(u32::MAX);
        let limit = RETRY_PER_SERVICE
            .saturating_mul(services)
            .clamp(RETRY_LONGEST_MIN, RETRY_LONGEST_MAX);
        let longest = Backoff::new(RETRY_FIRST, limit).delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        tokio::time::sleep(jittered(longest / 2, longest, fastrand::f64())).await;
    }
}
