//! Knows the caller of each open request: counts and lists the requests, and ends those of blocked callers.

use std::borrow::Cow;
use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use itertools::Itertools as _;
use raftgate_base::{clock, time};
use raftgate_model::{Kind as ResourceKind, Name, ResourceKey};
use raftgate_observe::callers::open::{Awaiting, OpenQuery, OpenReport, OpenRequest};
use raftgate_observe::callers::{By, CallerCounts, PendingCallers, WINDOW};
use raftgate_observe::{Completed, Requester};
use raftgate_table::Snapshot;
use raftgate_table::blocks::Blocks;

use super::Worker;
use super::uses::{Entry, Kind};
use crate::connection::revocation::Cause;

const TARGET_BYTES_MAX: usize = 128;

/// The caller of a request or a connection, and the start of its host and path.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    client: IpAddr,
    pub(crate) consumer: Option<Name>,
    /// The method, or the protocol of a connection.
    method: &'static str,
    target: [u8; TARGET_BYTES_MAX],
    host_length: u8,
    length: u8,
}

impl Origin {
    #[inline]
    pub(crate) fn new(client: IpAddr, method: &'static str) -> Origin {
        Origin {
            client,
            consumer: None,
            method,
            target: [0; TARGET_BYTES_MAX],
            host_length: 0,
            length: 0,
        }
    }

    pub(crate) fn set_target(&mut self, host: &str, path: &str) {
        let host_length = host.len().min(TARGET_BYTES_MAX);
        let length = (host.len() + path.len()).min(TARGET_BYTES_MAX);
        self.host_length = host_length as u8;
        self.length = length as u8;
        let (of_host, of_path) = self.target[..length].split_at_mut(host_length);
        of_host.copy_from_slice(&host.as_bytes()[..of_host.len()]);
        of_path.copy_from_slice(&path.as_bytes()[..of_path.len()]);
    }

    /// Returns the host and the path, which ends in `…` if it was cut.
    pub(crate) fn target(&self) -> (Cow<'_, str>, Cow<'_, str>) {
        let (host, path) = self.target[..self.length.into()].split_at(self.host_length.into());
        let mut path = String::from_utf8_lossy(path);
        if usize::from(self.length) == TARGET_BYTES_MAX {
            path += "…";
        }
        (String::from_utf8_lossy(host), path)
    }
}

/// A worker's state of its callers.
#[derive(Debug, Default)]
pub(super) struct Callers {
    pending: RefCell<PendingCallers>,
    /// The blocks with which the open requests were last compared.
    applied: RefCell<Weak<Blocks>>,
}

fn awaiting(entry: &Entry) -> Awaiting {
    let is_clients_turn = entry
        .connection
        .as_ref()
        .is_some_and(|connection| connection.is_clients_turn());
    let is_queued = entry
        .connection
        .as_ref()
        .is_some_and(|connection| connection.is_waiting());
    match entry.kind() {
        _ if is_queued => Awaiting::Queue,
        Kind::WebSocket | Kind::Stream | Kind::Connection => Awaiting::Stream,
        Kind::Request if !entry.awaits_response() && is_clients_turn => Awaiting::Download,
        Kind::Request if !entry.awaits_response() => Awaiting::Body,
        Kind::Request if is_clients_turn => Awaiting::Upload,
        Kind::Request if entry.place.is_some() => Awaiting::Backend,
        Kind::Request => Awaiting::Gateway,
    }
}

/// Returns the names of an entry's route and service, or empty texts.
fn way(entry: &Entry) -> (&str, &str) {
    let of_queue = entry
        .delayed_for
        .as_ref()
        .map(|service| service.id.name.as_str());
    let service = entry
        .place
        .as_ref()
        .map(|place| &*place.service)
        .or(of_queue);
    (
        entry.rule.as_ref().map_or("", |rule| rule.route.as_str()),
        service.unwrap_or_default(),
    )
}

impl Worker {
    /// Counts an ended request or connection for its caller.
    #[inline]
    pub(crate) fn count_caller(
        &self,
        way: [Option<&Name>; 2],
        client: IpAddr,
        consumer: Option<&Name>,
        counts: CallerCounts,
    ) {
        if self
            .callers
            .pending
            .borrow_mut()
            .note(way, client, consumer, counts)
        {
            self.flush_callers();
        }
    }

    pub(super) fn flush_callers(&self) {
        self.callers
            .pending
            .borrow_mut()
            .flush(&self.records.callers, self.now());
    }

    /// Counts a request that a policy's section would have refused without `reportOnly`.
    #[cold]
    pub(crate) fn count_unrefused(
        &self,
        table: &Snapshot,
        (policy, section): (&Name, &'static str),
        client: IpAddr,
        consumer: Option<&Name>,
    ) {
        self.metrics
            .policy_unrefused
            .with_label_values(&[policy.as_str(), section])
            .inc();
        let caller = By::Consumer
            .caller(client, consumer)
            .or(By::Address.caller(client, None));
        let caller = caller.filter(|_| self.records.callers.is_enabled());
        if let Some(revision) =
            table.revision_of(&ResourceKey::new(ResourceKind::Policy, policy.clone()))
        {
            self.records
                .unrefused
                .note((policy, revision), section, caller, clock::now());
        }
    }

    /// Ends the open requests of blocked callers, if the blocks have changed or `is_due`. A request may have passed
    /// an older table since the last change.
    pub(super) fn apply_blocks(&self, table: &Snapshot, is_due: bool) {
        let blocks = table.blocks();
        let former = self.callers.applied.replace(Arc::downgrade(blocks));
        if blocks.is_empty() || (!is_due && former.as_ptr() == Arc::as_ptr(blocks)) {
            return;
        }
        for (_, entry) in self.uses.0.borrow_mut().iter_mut() {
            let route = entry.rule.as_ref().map(|rule| &rule.route);
            let is_blocked = entry.origin.as_ref().is_some_and(|origin| {
                let of_consumer = || blocks.of_consumer(origin.consumer.as_ref()?, route);
                blocks
                    .of_address(origin.client, route)
                    .or_else(of_consumer)
                    .is_some()
            });
            if is_blocked {
                entry.end_for(Cause::Blocked);
            }
        }
    }

    /// Describes the oldest open requests, and counts all by their callers.
    pub(super) fn open_requests(&self, query: &OpenQuery) -> OpenReport {
        let now = time::now();
        let age = |entry: &Entry| now.saturating_duration_since(entry.started).as_secs_f64();
        let entries = self.uses.0.borrow();
        let all = entries
            .iter()
            .filter_map(|(_, entry)| Some((entry, entry.origin.as_ref()?)));
        let wanted = Vec::from_iter(all.filter(|(entry, origin)| {
            let (route, service) = way(entry);
            let request = Completed {
                route,
                service,
                host: &origin.target().0,
                status: 0,
                seconds: age(entry),
            };
            let consumer = origin.consumer.as_ref().map_or("", Name::as_str);
            query.matches(
                &request,
                &Requester {
                    id: "",
                    client: Some(origin.client),
                    consumer,
                },
            )
        }));
        let counts = |entry: &Entry| {
            let is_at_backend = awaiting(entry) == Awaiting::Backend;
            let seconds = if is_at_backend {
                age(entry).min(WINDOW.as_secs_f64())
            } else {
                0.0
            };
            CallerCounts {
                open: 1,
                seconds,
                ..CallerCounts::default()
            }
        };
        let mut total = CallerCounts::default();
        wanted.iter().for_each(|(entry, _)| total += counts(entry));
        let callers = wanted.iter().filter_map(|(entry, origin)| {
            Some((
                query.by?.caller(origin.client, origin.consumer.as_ref())?,
                counts(entry),
            ))
        });
        let mut report = OpenReport::default();
        report.counts.add(total, callers);
        let oldest = wanted
            .iter()
            .k_smallest_by_key(query.limit, |(entry, _)| entry.started);
        report.oldest.extend(oldest.map(|(entry, origin)| {
            let (route, service) = way(entry);
            let (host, path) = origin.target();
            OpenRequest {
                seconds: age(entry),
                client: origin.client,
                consumer: origin.consumer.clone(),
                method: origin.method.to_owned(),
                host: host.into_owned(),
                path: path.into_owned(),
                route: route.to_owned(),
                service: service.to_owned(),
                endpoint: entry
                    .place
                    .as_ref()
                    .map(|place| place.address.clone())
                    .unwrap_or_default(),
                awaiting: awaiting(entry),
            }
        }));
        report
    }
}
