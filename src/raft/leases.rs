//! Leases for self-registered endpoints.
//!
//! Registrations are stored in the log, but renewals are not. Twice a second, each node forwards
//! the renewals that it has received to the leader, which removes endpoints whose TTL has expired.
//! A new leader resets every endpoint's lease to its full TTL.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use super::peers::call;
use super::shared::Shared;
use crate::model::spec::parse_registration;
use crate::model::{
    Command, CommandBody, EndpointChange, EndpointChanges, EndpointKey, EndpointSource, Endpoints,
    Kind, ResourceKey, Revision, State, Timestamp,
};
use crate::pb::peer as pb;

const INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest normal gap between lease checks. After a longer gap, all leases are extended.
const GAP_MAX: Duration = Duration::from_secs(3);
/// The maximum number of renewals in one message.
pub(super) const RENEWALS_MAX: usize = 20_000;

/// A node's lease state.
#[derive(Debug)]
pub(super) struct Leases {
    /// The renewals that have not reached the leader yet.
    pending: Mutex<HashSet<EndpointKey>>,
    /// The last time that a leader acknowledged renewals, or that no renewals were pending.
    acknowledged_at: Mutex<Instant>,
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
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Leases {
    /// Queues a renewal for an endpoint. Returns the time since a leader last acknowledged
    /// renewals.
    pub(super) fn renew(&self, key: EndpointKey) -> Duration {
        lock(&self.pending).insert(key);
        lock(&self.acknowledged_at).elapsed()
    }

    /// Extends the leases of the `renewed` endpoints. Only the leader calls this.
    pub(super) fn take(&self, renewed: impl IntoIterator<Item = EndpointKey>) {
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

/// Forwards renewals and expires leases until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shared.stopping.cancelled() => return,
            _ = ticks.tick() => {}
        }
        shared.forward_renewals().await;
        if shared.leads_with_quorum() {
            shared.end_leases().await;
        }
    }
}

impl Shared {
    async fn forward_renewals(&self) {
        let renewed = std::mem::take(&mut *lock(&self.leases.pending));
        let is_acknowledged = match self.leader_with_quorum() {
            _ if renewed.is_empty() => true,
            Some(id) if id == self.node_id() => {
                self.leases.take(renewed.iter().cloned());
                true
            }
            Some(id) => {
                let mut is_acknowledged = true;
                for part in renewed.iter().collect::<Vec<_>>().chunks(RENEWALS_MAX) {
                    let request = pb::RenewEndpointsRequest {
                        header: Some(self.identity.header(id)),
                        renewed: part.iter().filter_map(|key| renewal(key)).collect(),
                    };
                    let Ok(peer) = self.member(id) else {
                        is_acknowledged = false;
                        break;
                    };
                    let mut client = peer.control();
                    is_acknowledged &= call(CALL_TIMEOUT, client.renew_endpoints(request))
                        .await
                        .is_ok();
                }
                is_acknowledged
            }
            None => false,
        };
        if is_acknowledged {
            *lock(&self.leases.acknowledged_at) = Instant::now();
        } else {
            // Keep the renewals for the next attempt.
            lock(&self.leases.pending).extend(renewed);
        }
    }

    async fn end_leases(self: &Arc<Self>) {
        let Some(raft) = self.raft() else { return };
        let term = raft.metrics().borrow_watched().current_term;
        let state = self.states.borrow().clone();
        let ended = lock(&self.leases.table).ended(term, &state, Instant::now());
        if ended.is_empty() {
            return;
        }
        let mut by_source: BTreeMap<EndpointSource, Vec<String>> = BTreeMap::new();
        ended
            .into_iter()
            .for_each(|(source, id)| by_source.entry(source).or_default().push(id));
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
        let changes = EndpointChanges {
            term: Some(term),
            changes: by_source.into_iter().map(change).collect(),
        };
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_millis() as u64);
        let command = Command {
            proposed_at: Timestamp(now),
            actor: "raftgate".to_owned(),
            body: CommandBody::ChangeEndpoints(changes),
        };
        if let Err(error) = self.propose(command, Instant::now() + CALL_TIMEOUT).await {
            tracing::debug!(%error, "failed to remove endpoints with expired leases");
        }
    }
}

fn renewal((source, id): &EndpointKey) -> Option<pb::RenewedEndpoint> {
    match source {
        EndpointSource::Registration {
            service,
            created_revision,
        } => {
            let service = service.as_str().to_owned();
            Some(pb::RenewedEndpoint {
                service,
                created_revision: created_revision.0,
                id: id.clone(),
            })
        }
        EndpointSource::Discovery { .. } => None,
    }
}

/// Parses a renewal that another member forwarded.
pub(super) fn read_renewal(message: pb::RenewedEndpoint) -> Option<EndpointKey> {
    let service = crate::model::Name::new(&message.service).ok()?;
    let created_revision = Revision(message.created_revision);
    Some((
        EndpointSource::Registration {
            service,
            created_revision,
        },
        message.id,
    ))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::{Name, Operation, Transaction};

    fn apply(state: &mut State, body: CommandBody) {
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
    }

    #[test]
    fn a_lease_ends_without_renewal_and_with_its_service() {
        let name = Name::new("s").unwrap();
        let key = ResourceKey::new(Kind::Service, name.clone());
        let mut state = State::default();
        let put = Operation::Put {
            key: key.clone(),
            spec: Bytes::from_static(b"{}"),
        };
        apply(
            &mut state,
            CommandBody::Transaction(Transaction {
                operations: vec![put],
                ..Transaction::default()
            }),
        );
        let source = EndpointSource::Registration {
            service: name,
            created_revision: Revision(1),
        };
        let document = Bytes::from_static(b"{\"address\":\"a:1\",\"ttl\":\"10s\"}");
        let put = ["a", "b"]
            .map(|id| (id.to_owned(), document.clone()))
            .to_vec();
        let change = EndpointChange {
            source: source.clone(),
            base: None,
            put,
            remove: Vec::new(),
        };
        apply(
            &mut state,
            CommandBody::ChangeEndpoints(EndpointChanges {
                term: None,
                changes: vec![change],
            }),
        );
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
            .get_mut(&(source.clone(), "a".to_owned()))
            .unwrap()
            .until += Duration::from_secs(5);
        assert_eq!(ended(1, &state, 40), ["b"]);
        assert_eq!(
            ended(2, &state, 99),
            [""; 0],
            "a new leader restarts all leases"
        );
        let delete = Operation::Delete { key };
        apply(
            &mut state,
            CommandBody::Transaction(Transaction {
                operations: vec![delete],
                ..Transaction::default()
            }),
        );
        assert_eq!(ended(2, &state, 100), ["a", "b"]);
    }
}
