//! Follows the services in one registry by comparing their instances with the state and writing the
//! differences.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use raftgate_model::spec::{Instance, RouteTemplate};
use raftgate_model::{EndpointChange, EndpointSource, Name, Revision, State};
use raftgate_observe::Metrics;
use raftgate_raft::RegistryStatus;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Options;
use super::instances::{Counts, InstanceSet, Instances};
use super::registries::{self, Access, NAMES, Report, Settings};
use super::target::Target;

/// The minimum time between writes. The first change after a pause is written immediately.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// The size limit of one write. The remainder goes into the next write.
const WRITE_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of queued reports from the registry client.
const REPORTS_MAX: usize = 64;
/// The maximum number of services whose problems are listed individually in a status.
const PROBLEMS_MAX: usize = 5;

pub(super) struct FollowedRegistry {
    name: Name,
    created_revision: Revision,
    spec: Settings,
    target: Target,
    options: Options,
    services: watch::Receiver<BTreeSet<String>>,
    status: Arc<Mutex<RegistryStatus>>,
    known: BTreeMap<String, ServiceState>,
}

/// The tracked state of one service.
struct ServiceState {
    instances: Instances,
    /// Whether the registry has responded in this term.
    is_listed: bool,
    /// The error of the last query, if it failed.
    error: Option<String>,
    /// A description of the unusable entries in the last response.
    problem: Option<String>,
    /// Whether the instances may differ from the replicated state.
    is_changed: bool,
}

impl FollowedRegistry {
    pub(super) fn new(
        name: Name,
        created_revision: Revision,
        spec: Settings,
        target: Target,
        options: Options,
        services: watch::Receiver<BTreeSet<String>>,
        status: Arc<Mutex<RegistryStatus>>,
    ) -> FollowedRegistry {
        FollowedRegistry {
            name,
            created_revision,
            spec,
            target,
            options,
            services,
            status,
            known: BTreeMap::new(),
        }
    }

    /// Follows the registry until the task is aborted.
    pub(super) async fn run(mut self) {
        let (reports, mut received) = mpsc::channel(REPORTS_MAX);
        let access = Access {
            name: self.name.clone(),
            created_revision: self.created_revision,
            live: Arc::clone(&self.options.live),
            services: self.services.clone(),
            reports,
        };
        // The client runs in its own task. Dropping the `JoinSet` aborts it when this task ends.
        let mut client = tokio::task::JoinSet::new();
        client.spawn(registries::follow(self.spec.client.clone(), access));
        self.follow_services();
        let mut next_write = Instant::now();
        let mut waiting = Vec::new();
        loop {
            let now = Instant::now();
            let is_changed = self.known.values().any(|known| known.is_changed);
            let next_change = self
                .known
                .values()
                .filter_map(|known| known.instances.next_change())
                .min();
            let wake = if is_changed {
                Some(next_write)
            } else {
                next_change
            };
            tokio::select! {
                biased;
                1.. = received.recv_many(&mut waiting, REPORTS_MAX) => self.note_latest(&mut waiting),
                Ok(()) = self.services.changed() => self.follow_services(),
                () = tokio::time::sleep_until(wake.unwrap_or(now + Duration::from_secs(30))) => {
                    let now = Instant::now();
                    for known in self.known.values_mut()
                        .filter(|known| known.instances.next_change().is_some_and(|at| at <= now)) {
                        known.is_changed = true;
                    }
                }
            }
            if Instant::now() >= next_write && self.known.values().any(|known| known.is_changed) {
                self.write().await;
                // Only delay the next write if this comparison found a difference.
                if self.known.values().any(|known| known.is_changed) {
                    next_write = Instant::now() + WRITE_INTERVAL;
                }
            }
            self.publish_status();
        }
    }

    fn source(&self, service: &str) -> EndpointSource {
        EndpointSource::Discovery {
            discovery: self.name.clone(),
            created_revision: self.created_revision,
            service: service.to_owned(),
        }
    }

    fn follow_services(&mut self) {
        let wanted = self.services.borrow_and_update().clone();
        self.known.retain(|service, _| wanted.contains(service));
        let state = self.target.state();
        for service in wanted {
            let source = self.source(&service);
            let is_names = service == NAMES;
            self.known.entry(service).or_insert_with(|| {
                let present = state.endpoints().of(&source);
                let present = present
                    .filter_map(|(id, document)| Some((id.to_owned(), Instance::read(document)?)))
                    .collect();
                let instances = match &self.spec.routes {
                    Some(routes) if is_names => Instances::of_names(routes.forget_after, present),
                    _ => Instances::new(self.spec.guard, present),
                };
                ServiceState {
                    instances,
                    is_listed: false,
                    error: None,
                    problem: None,
                    is_changed: false,
                }
            });
        }
    }

    fn note_latest(&mut self, reports: &mut Vec<Report>) {
        let mut reports = reports.drain(..);
        while let Some(report) = reports.next() {
            if self
                .known
                .get(&report.service)
                .is_some_and(|known| is_relevant(&report, &known.instances, reports.as_slice()))
            {
                self.note(report);
            }
        }
    }

    fn note(&mut self, report: Report) {
        let Some(known) = self.known.get_mut(&report.service) else {
            return;
        };
        match report.result {
            Ok(found) => {
                known.instances.list(by_id(found.instances), Instant::now());
                known.is_listed = true;
                known.error = None;
                known.is_changed = true;
                known.problem = found.problem;
                let now = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .map_or(0, |now| now.as_secs());
                let labels = [self.name.as_str()];
                self.options
                    .metrics
                    .discovery_last_success
                    .with_label_values(&labels)
                    .set(i64::try_from(now).unwrap_or(0));
                self.status.lock().answered_at = Some(now);
                if let Some(names) = self.known.get_mut(NAMES) {
                    names.is_changed |= self
                        .spec
                        .routes
                        .as_ref()
                        .is_some_and(RouteTemplate::is_opt_in);
                }
            }
            Err(error) => {
                self.options
                    .metrics
                    .discovery_errors
                    .with_label_values(&[self.name.as_str()])
                    .inc();
                if known.error.as_ref() != Some(&error) {
                    tracing::warn!(discovery = %self.name, service = report.service, error,
                        "cannot query a service registry; the current endpoints stay in use");
                }
                known.error = Some(error);
            }
        }
    }

    /// Writes the differences from the state. A write may be refused, so the written services are
    /// compared again after the next interval.
    async fn write(&mut self) {
        let state = self.target.state();
        let now = Instant::now();
        let mut changes = Vec::new();
        let mut bytes = 0;
        for service in self
            .known
            .iter()
            .filter(|(_, known)| known.is_changed)
            .map(|(service, _)| service.clone())
            .collect::<Vec<_>>()
        {
            let source = self.source(&service);
            let Some(known) = self.known.get_mut(&service) else {
                continue;
            };
            // This runs even before the registry has responded, so that holds always expire.
            let mut used = known.instances.used(now);
            let is_reported =
                service != NAMES && (known.is_listed || state.endpoints().count_of(&source) > 0);
            if service == NAMES {
                self.mark_opted_in(&mut used, &state);
            }
            let is_empty_list = is_reported && used.is_empty();
            let mut change =
                difference(source, used, &state, WRITE_BYTES_MAX.saturating_sub(bytes));
            if is_empty_list {
                mark_empty_list(&mut change, &state);
            }
            let Some(known) = self.known.get_mut(&service) else {
                continue;
            };
            bytes += change
                .put
                .iter()
                .map(|(id, document)| id.len() + document.len())
                .sum::<usize>();
            known.is_changed = !change.put.is_empty() || !change.remove.is_empty();
            if known.is_changed {
                changes.push(change);
            }
            if bytes >= WRITE_BYTES_MAX {
                break;
            }
        }
        if !changes.is_empty() {
            self.target.write(changes).await;
        }
    }

    /// Copies the tags and metadata that `routes` requires onto the name entries of the services
    /// that have them.
    ///
    /// A service without known instances keeps its previous mark, so that its route exists for as
    /// long as its name is listed.
    fn mark_opted_in(&self, names: &mut InstanceSet, state: &State) {
        let Some(routes) = self
            .spec
            .routes
            .as_ref()
            .filter(|routes| routes.is_opt_in())
        else {
            return;
        };
        let opts_in = |instance: &Instance| instance.has_all(&routes.tags, &routes.metadata);
        for (name, entry) in names {
            let is_opted_in = match self
                .known
                .get(name)
                .filter(|known| !known.instances.is_empty())
            {
                Some(known) => known.instances.listed().any(opts_in),
                None => {
                    let stored = state.endpoints().get(&(self.source(NAMES), name.clone()));
                    stored
                        .and_then(|document| Instance::read(document))
                        .is_some_and(|stored| opts_in(&stored))
                }
            };
            entry.tags = routes
                .tags
                .iter()
                .filter(|_| is_opted_in)
                .cloned()
                .collect();
            entry.metadata = if is_opted_in {
                routes.metadata.clone()
            } else {
                BTreeMap::new()
            };
        }
    }

    /// Updates the metrics and the status of this registry.
    fn publish_status(&self) {
        let mut total = Counts::default();
        let services = || self.known.iter().filter(|(service, _)| *service != NAMES);
        for counts in services().map(|(_, known)| known.instances.counts()) {
            total.ready += counts.ready;
            total.others += counts.others;
            total.held += counts.held;
            total.flapping += counts.flapping;
        }
        show_counts(&self.options.metrics, self.name.as_str(), total);
        let mut problems: Vec<String> = Vec::new();
        for (service, known) in &self.known {
            if service == NAMES {
                problems.extend(
                    known
                        .error
                        .as_ref()
                        .map(|error| format!("cannot list the services: {error}")),
                );
            } else if let Some(error) = &known.error {
                problems.push(format!("{service}: {error}"));
            } else if known.is_listed {
                let empty = (known.problem.is_none() && known.instances.is_empty())
                    .then(|| "the registry lists no instances of this service".to_owned());
                let of_service = known
                    .instances
                    .problem()
                    .into_iter()
                    .chain(known.problem.clone())
                    .chain(empty);
                problems.extend(
                    of_service
                        .reduce(|first, next| format!("{first}; {next}"))
                        .map(|text| format!("{service}: {text}")),
                );
            }
        }
        let more = problems
            .len()
            .checked_sub(PROBLEMS_MAX)
            .filter(|more| *more > 0);
        problems.truncate(PROBLEMS_MAX);
        problems.extend(more.map(|more| format!("{more} more services")));
        let mut status = self.status.lock();
        status.services = services().count();
        status.failed_services = self
            .known
            .values()
            .filter(|known| known.error.is_some())
            .count();
        status.instances = total.ready + total.others;
        status.ready = total.ready;
        status.held = total.held;
        status.problems = problems;
    }
}

/// Returns false if a `later` report supersedes this one. Skipping such reports prevents a backlog.
///
/// No report is skipped while the guard holds instances, because the report may list them again.
/// That ends the hold even if a later report removes them.
fn is_relevant(report: &Report, instances: &Instances, later: &[Report]) -> bool {
    let replaces = |later: &Report| later.service == report.service && later.result.is_ok();
    report.result.is_err() || instances.holds_any() || !later.iter().any(replaces)
}

fn by_status(counts: Counts) -> [(&'static str, usize); 4] {
    [
        ("ready", counts.ready),
        ("unready", counts.others),
        ("held", counts.held),
        ("flapping", counts.flapping),
    ]
}

pub(super) fn show_counts(metrics: &Metrics, name: &str, counts: Counts) {
    for (status, count) in by_status(counts) {
        metrics
            .discovery_instances
            .with_label_values(&[name, status])
            .set(count as i64);
    }
}

/// Removes the metrics for a registry that this node no longer follows. Stale values would look
/// like an outage or be summed with the new leader's values.
pub(super) fn remove_metrics(metrics: &Metrics, name: &str) {
    // An error only means that the series does not exist.
    for (status, _) in by_status(Counts::default()) {
        let _ = metrics
            .discovery_instances
            .remove_label_values(&[name, status]);
    }
    let _ = metrics.discovery_last_success.remove_label_values(&[name]);
    let _ = metrics.discovery_errors.remove_label_values(&[name]);
}

/// Indexes instances by address, and merges those that no service could distinguish.
///
/// Entries that share an address but have different tags or metadata stay separate (as `address#2`
/// and so on), because a service must be able to select among them before they are merged.
fn by_id(mut found: Vec<Instance>) -> InstanceSet {
    let compare = |one: &Instance, other: &Instance| {
        let [one, other] =
            [one, other].map(|it| (&it.host, it.port, &it.scheme, &it.tags, &it.metadata));
        one.cmp(&other)
    };
    let rank = |instance: &Instance| (instance.status, instance.priority, Reverse(instance.weight));
    found.sort_by(|one, other| compare(one, other).then(rank(one).cmp(&rank(other))));
    found.dedup_by(|later, first| compare(later, first).is_eq());
    let mut instances = InstanceSet::new();
    for at_address in found.chunk_by(|one, other| one.host == other.host && one.port == other.port)
    {
        for (instance, number) in at_address.iter().zip(1..) {
            let id = if number == 1 {
                instance.id()
            } else {
                format!("{}#{number}", instance.id())
            };
            instances.insert(id, instance.clone());
        }
    }
    instances
}

/// Builds the change that turns the endpoints of `source` in `state` into `used`. The size of the
/// change is limited to about `bytes_max`.
pub(super) fn difference(
    source: EndpointSource,
    used: InstanceSet,
    state: &State,
    bytes_max: usize,
) -> EndpointChange {
    let present: BTreeMap<&str, &Bytes> = state.endpoints().of(&source).collect();
    let remove = present
        .keys()
        .filter(|id| !used.contains_key(**id))
        .map(|id| (*id).to_owned())
        .collect();
    let mut put = Vec::new();
    let mut bytes = 0;
    for (id, instance) in &used {
        let (document, is_cut) = instance.document();
        if present.get(id.as_str()) == Some(&&document) || document.is_empty() {
            continue;
        }
        if is_cut {
            tracing::warn!(
                ?source,
                endpoint = id,
                "an endpoint has over 4 KiB of metadata, so the longest values are omitted"
            );
        }
        if bytes > bytes_max {
            break;
        }
        bytes += id.len() + document.len();
        put.push((id.clone(), document));
    }
    EndpointChange {
        base: Some(state.endpoints().source_version(&source)),
        put,
        remove,
        source,
    }
}

/// Extends `change` so that it adds or keeps the entry that marks an empty list.
pub(super) fn mark_empty_list(change: &mut EndpointChange, state: &State) {
    change.remove.retain(|id| id != Instance::EMPTY_LIST_ID);
    let key = (change.source.clone(), Instance::EMPTY_LIST_ID.to_owned());
    if state.endpoints().get(&key).is_none() {
        change.put.push((key.1, Bytes::from_static(b"{}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::spec::DropGuard;

    fn listed(ports: &[u16]) -> Vec<Instance> {
        ports
            .iter()
            .map(|port| Instance::new("a", Some(*port)))
            .collect()
    }

    #[test]
    fn entries_at_one_address_keep_their_own_tags() {
        let tagged = |tag: &str, weight| Instance {
            tags: [tag.to_owned()].into(),
            weight,
            ..Instance::new("a", Some(1))
        };
        let instances = by_id(vec![
            tagged("staging", 1),
            tagged("production", 2),
            tagged("production", 3),
        ]);
        let expected = [
            ("a:1".to_owned(), tagged("production", 3)),
            ("a:1#2".to_owned(), tagged("staging", 1)),
        ];
        assert_eq!(instances, expected.into());
    }

    #[test]
    fn a_replaced_set_is_skipped_unless_it_can_end_a_hold() {
        let reports = [&[1][..], &[2]].map(|ports| Report {
            service: "s".to_owned(),
            result: Ok(listed(ports).into()),
        });
        let mut instances = Instances::new(DropGuard::DEFAULT, by_id(listed(&[1])));
        assert!(!is_relevant(&reports[0], &instances, &reports[1..]));
        assert!(is_relevant(&reports[1], &instances, &[]));
        // A restarted registry initially returns an empty list.
        instances.list(InstanceSet::new(), Instant::now());
        assert!(is_relevant(&reports[0], &instances, &reports[1..]));
    }
}
