//! Keeps this node's status documents equal to the list of containers in its Docker engine.
//!
//! If the engine is unreachable, the node keeps the last list. The engine may be restarting, and would
//! then give its containers other addresses, so the node withdraws each address that accepts no
//! connection. For the same reason, a starting node trusts no address that an earlier process has reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_base::clock;
use raftgate_base::task::{End, Task};
use raftgate_config::DockerSocket;
use raftgate_model::docker::{Container, Engine};
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{DockerSpec, Instance};
use raftgate_model::{
    Command, CommandBody, EndpointSource, Kind, Name, State, StatusChanges, Stored as _, hostname,
};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::active;
use super::address::{Machine, is_on_link, other_machine};
use super::engine::EngineError;
use super::labels::{describe, has_labels_of, is_temporary};
use super::reader::{Seen, read};
use super::withdrawal::Withdrawal;
use crate::discovery::Options;
use crate::discovery::sources::wanted;

/// The time between two comparisons with the settings.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two comparisons with the state, and between two probes.
const STEP: Duration = Duration::from_millis(250);
/// The wait for a list after which addresses are probed.
const DOUBT_AFTER: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENTS_PER_WRITE: usize = 250;
const FOREIGN_MAX: usize = 20;

/// The trust in the addresses that the state has for this node's containers.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// The addresses may be from an earlier process, and the node's state may be outdated.
    Starting,
    /// The state is up to date, so a report that changes nothing confirms the addresses.
    Confirming,
    /// This process has confirmed all addresses.
    Settled,
}

impl Phase {
    async fn current(options: &Options, settled: &CancellationToken) -> Phase {
        if settled.is_cancelled() {
            Phase::Settled
        } else if options.node.has_leader() && is_up_to_date(options).await {
            Phase::Confirming
        } else {
            Phase::Starting
        }
    }
}

/// Reports this node's containers until the future is dropped. Cancels `settled` once the state has no
/// address that this process has not confirmed.
pub fn task(options: Options, settled: CancellationToken) -> Task {
    // Parsing a long list must not delay Raft, so it gets a thread.
    Task::on_thread("containers", || report(options, settled)).ending(End::WithProcess)
}

async fn report(options: Options, settled: CancellationToken) {
    while options.settings.get().local.docker.is_none() {
        settled.cancel();
        write(&options, BTreeMap::new()).await;
        sleep(POLL_INTERVAL).await;
    }
    run(options, settled).await;
}

async fn run(options: Options, settled: CancellationToken) {
    let current = || {
        options
            .settings
            .get()
            .local
            .docker
            .clone()
            .filter(|_| active(&options.node.state()).is_some())
    };

    loop {
        let Some(socket) = current() else {
            if !settled.is_cancelled() && is_up_to_date(&options).await && current().is_none() {
                settled.cancel();
            }
            write(&options, BTreeMap::new()).await;
            sleep(STEP).await;
            continue;
        };
        let seen = watch::Sender::new(Seen::default());
        let replaced = async {
            while current().as_ref() == Some(&socket) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
        () = read(&socket, &seen) => {}
        () = publish(&options, seen.subscribe(), &settled) => {}
        () = replaced => {}
        }
    }
}

/// Returns true if a quorum confirms that this node's state has all changes.
async fn is_up_to_date(options: &Options) -> bool {
    options
        .node
        .read(Instant::now() + options.node.stretched(POLL_INTERVAL))
        .await
        .is_ok()
}

async fn publish(options: &Options, mut seen: watch::Receiver<Seen>, settled: &CancellationToken) {
    // Docker mounts this file from a directory with the container's ID.
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let own_mount = mounts
        .lines()
        .find(|line| line.contains(" /etc/hostname "))
        .unwrap_or_default();
    let mut count = 0;
    let mut compared_at = Instant::now();
    let mut stopped = BTreeSet::new();
    let mut withdrawal = Withdrawal::new(options);
    let mut services = (None, BTreeSet::new());
    loop {
        let is_new = timeout(STEP, seen.changed()).await.is_ok();
        let has_failed = seen.borrow().error.is_some();
        if std::mem::replace(&mut count, seen.borrow().count) != count {
            stopped.clear();
        }
        let is_doubtful = has_failed
            || seen
                .borrow()
                .asked_at
                .is_some_and(|time| time.elapsed() >= DOUBT_AFTER);
        let phase = Phase::current(options, settled).await;
        let state = options.node.state();
        // The members, the leader and the stored documents can change while the containers do not.
        let is_due = seen.borrow().listing.is_some()
            && (phase == Phase::Confirming
                || services.0 != Some(state.revision())
                || compared_at.elapsed() >= POLL_INTERVAL);
        let Some((discovery, spec)) = active(&state).filter(|_| is_new || is_doubtful || is_due)
        else {
            continue;
        };
        compared_at = Instant::now();
        if services.0 != Some(state.revision()) {
            services = (
                Some(state.revision()),
                selected(&discovery.key.name, &state),
            );
        }
        let (engine, mut containers) =
            documents(options, &services.1, &spec, &seen.borrow(), own_mount);
        if is_doubtful {
            probe(&containers, &mut stopped).await;
        }
        for container in containers.values_mut() {
            container.address.take_if(|own| stopped.contains(own));
        }
        let all = containers
            .iter()
            .map(|(id, container)| container.put(id))
            .chain([engine.put(&options.node.node_id().to_string())]);
        if !options.node.has_leader() {
            withdrawal.update(discovery, &containers);
        } else if write(options, all.collect()).await
            && (phase == Phase::Confirming || withdrawal.is_active())
            && has_only_reported(&options.node.state(), &discovery.key.name)
        {
            withdrawal.end();
            if phase == Phase::Confirming {
                settled.cancel();
            }
        }
    }
}

/// Describes the engine, and its containers by the IDs of their documents.
fn documents(
    options: &Options,
    selected: &BTreeSet<String>,
    spec: &DockerSpec,
    seen: &Seen,
    own_mount: &str,
) -> (Engine, BTreeMap<String, Container>) {
    let state = options.node.state();
    let node = options.node.node_id();
    let Some(listing) = &seen.listing else {
        let own = Container::all(state.status()).filter(|(_, container)| container.node == node);
        let withdrawn = own.map(|(id, container)| {
            (
                id.to_owned(),
                Container {
                    address: None,
                    ..container
                },
            )
        });
        let error = seen.error.clone().or(Some(EngineError::Silent.to_string()));
        return (
            Engine {
                error,
                ..Engine::default()
            },
            withdrawn.collect(),
        );
    };
    let list = &listing.containers;
    let settings = options.settings.get();
    let members = options.node.status().members;
    let member = members.iter().find(|member| member.id == node);
    let host = member
        .and_then(|member| hostname::host_of(&member.peer_address))
        .unwrap_or_default();
    let engine_host = match &settings.local.docker {
        Some(DockerSocket::Tcp(address)) => hostname::host_of(address)
            .and_then(|host| other_machine(host.trim_matches(['[', ']']), list)),
        _ => None,
    };
    let machine = Machine {
        node,
        host: (members.len() > 1).then(|| host.trim_matches(['[', ']'])),
        shared_networks: &spec.shared_networks,
        containers: list,
        engine_host,
        is_podman: listing.is_podman,
        // Another machine's bridge can have the same addresses as one of this machine.
        is_on_link: if listing.is_rootless || engine_host.is_some() {
            |_| false
        } else {
            is_on_link
        },
        own: list
            .iter()
            .find(|listed| own_mount.contains(&format!("/{}/", listed.id))),
    };

    let lasting = list.iter().filter(|listed| !is_temporary(listed));
    let containers = lasting.filter_map(|listed| {
        let container = describe(listed, &machine);
        let is_wanted = has_labels_of(listed, "raftgate") || selected.contains(&container.service);
        is_wanted.then(|| (format!("{node}/{:.12}", listed.id), container))
    });
    let foreign = list
        .iter()
        .filter(|listed| has_labels_of(listed, "traefik.") && !has_labels_of(listed, "raftgate"));
    let foreign = foreign
        .map(|listed| listed.name.clone())
        .k_smallest(FOREIGN_MAX)
        .collect();
    (
        Engine {
            error: seen.error.clone(),
            foreign,
        },
        containers.collect(),
    )
}

/// Returns the Docker services that ordinary Services name.
fn selected(discovery: &Name, state: &State) -> BTreeSet<String> {
    let ordinary = state
        .resources_after(Kind::Service, None)
        .filter(|service| ManagedBy::of(&service.spec).is_none());
    let all = ordinary.filter_map(|service| wanted(service));
    all.filter_map(|(source, name)| (source == *discovery).then_some(name))
        .collect()
}

/// Adds the addresses that accept no connection to `stopped`.
pub(super) async fn probe(
    containers: &BTreeMap<String, Container>,
    stopped: &mut BTreeSet<(String, Option<u16>)>,
) {
    let mut probes = JoinSet::new();
    // Containers can share an address, whose queue a probe for each of them would fill.
    let addresses = containers.values().flat_map(|it| &it.address).unique();
    for address in addresses.filter(|address| !stopped.contains(*address)) {
        if let (host, Some(port)) = address.clone() {
            let address = address.clone();
            probes.spawn(async move {
                let result = timeout(PROBE_TIMEOUT, TcpStream::connect((host, port))).await;
                (!matches!(result, Ok(Ok(_)))).then_some(address)
            });
        }
    }
    stopped.extend(probes.join_all().await.into_iter().flatten());
}

/// Makes this node's documents equal to `wanted`. Returns true if no write was necessary.
async fn write(options: &Options, mut wanted: BTreeMap<String, Option<Bytes>>) -> bool {
    let Options { node, .. } = options;
    let state = node.state();
    let prefix = Container::key(&format!("{}/", node.node_id()));
    let present = state
        .status()
        .under(&prefix)
        .map(|(rest, _)| [&prefix, rest].concat());
    for key in present.chain([Engine::key(&node.node_id().to_string())]) {
        wanted.entry(key).or_default();
    }
    let changes = wanted
        .into_iter()
        .filter(|(key, document)| state.status().get(key) != document.as_ref());
    // Removals come first, because a new container may have the address of an old one.
    let changes = changes
        .sorted_by_key(|(_, document)| document.is_some())
        .collect_vec();
    for part in changes.chunks(DOCUMENTS_PER_WRITE) {
        let body = CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: part.to_vec(),
        });
        let command = Command {
            proposed_at: clock::now(),
            actor: "docker".to_owned(),
            body,
        };
        if let Err(error) = node
            .propose(command, Instant::now() + node.stretched(WRITE_TIMEOUT))
            .await
        {
            tracing::debug!(%error, "the containers could not be reported yet");
            break;
        }
    }
    changes.is_empty()
}

/// Returns true if the leader has removed every endpoint that no document has.
fn has_only_reported(state: &State, name: &Name) -> bool {
    let reported = Container::all(state.status())
        .filter_map(|(_, container)| Some((container.service, container.address?)));
    let reported = BTreeSet::from_iter(reported);
    state
        .endpoints()
        .iter()
        .all(|((source, _), document)| match source {
            EndpointSource::Discovery {
                discovery, service, ..
            } if discovery == name => Instance::read(document).is_none_or(|instance| {
                reported.contains(&(service.clone(), (instance.host, instance.port)))
            }),
            _ => true,
        })
}
