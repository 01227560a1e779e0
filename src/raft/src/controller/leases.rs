//! Leases for self-registered endpoints.
//!
//! Registrations are stored in the log, but renewals are not. Twice a second, each node forwards
//! the renewals that it has received to the leader, which removes endpoints whose TTL has expired.
//! A new leader resets every endpoint's lease to its full TTL.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::spec::parse_registration;
use raftgate_model::{
    EndpointChange, EndpointKey, EndpointSource, Endpoints, Kind, ResourceKey, State,
};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Controller, Leadership};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest normal gap between lease checks. After a longer gap, all leases are extended.
const GAP_MAX: Duration = Duration::from_secs(3);

/// A node's lease state, and the controller that removes expired endpoints.
#[derive(Debug)]
pub(crate) struct Leases {
    /// The renewals that have not reached the leader yet.
    pending: Mutex<HashSet<EndpointKey>>,
    /// The last time that a leader acknowledged renewals, or that no renewals were pending.
    acknowledged_at: Mutex<Instant>,
    /// The leases. They outlive a run of the controller, so that a brief loss of the quorum does
    /// not reset them.
    table: Mutex<LeaseTable>,
}

/// The leases that this node tracks as the leader of `term`.
#[derive(Debug, Default)]
struct LeaseTable {
    term: u64,
    /// The endpoints at the previous check.
    seen: Endpoints,
    leases: HashMap<EndpointKey, Lease>,
    checked_at: Option<Instant>,
}

#[derive(Debug)]
struct Lease {
    ttl: Duration,
    until: Instant,
}

impl Default for Leases {
    fn default() -> Leases {
        Leases {
            pending: Mutex::default(),
            acknowledged_at: Mutex::new(Instant::now()),
            table: Mutex::default(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Leases {
    /// Queues a renewal for an endpoint. Returns the time since a leader last acknowledged
    /// renewals.
    pub(crate) fn renew(&self, key: EndpointKey) -> Duration {
        lock(&self.pending).insert(key);
        lock(&self.acknowledged_at).elapsed()
    }

    /// Removes and returns the queued renewals. The caller must then call
    /// [`acknowledge`](Leases::acknowledge) or [`requeue`](Leases::requeue).
    pub(crate) fn take_pending(&self) -> HashSet<EndpointKey> {
        std::mem::take(&mut *lock(&self.pending))
    }

    /// Records that the leader has received the renewals that were taken.
    pub(crate) fn acknowledge(&self) {
        *lock(&self.acknowledged_at) = Instant::now();
    }

    /// Keeps renewals that did not reach the leader for the next attempt.
    pub(crate) fn requeue(&self, renewed: HashSet<EndpointKey>) {
        lock(&self.pending).extend(renewed);
    }

    /// Extends the leases of the `renewed` endpoints. Only the leader calls this.
    pub(crate) fn extend(&self, renewed: impl IntoIterator<Item = EndpointKey>) {
        let mut table = lock(&self.table);
        let now = Instant::now();
        for key in renewed {
            if let Some(lease) = table.leases.get_mut(&key) {
                lease.until = now + lease.ttl;
            }
        }
    }
}

impl LeaseTable {
    /// Updates the table from `state` for the leader of `term`. Returns the endpoints whose lease
    /// has expired or whose service was deleted.
    fn ended(&mut self, term: u64, state: &State, now: Instant) -> Vec<EndpointKey> {
        if self.term != term {
            *self = LeaseTable {
                term,
                ..LeaseTable::default()
            };
        }
        // No renewals could arrive while this node was stalled or had no quorum.
        let gap = self
            .checked_at
            .map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        if gap > GAP_MAX {
            self.leases
                .values_mut()
                .for_each(|lease| lease.until += gap);
        }
        self.checked_at = Some(now);
        let present = state.endpoints().clone();
        let changes = present.changes_since(&self.seen);
        for (key, document) in
            changes.filter(|(key, _)| matches!(key.0, EndpointSource::Registration { .. }))
        {
            let ttl = document.and_then(|document| serde_json::from_slice(document).ok());
            let ttl = ttl
                .and_then(|document| parse_registration(&document).ok())
                .map(|parsed| parsed.spec.ttl);
            if let Some(ttl) = ttl {
                let until = now + ttl;
                self.leases.insert(key.clone(), Lease { ttl, until });
            } else {
                self.leases.remove(key);
            }
        }
        self.seen = present;
        let is_gone = |source: &EndpointSource| match source {
            EndpointSource::Registration {
                service,
                created_revision,
            } => {
                let service = state.get(&ResourceKey::new(Kind::Service, service.clone()));
                service.is_none_or(|service| service.created_revision != *created_revision)
            }
            EndpointSource::Discovery { .. } => false,
        };
        let sources: BTreeSet<&EndpointSource> =
            self.leases.keys().map(|(source, _)| source).collect();
        let gone: HashSet<&EndpointSource> = sources
            .into_iter()
            .filter(|source| is_gone(source))
            .collect();
        let ended = self
            .leases
            .iter()
            .filter(|(key, lease)| lease.until <= now || gone.contains(&key.0));
        ended.map(|(key, _)| key.clone()).collect()
    }
}

impl Controller for Leases {
    const NAME: &'static str = "leases";

    async fn run(&self, leader: Leadership) {
        // Delay the first check, so that followers can forward the renewals that they queued while
        // there was no quorum.
        let mut ticks = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // A renewal that this node has already received must not miss the check.
            self.extend(self.take_pending());
            self.acknowledge();
            let state = leader.states().borrow().clone();
            let ended = lock(&self.table).ended(leader.term(), &state, Instant::now());
            if !ended.is_empty() {
                remove_endpoints(&leader, ended).await;
            }
        }
    }
}

async fn remove_endpoints(leader: &Leadership, ended: Vec<EndpointKey>) {
    let mut by_source: BTreeMap<EndpointSource, Vec<String>> = BTreeMap::new();
    for (source, id) in ended {
        by_source.entry(source).or_default().push(id);
    }
    tracing::info!(
        ?by_source,
        "removing registered endpoints whose lease has expired or whose service was deleted"
    );
    let change = |(source, remove)| EndpointChange {
        source,
        base: None,
        put: Vec::new(),
        remove,
    };
    let changes = by_source.into_iter().map(change).collect();
    if let Err(error) = leader.write_endpoints(changes, WRITE_TIMEOUT).await {
        tracing::debug!(%error, "failed to remove endpoints with expired leases");
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::tests::{Cluster, SOON, until};
    use raftgate_model::{
        Command, CommandBody, EndpointChanges, Name, Operation, Revision, Timestamp, Transaction,
    };

    fn command(body: CommandBody) -> Command {
        Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        }
    }

    fn transaction(operation: Operation) -> Command {
        command(CommandBody::Transaction(Transaction {
            operations: vec![operation],
            ..Transaction::default()
        }))
    }

    fn service() -> ResourceKey {
        ResourceKey::new(Kind::Service, Name::new("s").unwrap())
    }

    fn source() -> EndpointSource {
        EndpointSource::Registration {
            service: service().name,
            created_revision: Revision(1),
        }
    }

    /// Returns the commands that create a service and register its endpoints `a` and `b`.
    fn registrations(ttl: &str) -> [Command; 2] {
        let create = transaction(Operation::Put {
            key: service(),
            spec: Bytes::from_static(b"{}"),
        });
        let document = Bytes::from(format!(r#"{{"address":"a:1","ttl":"{ttl}"}}"#));
        let change = EndpointChange {
            source: source(),
            base: None,
            put: vec![
                ("a".to_owned(), document.clone()),
                ("b".to_owned(), document),
            ],
            remove: Vec::new(),
        };
        let register = command(CommandBody::ChangeEndpoints(EndpointChanges {
            term: None,
            changes: vec![change],
        }));
        [create, register]
    }

    #[tokio::test(start_paused = true)]
    async fn a_raft_node_expires_leases_without_a_server() {
        let cluster = Cluster::start(1).await;
        let node = cluster.node(1);
        until("the cluster is set up", || node.state().is_upgraded()).await;
        for command in registrations("5s") {
            node.propose(command, Instant::now() + SOON).await.unwrap();
        }
        let state = node.read(Instant::now() + SOON).await.unwrap();
        assert_eq!(state.endpoints().count(), 2);
        let renewed = (source(), "a".to_owned());
        until("a lease expires", || {
            node.renew_endpoint(renewed.clone());
            node.state().endpoints().count() < 2
        })
        .await;
        assert!(node.state().endpoints().get(&renewed).is_some());
        cluster.stop().await;
    }

    #[test]
    fn a_lease_ends_without_renewal_and_with_its_service() {
        let mut state = State::default();
        for command in registrations("10s") {
            state.apply(&command);
        }
        let leases = Leases::default();
        let start = Instant::now();
        let ended = |term, state: &State, seconds| {
            let mut ended =
                lock(&leases.table).ended(term, state, start + Duration::from_secs(seconds));
            ended.sort();
            ended.into_iter().map(|(_, id)| id).collect::<Vec<_>>()
        };
        for seconds in [0, 3, 6, 9] {
            assert_eq!(ended(1, &state, seconds), [""; 0]);
        }
        assert_eq!(
            ended(1, &state, 39),
            [""; 0],
            "renewals were impossible for 30 seconds"
        );
        lock(&leases.table)
            .leases
            .get_mut(&(source(), "a".to_owned()))
            .unwrap()
            .until += Duration::from_secs(5);
        assert_eq!(ended(1, &state, 40), ["b"]);
        assert_eq!(
            ended(2, &state, 99),
            [""; 0],
            "a new leader restarts all leases"
        );
        state.apply(&transaction(Operation::Delete { key: service() }));
        assert_eq!(ended(2, &state, 100), ["a", "b"]);
    }
}
