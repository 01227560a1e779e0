//! Writes the resources and endpoints of the [plan](super::plan), and removes the reports of unreachable nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_base::clock;
use raftgate_model::docker::{Container, Engine};
use raftgate_model::drain::Mark;
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{DockerSpec, Instance};
use raftgate_model::{
    EndpointChange, EndpointSource, Kind, Name, NodeId, Operation, Precondition, ResourceKey,
    Revision, State, Stored as _, Transaction,
};
use raftgate_raft::controller::{Leadership, WriteError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::active;
use super::plan::{Plan, Planner};
use crate::discovery::instances::Counts;
use crate::discovery::source::{difference, mark_empty_list, show_counts};
use crate::discovery::{Following, Target};

/// The silence after which a node's containers are removed. A new leader measures it from its election.
const LEASE: Duration = Duration::from_secs(15);
/// The shortest and the longest time between two rounds.
const PAUSE: Duration = Duration::from_millis(20);
const INTERVAL: Duration = Duration::from_millis(200);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const OPERATIONS_MAX: usize = 500;
const PROBLEMS_MAX: usize = 20;

/// Follows the reports until the future is dropped. `services` has the Docker services that Services name.
pub(in crate::discovery) async fn follow(
    following: Following,
    spec: DockerSpec,
    services: watch::Receiver<BTreeSet<String>>,
) {
    let refuse = |problem: String| following.status.lock().problems = vec![problem];
    let Target::Cluster(leadership) = &following.target else {
        return refuse("containers are not followed without a leader".to_owned());
    };
    let mut states = leadership.states();
    while let Some((other, _)) =
        active(&following.target.state()).filter(|(other, _)| other.key != following.resource.key)
    {
        refuse(format!(
            "only one Discovery can have the type Docker; use {}",
            other.key
        ));
        sleep(INTERVAL).await;
    }
    let mut leader = Leader {
        following: &following,
        leadership,
        services,
        forget_after: spec.forget_after,
        planner: Planner::new(following.resource.key.name.clone(), spec),
        started: Instant::now(),
        planned: None,
        plan: Plan::default(),
        counts: Counts::default(),
        idle_since: BTreeMap::new(),
        stalled: None,
    };
    loop {
        let state = states.borrow_and_update().clone();
        if let Err(error) = leader.round(&state).await {
            tracing::debug!(%error, "the routes of containers could not be written yet");
        }
        sleep(if leader.is_stalled() {
            WRITE_TIMEOUT
        } else {
            PAUSE
        })
        .await;
        let _ = timeout(INTERVAL, states.changed()).await;
    }
}

struct Leader<'a> {
    following: &'a Following,
    leadership: &'a Leadership,
    services: watch::Receiver<BTreeSet<String>>,
    forget_after: Duration,
    planner: Planner,
    started: Instant,
    /// The state from which `plan` is derived.
    planned: Option<State>,
    plan: Plan,
    counts: Counts,
    idle_since: BTreeMap<ResourceKey, Instant>,
    /// The revision and the endpoints version that the last writes should have changed, and the time of the first.
    stalled: Option<((Revision, u64), Instant)>,
}

impl Leader<'_> {
    /// Makes the next write. An endpoint is removed before its route loses a policy, and is added only
    /// after its route has its policies.
    async fn round(&mut self, state: &State) -> Result<(), WriteError> {
        self.expire(state).await?;
        self.update_plan(state);
        self.publish_status(state);
        let transaction = self.transaction(state);
        let mut changes = self.endpoint_changes(state);
        if !transaction.operations.is_empty() {
            changes.retain(|change| change.remove.iter().any(|id| id != Instance::EMPTY_LIST_ID));
            changes
                .iter_mut()
                .for_each(|change| change.put.retain(|(id, _)| id == Instance::EMPTY_LIST_ID));
        }
        let versions = (state.revision(), state.endpoints().version());
        let earlier = self.stalled.filter(|(old, _)| *old == versions);
        let has_work = !changes.is_empty() || !transaction.operations.is_empty();
        self.stalled = has_work.then(|| earlier.unwrap_or((versions, Instant::now())));
        if !changes.is_empty() {
            changes.truncate(OPERATIONS_MAX);
            self.leadership
                .write_endpoints(changes, WRITE_TIMEOUT)
                .await?;
        } else if !transaction.operations.is_empty() {
            let specs = transaction.operations.iter().filter_map(|operation| {
                operation
                    .spec()
                    .or(state.get(operation.key()).map(|stored| &stored.spec))
            });
            let names = specs
                .filter_map(|spec| Some(ManagedBy::of(spec)?.name))
                .unique()
                .take(5)
                .join(", ");
            let actor = format!("docker:{}", self.following.resource.key.name);
            self.leadership
                .write_resources(
                    transaction,
                    actor,
                    format!("Follow the containers of {names:.150}"),
                    WRITE_TIMEOUT,
                )
                .await?;
        }
        Ok(())
    }

    fn is_stalled(&self) -> bool {
        self.stalled
            .is_some_and(|(_, since)| since.elapsed() > WRITE_TIMEOUT)
    }

    /// Removes the documents of the nodes whose lease has ended.
    async fn expire(&self, state: &State) -> Result<(), WriteError> {
        let node = &self.following.options.node;
        let lease = node.stretched(LEASE);
        let others = node.other_ids();
        let is_gone = |id: NodeId| {
            id != node.node_id()
                && (!others.contains(&id)
                    || node
                        .silence_of(id)
                        .is_some_and(|silence| silence.min(self.started.elapsed()) >= lease))
        };
        let mut verdicts = BTreeMap::new();
        let mut documents = Vec::new();
        for prefix in [Engine::PREFIX, Container::PREFIX] {
            for (id, _) in state.status().under(prefix) {
                let reporter = id.split('/').next().unwrap_or_default();
                if *verdicts
                    .entry(reporter)
                    .or_insert_with(|| reporter.parse().is_ok_and(is_gone))
                {
                    documents.push(([prefix, id].concat(), None));
                }
            }
        }
        if documents.is_empty() {
            return Ok(());
        }
        self.leadership.write_status(documents, WRITE_TIMEOUT).await
    }

    fn update_plan(&mut self, state: &State) {
        let is_current = |old: State| {
            // A mark can end without a write.
            old.revision() == state.revision()
                && [&old, state]
                    .iter()
                    .all(|state| Mark::list(state.status()).next().is_none())
                && !state
                    .status()
                    .changes_since(old.status())
                    .any(|key| key.starts_with(Container::PREFIX))
        };
        if self.planned.replace(state.clone()).is_some_and(is_current) {
            return;
        }
        // Several nodes can share an engine.
        let all = Container::all(state.status())
            .sorted_by_key(|(_, container)| container.address.is_none());
        let containers = all
            .unique_by(|(id, _)| id.rsplit('/').next())
            .map(|(_, container)| container)
            .collect_vec();
        self.plan = self.planner.plan(state, &containers, clock::now());
        self.counts.ready = self.plan.instances.values().map(BTreeMap::len).sum();
        self.counts.others = containers.len() - self.counts.ready;
        let since = |key: &ResourceKey| {
            (
                key.clone(),
                self.idle_since
                    .get(key)
                    .copied()
                    .unwrap_or_else(Instant::now),
            )
        };
        self.idle_since = self.plan.idle.iter().map(since).collect();
    }

    fn transaction(&self, state: &State) -> Transaction {
        let forgotten = self
            .idle_since
            .iter()
            .filter(|(_, since)| since.elapsed() >= self.forget_after)
            .map(|(key, _)| (key, &None));
        let changes = self
            .plan
            .resources
            .iter()
            .chain(forgotten)
            .filter(|(key, spec)| state.get(key).map(|stored| &stored.spec) != spec.as_ref());
        // In a large change, a Service is created before its route, and deleted after that route.
        let changes = changes.k_smallest_by_key(OPERATIONS_MAX, |(key, spec)| {
            (
                spec.is_none(),
                spec.is_none() == (key.kind == Kind::Service),
            )
        });
        let discovery = &self.following.resource;
        let mut transaction = Transaction::default();
        transaction.preconditions.push(Precondition::Revision {
            key: discovery.key.clone(),
            revision: discovery.revision,
        });
        for (key, spec) in changes {
            let key = key.clone();
            let revision = state
                .get(&key)
                .map_or(Revision::ZERO, |stored| stored.revision);
            transaction.preconditions.push(Precondition::Revision {
                key: key.clone(),
                revision,
            });
            transaction.operations.push(match spec.clone() {
                Some(spec) => Operation::Put { key, spec },
                None => Operation::Delete { key },
            });
        }
        transaction
    }

    fn endpoint_changes(&self, state: &State) -> Vec<EndpointChange> {
        let discovery = &self.following.resource;
        let change = |service: &String| {
            let source = EndpointSource::Discovery {
                discovery: discovery.key.name.clone(),
                created_revision: discovery.created_revision,
                service: service.clone(),
            };
            let instances = self.plan.instances.get(service).cloned();
            // The nodes report a container without labels only after a Service has named it. The requests of
            // that Service wait for those reports.
            let instances = instances
                .or_else(|| (state.endpoints().count_of(&source) > 0).then(BTreeMap::new))?;
            let is_empty = instances.is_empty();
            let mut change = difference(source, instances, state, usize::MAX);
            if is_empty {
                mark_empty_list(&mut change, state);
            }
            (!change.put.is_empty() || !change.remove.is_empty()).then_some(change)
        };
        self.services.borrow().iter().filter_map(change).collect()
    }

    fn publish_status(&self, state: &State) {
        let engines = Engine::all(state.status()).collect_vec();
        let mut problems = Vec::from_iter(engines.iter().filter_map(|(node, engine)| {
            Some(format!(
                "node {node} cannot read its Docker engine: {}",
                engine.error.as_ref()?
            ))
        }));
        let is_read = problems.is_empty() && !engines.is_empty();
        if engines.is_empty() {
            problems.push(
                "no node has reported an engine; set `docker.socket` in their files".to_owned(),
            );
        }
        if self.is_stalled() {
            problems.push(
                "its changes are not applied; check the limits on resources and endpoints"
                    .to_owned(),
            );
        }
        problems.extend(self.plan.problems.iter().cloned());
        let services = self.services.borrow();
        let is_idle = |service: &str| {
            Name::new(&format!("{}_{service}", self.following.resource.key.name)).is_ok_and(
                |name| {
                    self.plan
                        .idle
                        .contains(&ResourceKey::new(Kind::Service, name))
                },
            )
        };
        let unknown = services
            .iter()
            .filter(|service| !self.plan.instances.contains_key(*service) && !is_idle(service));
        problems.extend(unknown.map(|service| {
            format!("no container has the service {service:?}; Compose's are named PROJECT-SERVICE")
        }));
        if let more @ 1.. = problems.len().saturating_sub(PROBLEMS_MAX) {
            problems.truncate(PROBLEMS_MAX);
            problems.push(format!("{more} more problems"));
        }

        let metrics = &self.following.options.metrics;
        let mut status = self.following.status.lock();
        show_counts(metrics, &status.name, self.counts);
        if is_read {
            let now = clock::now().seconds();
            status.answered_at = Some(now.unsigned_abs());
            metrics
                .discovery_last_success
                .with_label_values(&[&status.name])
                .set(now);
        }
        status.services = services.len();
        status.instances = self.counts.ready + self.counts.others;
        status.ready = self.counts.ready;
        status.problems = problems;
    }
}
