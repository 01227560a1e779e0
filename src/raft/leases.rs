//! Leases of endpoints that registered themselves.
//!
//! A registration stands in the log, its renewals do not: each node hands those that it got to the leader twice a second, and the leader removes
//! what was not renewed within its time. A new leader gives every endpoint its whole time again.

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
/// Between two looks at the leases, without anything being wrong.
const GAP_MAX: Duration = Duration::from_secs(3);
/// Renewals of one message.
pub(super) const RENEWALS_MAX: usize = 20_000;

/// What a node knows of leases.
#[derive(Debug)]
pub(super) struct Leases {
    /// Renewals that the leader has not got yet.
    pending: Mutex<HashSet<EndpointKey>>,
    /// When a leader took some last, or there were none.
    taken_at: Mutex<Instant>,
    table: Mutex<LeaseTable>,
}

/// Of the leader of `term`.
#[derive(Debug, Default)]
struct LeaseTable {
    term: u64,
    /// The endpoints that were looked at last.
    seen: Endpoints,
    leases: HashMap<EndpointKey, Lease>,
    looked_at: Option<Instant>,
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
            taken_at: Mutex::new(Instant::now()),
            table: Mutex::default(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Leases {
    /// An endpoint is still there. Gives how long no leader has taken word of that.
    pub(super) fn renew(&self, key: EndpointKey) -> Duration {
        lock(&self.pending).insert(key);
        lock(&self.taken_at).elapsed()
    }

    /// The leader takes renewals of other nodes, and its own.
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
    /// The endpoints whose time is over, or whose service is gone, for the leader of `term` at `state`.
    fn ended(&mut self, term: u64, state: &State, now: Instant) -> Vec<EndpointKey> {
        if self.term != term {
            *self = LeaseTable {
                term,
                ..LeaseTable::default()
            };
        }
        // While this node stood still or had no quorum, no renewal could come.
        let gap = self
            .looked_at
            .map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        if gap > GAP_MAX {
            self.leases
                .values_mut()
                .for_each(|lease| lease.until += gap);
        }
        self.looked_at = Some(now);
        let present = state.endpoints().clone();
        let changes = present.changes_since(&self.seen);
        for (key, document) in
            changes.filter(|(key, _)| matches!(key.0, EndpointSource::Registration { .. }))
        {
            let ttl = document.and_then(|document| serde_json::from_slice(document).ok());
            let ttl = ttl
                .and_then(|document| parse_registration(&document).ok())
                .map(|parsed| parsed.spec.ttl);
            match ttl {
                Some(ttl) => drop(self.leases.insert(
                    key.clone(),
                    Lease {
                        ttl,
                        until: now + ttl,
                    },
                )),
                None => drop(self.leases.remove(key)),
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

/// Looks after the leases until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shared.stopping.cancelled() => return,
            _ = ticks.tick() => {}
        }
        shared.hand_on_renewals().await;
        if shared.leads_with_quorum() {
            shared.end_leases().await;
        }
    }
}

impl Shared {
    async fn hand_on_renewals(&self) {
        let renewed = std::mem::take(&mut *lock(&self.leases.pending));
        let is_taken = match self.leader_with_quorum() {
            _ if renewed.is_empty() => true,
            Some(id) if id == self.node_id() => {
                self.leases.take(renewed.iter().cloned());
                true
            }
            Some(id) => {
                let mut is_taken = true;
                for part in renewed.iter().collect::<Vec<_>>().chunks(RENEWALS_MAX) {
                    let request = pb::RenewEndpointsRequest {
                        header: Some(self.identity.header(id)),
                        renewed: part.iter().filter_map(|key| renewal(key)).collect(),
                    };
                    let Ok(peer) = self.member(id) else {
                        is_taken = false;
                        break;
                    };
                    let mut client = peer.control();
                    is_taken &= call(CALL_TIMEOUT, client.renew_endpoints(request))
                        .await
                        .is_ok();
                }
                is_taken
            }
            None => false,
        };
        if is_taken {
            *lock(&self.leases.taken_at) = Instant::now();
        } else {
            // They still were there.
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
            "registered endpoints were not renewed in time, or their service is gone: they are removed"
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
            tracing::debug!(%error, "endpoints whose leases ended are still there");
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

/// What another member says was renewed.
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
            "nobody could renew for half a minute"
        );
        lock(&leases.table)
            .leases
            .get_mut(&(source.clone(), "a".to_owned()))
            .unwrap()
            .until += Duration::from_secs(5);
        assert_eq!(ended(1, &state, 40), ["b"]);
        assert_eq!(ended(2, &state, 99), [""; 0], "a new leader begins anew");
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
