//! Resolves hostnames and checks the health of endpoints in the background.
//!
//! [`EndpointRegistry`] stores the results, and is shared by the proxy's workers, the admin API and
//! the monitor. [`EndpointMonitor`] is a thread that follows the live table, looks up the host
//! names of endpoints, and checks their health.
//!
//! | module | purpose |
//! |---|---|
//! | `registry` | health by service and endpoint |
//! | `health` | decides whether an endpoint gets requests |
//! | `host_name` | hostnames and their addresses |
//! | `follow` | looks up a name again when its TTL expires |
//! | `checks`, `check` | schedules health checks, and runs one check |
//! | `probe` | checks an endpoint once, for a deploy |

mod check;
mod checks;
mod follow;
pub(super) mod health;
pub(super) mod host_name;
pub(super) mod probe;
pub(super) mod registry;

use std::collections::{HashMap, HashSet};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use raftgate_base::time;
use raftgate_observe::CounterVec;
use raftgate_table::{Certificate, Live, MonitoredServices, Service, Snapshot};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use self::checks::{EndpointChecks, FirstResults, Pace};
use self::follow::{Resolvers, follow};
use self::host_name::HostName;
pub use self::registry::{EndpointRegistry, EndpointStatus};

use self::check::Check;
use self::probe::{Checker, Job};
use super::addresses::{EndpointId, Target, resolve};
use super::service::{Key, key_of};
use super::tls::TlsClients;
use crate::dns::Resolver;

/// The maximum number of concurrent operating system lookups, each of which blocks a thread.
const SYSTEM_LOOKUPS_MAX: usize = 128;
/// The interval at which `/etc/resolv.conf` and `/etc/hosts` are checked for changes.
const FILES_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between processing successive changes to the table or to hostnames.
const CHANGES_INTERVAL: Duration = Duration::from_millis(20);
/// The number of probes that can wait for the monitor's thread.
const PROBES_MAX: usize = 256;
/// The maximum time for which the first round of checks may delay readiness.
const FIRST_ROUND_MAX: Duration = Duration::from_secs(1);

/// The running monitor. Dropping it ends its thread.
#[derive(Debug)]
pub struct EndpointMonitor {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl EndpointMonitor {
    /// Starts the thread, which follows the services of `live`. A registry can have only one
    /// monitor. Checks use the TLS settings of `clients`, and their connections are counted in
    /// `connects`.
    ///
    /// # Errors
    ///
    /// Fails if the thread or its runtime cannot be created, or if the registry already has a
    /// monitor.
    pub fn start(
        live: Arc<Live>,
        registry: Arc<EndpointRegistry>,
        clients: Arc<TlsClients>,
        connects: CounterVec,
    ) -> io::Result<EndpointMonitor> {
        let new_names = registry.new_names.lock().take();
        let new_names =
            new_names.ok_or_else(|| io::Error::other("the registry already has a monitor"))?;
        let (prober, probes) = mpsc::channel(PROBES_MAX);
        registry.prober.get_or_init(|| prober);
        let resolver = Resolver::from_system();
        if has_checks(live.load().monitored_services()) {
            registry.set_first_round(Some(time::now() + FIRST_ROUND_MAX));
        }
        let (stop, stopped) = oneshot::channel();
        let (started, starting) = std::sync::mpsc::channel();
        let clock = time::ThreadClock::current();
        let run = move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.max_blocking_threads(SYSTEM_LOOKUPS_MAX);
            let runtime = match clock.runtime(&mut builder) {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(Err(error))),
            };
            drop(started.send(Ok(())));
            let monitor = Monitor {
                live,
                registry: Arc::clone(&registry),
                checker: Rc::new(Checker {
                    registry,
                    clients,
                    connects,
                    budget: Rc::default(),
                }),
                resolvers: Rc::new(Resolvers::new(resolver)),
                pace: Rc::default(),
                table: MonitoredServices::default(),
                services: HashMap::new(),
                on_trial: HashSet::new(),
            };
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = monitor.run(new_names, probes) => {}
                }
            });
            // Operating system lookups cannot be cancelled, so do not wait for them.
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new()
            .name("endpoints".into())
            .spawn(run)?;
        starting
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the thread ended")))?;
        Ok(EndpointMonitor {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for EndpointMonitor {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the endpoint monitor panicked");
        }
    }
}

struct Monitor {
    live: Arc<Live>,
    registry: Arc<EndpointRegistry>,
    checker: Rc<Checker>,
    resolvers: Rc<Resolvers>,
    pace: Rc<Pace>,
    /// The services of the most recently processed table.
    table: MonitoredServices,
    services: HashMap<Key, MonitoredService>,
    /// The keys of the trials' versions in `services`.
    on_trial: HashSet<Key>,
}

/// A service whose endpoints are monitored.
struct MonitoredService {
    service: Arc<Service>,
    certificate: Option<Arc<Certificate>>,

    /// Keeps the names in use, so that they are resolved before the first request.
    names: Vec<Arc<HostName>>,
    checks: HashMap<EndpointId, EndpointChecks>,
    first_results: Rc<FirstResults>,
}

impl Monitor {
    async fn run(
        mut self,
        mut new_names: mpsc::UnboundedReceiver<Weak<HostName>>,
        mut probes: mpsc::Receiver<Job>,
    ) {
        let mut published = self.live.published();
        let mut name_changes = self.registry.names.subscribe();
        let mut files = tokio::time::interval(FILES_INTERVAL);
        files.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        published.mark_changed();
        loop {
            tokio::select! {
                Some(name) = new_names.recv() => {
                    spawn_local(follow(name, Arc::clone(&self.registry.names), Rc::clone(&self.resolvers)));
                }
                Some((probe, result)) = probes.recv() => {
                    let checker = Rc::clone(&self.checker);
                    spawn_local(async move { result.send(checker.probe(&probe).await) });
                }
                changed = published.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.follow_table();
                    tokio::time::sleep(CHANGES_INTERVAL).await;
                }
                Ok(()) = name_changes.changed() => {
                    self.follow_names();
                    tokio::time::sleep(CHANGES_INTERVAL).await;
                }
                () = tokio::time::sleep(CHANGES_INTERVAL), if self.registry.awaits_first_checks() => {
                    // When a name resolves to new addresses, further checks are started.
                    if self.has_all_results() && matches!(name_changes.has_changed(), Ok(false)) {
                        self.registry.set_first_round(None);
                    }
                }
                _ = files.tick() => self.resolvers.renew(),
            }
        }
    }

    /// Returns true if every health-checked endpoint has been checked at least once.
    fn has_all_results(&self) -> bool {
        self.services
            .values()
            .flat_map(|service| service.checks.values())
            .all(|checks| checks.has_result.get())
    }

    /// Applies the changes in the current table.
    fn follow_table(&mut self) {
        let table = self.live.load();
        let current = table.monitored_services().clone();
        let known = std::mem::replace(&mut self.table, current.clone());
        for (name, service) in current.changes_since(&known) {
            match service {
                Some(service) => {
                    self.update(service, table.client_certificate(service).ok().flatten())
                }
                None => self.forget(&(name.clone(), None)),
            }
        }
        self.follow_trials(&table);
        // A client certificate or an option may change even if the `Service` value does not.
        let certificate_of = |known: &MonitoredService| {
            table
                .table_of(&known.service.id)
                .client_certificate(&known.service)
                .ok()
                .flatten()
                .cloned()
        };
        let changed = self
            .services
            .values()
            .filter(|known| certificate_of(known) != known.certificate);
        let changed: Vec<_> = changed
            .map(|known| (Arc::clone(&known.service), certificate_of(known)))
            .collect();
        for (service, certificate) in changed {
            self.update(&service, certificate.as_ref());
        }
    }

    /// Applies the changes in the trials' own versions of services.
    fn follow_trials(&mut self, current: &Snapshot) {
        let mut wanted = HashSet::new();
        for tried in current.trial_tables() {
            let monitored = tried.table.monitored_services();
            for service in tried
                .services()
                .filter(|it| monitored.contains(&it.id.name))
            {
                let key = key_of(&service.id);
                if self
                    .services
                    .get(&key)
                    .is_none_or(|it| it.service != *service)
                {
                    self.update(
                        service,
                        tried.table.client_certificate(service).ok().flatten(),
                    );
                }
                wanted.insert(key);
            }
        }
        for key in &std::mem::replace(&mut self.on_trial, wanted) {
            if !self.on_trial.contains(key) {
                self.forget(key);
            }
        }
    }

    /// Applies changes to the addresses of hostnames.
    fn follow_names(&mut self) {
        let with_names = self
            .services
            .values()
            .filter(|known| !known.names.is_empty() && !known.checks.is_empty());
        let with_names: Vec<_> = with_names
            .map(|known| (Arc::clone(&known.service), known.certificate.clone()))
            .collect();
        for (service, certificate) in with_names {
            self.update(&service, certificate.as_ref());
        }
    }

    fn forget(&mut self, key: &Key) {
        if let Some(known) = self.services.remove(key) {
            known
                .checks
                .values()
                .for_each(|checks| checks.health.forget_checks());
            drop(known.checks);
            self.registry.forget(&known.service.id);
        }
    }

    /// Updates the monitoring of a service that is new or changed, or whose hostnames have new
    /// addresses.
    fn update(&mut self, service: &Arc<Service>, certificate: Option<&Arc<Certificate>>) {
        let key = key_of(&service.id);
        if self.services.get(&key).is_some_and(|known| {
            known.service.id != service.id || service.spec.health_check().active.is_none()
        }) {
            self.forget(&key);
        }
        let (resolved, names) = resolve(service.endpoints(), &self.registry.names);
        let known = self.services.remove(&key);

        let is_same = known.as_ref().is_some_and(|known| {
            has_same_checks(&known.service, service) && known.certificate.as_ref() == certificate
        });
        let first_results = known
            .as_ref()
            .filter(|_| is_same)
            .map(|known| Rc::clone(&known.first_results))
            .unwrap_or_default();
        let mut running = known.map(|known| known.checks).unwrap_or_default();
        let mut checks = HashMap::new();
        if let Some(policy) = &service.spec.health_check().active {
            for endpoint in resolved {
                let endpoint_checks = match running.remove(&endpoint.id).filter(|_| is_same) {
                    Some(endpoint_checks) => endpoint_checks,
                    None => {
                        let health = self.registry.health(service, &endpoint.id);
                        EndpointChecks::start(
                            self.checker
                                .endpoint(service, certificate, &endpoint, policy),
                            Check::of(policy, &service.spec),
                            health,
                            Rc::clone(&self.pace),
                            Rc::clone(&first_results),
                        )
                    }
                };
                checks.insert(endpoint.id, endpoint_checks);
            }
        }
        let monitored = MonitoredService {
            service: Arc::clone(service),
            certificate: certificate.cloned(),
            names,
            checks,
            first_results,
        };
        self.services.insert(key, monitored);
    }
}

fn has_checks(services: &MonitoredServices) -> bool {
    let none = MonitoredServices::default();
    let mut all = services
        .changes_since(&none)
        .filter_map(|(_, service)| service);
    all.any(|service| service.spec.health_check().active.is_some())
}

/// Returns true if the checks of both services send the same requests in the same way.
fn has_same_checks(one: &Service, other: &Service) -> bool {
    let settings = |service: &Service| {
        (
            service.spec.protocol,
            service.spec.tls.clone(),
            service.spec.alt_names.clone(),
            service.spec.proxy_protocol,
            service.spec.expected_body.clone(),
            service.spec.health_check().active.clone(),
        )
    };
    settings(one) == settings(other)
}

fn at_port(target: Target, port: Option<u16>) -> Target {
    match (target, port) {
        (Target::Address(address), Some(port)) => Target::Address((address.ip(), port).into()),
        (Target::Resolved(address, name), Some(port)) => {
            Target::Resolved((address.ip(), port).into(), name)
        }
        (Target::Name(name, _), Some(port)) => Target::Name(name, port),
        (target, None) | (target @ Target::Socket(_), _) => target,
    }
}
