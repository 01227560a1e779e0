//! Workloads, which define the client operations that run during faults.
//!
//! Each client has its own random number generator, derived from the test's seed and the client's
//! number, so the same seed produces the same operations. However, a write's precondition is the
//! last revision that the client saw, so preconditions vary between runs.

pub(crate) mod cache;
pub(crate) mod capacity;
mod choice;
pub(crate) mod deploys;
mod drive;
pub(crate) mod endpoints;
pub(crate) mod ephemeral;
pub(crate) mod limits;
pub(crate) mod listeners;
pub(crate) mod membership;
pub(crate) mod quotas;
mod register;
mod set;
pub(crate) mod tokens;
mod traffic;
pub(crate) mod trials;
mod txn;
pub(crate) mod watches;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::backend::Backend;
use crate::check::limits::Sample;
use crate::check::tokens::TokenLog;
use crate::check::trials::TrialLog;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::history::{Key, Value};
use crate::record::Recorder;
use crate::test::Workload;

pub(crate) use choice::Choice;
pub(crate) use drive::{check_each_key, check_each_node, initial_writes};

/// The interval between polls of each node's table.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The poll interval in the `watch` workload, which compares delivered digests with polled ones.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The number of routes in every workload except `set`.
const KEYS: u32 = 12;
/// The number of writing clients per node.
const CLIENTS_PER_NODE: u32 = 2;
/// The size of each client's value range. It holds far more values than a client can write in one
/// test.
const VALUES_PER_CLIENT: Value = 1_000_000;

/// The state that clients need. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct TestContext {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) workload: Workload,
    pub(crate) seed: u64,
    /// The number of initial members. Spares receive requests only after they join.
    pub(crate) nodes: u32,
    /// The number of nodes that can join as numbered members, or 0 if the program cannot change its
    /// membership.
    pub(crate) spares: u32,
    /// The backends behind the proxies.
    pub(crate) backends: Arc<Vec<Backend>>,
    /// The keys of the `set` workload whose routes exist.
    pub(crate) added: Arc<Mutex<Vec<Key>>>,
    /// The log of self-registering instances.
    pub(crate) endpoints: Arc<endpoints::EndpointLog>,
    /// The responses to rate-limited requests.
    pub(crate) limits: Arc<Mutex<Vec<Sample>>>,
    /// The calls and revocations of the `tokens` workload.
    pub(crate) tokens: Arc<Mutex<TokenLog>>,
    /// The observations of the `listeners` workload.
    pub(crate) listeners: Arc<Mutex<listeners::ListenerLog>>,
    /// The observations of the `cache` workload.
    pub(crate) cache: Arc<Mutex<cache::CacheLog>>,
    /// The observations of the `deploys` workload.
    pub(crate) deploys: Arc<Mutex<deploys::DeployLog>>,
    /// The observations of the `capacity` workload.
    pub(crate) capacity: Arc<Mutex<capacity::CapacityLog>>,
    /// The observations of the `quotas` workload.
    pub(crate) quotas: Arc<Mutex<quotas::QuotaLog>>,
    /// The observations of the `trials` workload.
    pub(crate) trials: Arc<Mutex<TrialLog>>,
    /// The signal that tells the clients to stop.
    pub(crate) stop: watch::Receiver<bool>,
}

impl TestContext {
    /// Returns the keys that the workload writes. Empty for `set`, which creates its keys as it
    /// runs.
    pub(crate) fn keys(&self) -> Vec<Key> {
        match self.workload {
            Workload::Set => Vec::new(),
            _ => (0..KEYS).collect(),
        }
    }

    /// Records that a route of the `set` workload exists.
    fn add(&self, key: Key) {
        self.added
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(key);
    }

    /// Picks a random key whose route exists, if there is one.
    fn existing_key(&self, choice: &mut Choice) -> Option<Key> {
        match self.workload {
            Workload::Set => {
                choice.one_of(&self.added.lock().unwrap_or_else(PoisonError::into_inner))
            }
            _ => Some(choice.key(KEYS)),
        }
    }

    /// Creates a new client.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        Client::new(&self.cluster, &self.recorder)
    }

    fn stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Sleeps, but not past the end of the test.
    async fn pause(&self, length: Duration) {
        let mut stop = self.stop.clone();
        let _ = tokio::time::timeout(length, stop.wait_for(|stop| *stop)).await;
    }
}

/// Starts all of the workload's clients. They run until they receive the stop signal.
pub(crate) fn start(context: &TestContext) -> anyhow::Result<JoinSet<()>> {
    let mut clients = JoinSet::new();
    let polls = if context.workload == Workload::Watch {
        WATCH_INTERVAL
    } else {
        POLL_INTERVAL
    };
    for node in 1..=context.nodes {
        clients.spawn(drive::poll(context.clone(), context.client()?, node, polls));
        clients.spawn(drive::poll_status(context.clone(), context.client()?, node));
    }
    for index in 0..context.nodes * CLIENTS_PER_NODE {
        let context = context.clone();
        let client = context.client()?;
        let choice = Choice::new(context.seed, index);
        match context.workload {
            Workload::Register
            | Workload::Watch
            | Workload::Membership
            | Workload::Endpoints
            | Workload::Ephemeral => clients.spawn(register::run(context, client, choice)),
            Workload::Txn => clients.spawn(txn::run(context, client, choice)),
            Workload::Set => clients.spawn(set::run(context, client, choice)),
            Workload::Traffic if index < context.nodes => {
                clients.spawn(traffic::write_at(context, client, choice, index + 1))
            }
            Workload::Traffic
            | Workload::Limits
            | Workload::Tokens
            | Workload::Listeners
            | Workload::Cache
            | Workload::Deploys
            | Workload::Quotas
            | Workload::Capacity
            | Workload::Trials => clients.spawn(traffic::write(context, client, choice)),
        };
    }
    if context.workload == Workload::Watch {
        for index in 0..context.nodes * CLIENTS_PER_NODE {
            let choice = Choice::new(context.seed, watches::FIRST_WATCHER + index);
            clients.spawn(watches::run(context.clone(), context.client()?, choice));
        }
    }
    if context.workload == Workload::Membership && context.spares > 0 {
        clients.spawn(membership::run(context.clone()));
    }
    if context.workload == Workload::Endpoints {
        endpoints::instances()
            .for_each(|instance| _ = clients.spawn(endpoints::run(context.clone(), instance)));
        (1..=context.nodes)
            .for_each(|node| _ = clients.spawn(endpoints::watch(context.clone(), node)));
    }
    if context.workload == Workload::Limits {
        limits::start(context, &mut clients)?;
    }
    if context.workload == Workload::Listeners {
        listeners::start(context, &mut clients);
    }
    if context.workload == Workload::Quotas {
        quotas::start(context, &mut clients)?;
    }
    if context.workload == Workload::Capacity {
        capacity::start(context, &mut clients);
    }
    if context.workload == Workload::Cache {
        cache::start(context, &mut clients);
    }
    if context.workload == Workload::Deploys {
        deploys::start(context, &mut clients);
    }
    if context.workload == Workload::Tokens {
        tokens::start(context, &mut clients)?;
    }
    if context.workload == Workload::Trials {
        trials::start(context, &mut clients);
    }
    if matches!(context.workload, Workload::Ephemeral | Workload::Trials) {
        ephemeral::start(context, &mut clients)?;
    }
    for node in 1..=context.nodes + context.spares {
        clients.spawn(traffic::run(context.clone(), node));
    }
    Ok(clients)
}
