//! Opens, changes and closes ports as the `Listener` resources change. Each port fails alone, and
//! is tried again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::descriptors;
use raftgate_config::ListenerConfig;
use raftgate_model::Name;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_proxy::ProxyHandle;
use raftgate_table::{ListenerFailure, ListenerResources, NodeListeners, Snapshot, UdpProblem};
use tokio::time::Instant;
use tracing::{info, warn};

use super::addresses::{Group, Port, Site, by_name};
use super::inherited::Inherited;
use super::listener_plan::{Limits, Plan, aim, failure};
use super::{Server, ServerError, explain};

const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest delay, which leaves time to bind a free port within 30 s.
const RETRY_MAX: Duration = Duration::from_secs(25);

/// The ports that resources have opened.
#[derive(Debug, Default)]
pub(super) struct Resources {
    pub(super) sites: BTreeMap<Port, Site>,
    /// The sockets of the old process, until the first table has been followed.
    pub(super) inherited: Inherited,
    /// The resources of the latest attempt.
    followed: ListenerResources,
    /// The time of the next attempt and the delay before it, if a port is unavailable.
    retry: Option<(Instant, Duration)>,
    /// The port that clients use for the oldest HTTPS resource.
    https_port: Option<u16>,
    /// The [`Plan::losers`] of the latest attempt.
    losers: Vec<(Name, bool)>,
}

impl Resources {
    /// Waits until a port should be tried again.
    pub(super) async fn retry_due(&self) {
        match self.retry {
            Some((at, _)) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Closes the ports that `listeners` need.
    pub(super) async fn make_room(
        &mut self,
        proxy: &mut ProxyHandle,
        listeners: &[ListenerConfig],
    ) {
        for listener in listeners {
            if let Some(site) = self.sites.remove(&Port::of(listener)) {
                site.close(proxy).await;
            }
        }
    }

    /// Opens a port or changes its options. `room` is the number of ports that may be open.
    fn open(
        &mut self,
        proxy: &mut ProxyHandle,
        group: Group,
        workers: usize,
        room: usize,
    ) -> Result<(), String> {
        let address = group.address();
        let port = group.port();
        let describe = |error| match error {
            ServerError::Bind { source, .. } => format!("cannot bind {address}: {source}"),
            ServerError::Tls { source, .. } => source.to_string(),
            other => other.to_string(),
        };
        let site = match self.sites.get(&port) {
            Some(old) if old.listeners == group.listeners => {
                return Ok(());
            }
            Some(old) => group
                .replacing(old)
                .inspect(|it| it.apply(proxy))
                .map_err(describe)?,
            None if self.sites.len() >= room => {
                return Err(
                    "the ports would use more than half of the open file limit; raise it"
                        .to_owned(),
                );
            }
            None => {
                let (site, bound) = group.bind(workers, &mut self.inherited).map_err(describe)?;
                bound
                    .listen()
                    .map_err(|it| format!("cannot listen on {address}: {}", it.source))?;
                proxy.listen(bound);
                info!(%address, "port opened");
                site
            }
        };
        self.sites.insert(port, site);
        Ok(())
    }
}

impl Server {
    /// Follows a new table.
    pub(super) async fn follow_table(&mut self) {
        let table = self.live.load();
        let is_same = |(name, had): &(Name, bool)| table.has_own_rules(name.as_str()) == *had;
        if table.listener_resources().ptr_eq(&self.resources.followed)
            && self.resources.losers.iter().all(is_same)
        {
            self.live
                .listeners()
                .send_modify(|(revision, _)| *revision = Some(table.revision));
        } else {
            self.resources.retry = None;
            self.open_resources().await;
        }
    }

    /// Points the redirects of `listeners` at the first HTTPS listener of `file`, or else at that of
    /// the resources.
    pub(super) fn aim_redirects(&self, listeners: &mut [ListenerConfig], file: &[Group]) {
        let all = file.iter().flat_map(|group| &group.listeners);
        let own = all
            .filter(|listener| listener.is_https())
            .map(|listener| listener.address.port())
            .find(|port| *port != 0);
        let target = own
            .map(HttpsRedirect::Matching)
            .or(self.resources.https_port.map(HttpsRedirect::Port));
        aim(listeners, target.unwrap_or(HttpsRedirect::Matching(443)));
    }

    fn plan(&self, table: &Snapshot) -> Plan {
        let Some(section) = &self.config.listener_resources else {
            return Plan::default();
        };
        let own = self
            .sites
            .iter()
            .flat_map(|site| site.roles.iter().map(|own| (own, site.address.port())));
        let reserved = [
            ("admin.address", self.addresses.admin.port()),
            ("cluster.peer_address", self.addresses.peer.port()),
        ];
        Plan::of(
            table,
            &Limits {
                section,
                own: own.collect(),
                reserved,
            },
        )
    }

    /// Makes the open ports match the live table and the file, and reports the result.
    pub(super) async fn open_resources(&mut self) {
        let Some(mut proxy) = self.proxy.take() else {
            return self.report_listeners(None, BTreeMap::new());
        };
        let table = self.live.load();
        self.resources.followed = table.listener_resources().clone();
        let Plan {
            mut groups,
            mut failures,
            https_port,
            losers,
        } = self.plan(&table);
        self.resources.losers = losers;
        self.resources.https_port = https_port;
        let file = Group::all(&self.config.listeners);
        self.aim_file(&mut proxy, &file);
        let is_gone = |port: &Port, site: &mut Site| {
            groups
                .get(port)
                .is_none_or(|it| it.address() != site.address)
        };
        let gone: Vec<_> = self.resources.sites.extract_if(.., is_gone).collect();
        // A shutdown can cancel this function while it waits, and must then find the proxy.
        let proxy = self.proxy.insert(proxy);
        for (_, site) in gone {
            site.close(proxy).await;
            info!(address = %site.address, "port closed");
        }
        for group in groups.values_mut() {
            self.aim_redirects(&mut group.listeners, &file);
        }
        let workers = self.config.workers;
        let room = descriptors::raise_limit().map_or(usize::MAX, |limit| limit / 2 / workers);
        let delay = self
            .resources
            .retry
            .take()
            .map_or(RETRY_MIN, |(_, it)| RETRY_MAX.min(2 * it));
        let mut groups = Vec::from_iter(groups.into_values());
        // UDP listeners go first, because a younger listener with HTTP/3 must not take their ports.
        groups.sort_by_key(|group| !group.port().is_udp);
        for group in groups {
            let names: Vec<Name> = group
                .listeners
                .iter()
                .flat_map(|it| Name::new(&it.name))
                .collect();
            if let Some(proxy) = &mut self.proxy
                && let Err(reason) = self.resources.open(proxy, group, workers, room)
            {
                self.resources.retry = Some((Instant::now() + delay, delay));
                failures.extend(
                    names
                        .into_iter()
                        .map(|name| (name, failure("PortUnavailable", reason.clone()))),
                );
            }
        }
        self.publish_member_addresses();
        if let Some(proxy) = &self.proxy {
            // Workers that already use a new listener must not wait for the others to get its settings.
            self.publish_settings();
            proxy.changes_applied().await;
        }
        self.report_listeners(Some(table.revision), failures);
    }

    /// Lets the proxy recognise a UDP route that leads to a `Listener` on another member.
    pub(super) fn publish_member_addresses(&self) {
        if self.resources.sites.keys().any(|port| port.is_udp) {
            let addresses = self.node.status().members.into_iter().filter_map(|member| {
                let address: std::net::SocketAddr = member.peer_address.parse().ok()?;
                Some((
                    address.ip().to_canonical(),
                    member.id == self.node.node_id(),
                ))
            });
            self.live
                .member_addresses()
                .store(Arc::new(addresses.collect()));
        }
    }

    /// Tries again to bind the UDP ports, and reports their problems if those have changed.
    pub(super) fn check_udp(&mut self) {
        let Some(proxy) = &mut self.proxy else { return };
        proxy.bind_udp();
        let (revision, known) = self.live.listeners().borrow().clone();
        if proxy.udp_problems() != known.udp_problems {
            self.report_listeners(revision, known.failures.clone());
        }
    }

    /// Updates the file's listeners whose redirect has a new target.
    fn aim_file(&mut self, proxy: &mut ProxyHandle, file: &[Group]) {
        for mut group in file.iter().cloned() {
            self.aim_redirects(&mut group.listeners, file);
            if let Some(site) = self
                .sites
                .iter_mut()
                .find(|it| group.is_of(it) && it.listeners != group.listeners)
            {
                let all = std::iter::once(&mut site.options.0).chain(&mut site.options.1);
                for (options, listener) in all.zip(&group.listeners) {
                    options.redirect_to_https = listener.redirect_to_https;
                }
                site.listeners = group.listeners;
                site.apply(proxy);
            }
        }
    }

    /// Publishes the configuration, together with the values that depend on the open listeners.
    fn publish_settings(&self) {
        let sites = self.sites.iter().chain(self.resources.sites.values());
        let listeners = sites.flat_map(|site| &site.listeners);
        let defaults = listeners
            .clone()
            .filter(|listener| listener.escaped_slashes.is_none());
        let mut config = self.config.clone();
        config.local.checks_slashes = defaults.map(|listener| listener.name.clone()).collect();
        let limits = listeners
            .clone()
            .map(|listener| (listener.name.clone(), listener.header_bytes_max));
        config.local.header_limits = limits.collect();
        let limits = listeners
            .filter_map(|listener| Some((listener.name.clone(), listener.body_bytes_max?)));
        config.local.body_limits = limits.collect();
        self.endpoints.allow_sockets(config.local.sockets.clone());
        self.settings.set(config);
    }

    /// Passes the open listeners and the failures to the proxy, the admin API, the log and the metrics.
    fn report_listeners(
        &mut self,
        revision: Option<raftgate_model::Revision>,
        failures: BTreeMap<Name, ListenerFailure>,
    ) {
        let sites = || self.sites.iter().chain(self.resources.sites.values());
        self.publish_settings();
        let listeners = || sites().flat_map(|site| &site.listeners);
        let http = listeners().filter(|listener| listener.role.stream.is_none());
        self.admin_listeners
            .send_replace(http.map(explain).collect());
        let addresses = by_name(sites());
        let report = NodeListeners {
            open: sites()
                .flat_map(|site| site.roles.iter().cloned())
                .collect(),
            opens_resources: self.config.listener_resources.is_some(),
            failures,
            // The old process of a restart keeps the UDP ports until its QUIC connections have ended.
            udp_problems: self
                .proxy
                .iter()
                .filter(|_| self.alone.is_cancelled())
                .flat_map(ProxyHandle::udp_problems)
                .collect(),
        };
        if addresses != self.addresses.listeners {
            self.addresses.listeners = addresses;
            if let Err(error) = self.addresses.write(&self.config.data_dir) {
                warn!(%error, "failed to update addresses.json in the data directory");
            }
        }
        let known = Arc::clone(&self.live.listeners().borrow().1);
        self.metrics.listener_failed.reset();
        for (listener, failure @ ListenerFailure { state, reason }) in &report.failures {
            self.metrics
                .listener_failed
                .with_label_values(&[listener.as_str(), state])
                .set(1);
            if known.failures.get(listener) != Some(failure) {
                warn!(%listener, state, reason, "the listener is not served");
            }
        }
        for problem @ UdpProblem {
            listener,
            state,
            reason,
        } in &report.udp_problems
        {
            if let Some(state) = state.as_failure() {
                let labels = [listener.as_str(), state];
                self.metrics
                    .listener_failed
                    .with_label_values(&labels)
                    .set(1);
            }
            if !known.udp_problems.contains(problem) {
                warn!(listener, reason, "HTTP/3 is impaired");
            }
        }
        self.live
            .listeners()
            .send_replace((revision, Arc::new(report)));
    }
}
