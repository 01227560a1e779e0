//! Applies the marks that take endpoints out of use. They apply to every request, whichever table it has matched.
//!
//! A worker converts a mark's end to its own monotonic clock, so the mark ends without a quorum, and a later
//! jump of the wall clock cannot end it early.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_base::{clock, time};
use raftgate_model::Status;
use raftgate_model::drain::{ALL, DEPLOY, Mark};
use raftgate_table::{Service, Snapshot};
use serde::{Deserialize, Serialize};

use super::runtime::may_be_chosen;
use super::{Exclusion, Upstreams};

/// The stored marks that cover endpoints, each with its service and its target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkList(Vec<(String, String, Mark)>);

impl MarkList {
    /// Reads the marks.
    pub fn of(status: &Status) -> MarkList {
        let marks = Mark::list(status).filter(|(_, target, _)| *target != DEPLOY);
        MarkList(
            marks
                .map(|(service, target, mark)| (service.to_owned(), target.to_owned(), mark))
                .collect(),
        )
    }
}

/// The targets of one service's marks, each with its end.
type Ends = BTreeMap<String, Instant>;

/// The marks that one worker knows.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// The version of the status documents that were read last.
    version: Cell<u64>,
    /// The stored marks by service and target, each with its end.
    stored: RefCell<BTreeMap<(String, String), (Mark, Instant)>>,
    /// The marks that have not ended, by service.
    running: RefCell<BTreeMap<String, Ends>>,
}

impl Upstreams {
    /// Applies the marks of `table`, and ends those whose time has come.
    pub fn follow_marks(&self, table: &Snapshot) {
        let version = table.status().version();
        if self.marks.version.replace(version) != version {
            self.set_marks(MarkList::of(table.status()));
        } else if self.has_marks() {
            self.apply_marks();
        }
    }

    /// Replaces the marks, until a table has other status documents.
    pub fn set_marks(&self, list: MarkList) {
        let known = self.marks.stored.take();
        let with_end = |(service, target, mark): (String, String, Mark)| {
            let key = (service, target);
            let end = time::now() + mark.remaining(clock::now());
            let end = match known.get(&key) {
                Some((old, known_end)) if *old == mark => *known_end,
                Some((old, known_end)) if old.owner == mark.owner => end.max(*known_end),
                _ => end,
            };
            (key, (mark, end))
        };
        self.marks
            .stored
            .replace(list.0.into_iter().map(with_end).collect());
        self.apply_marks();
    }

    /// Rebuilds the services whose set of running marks has changed.
    fn apply_marks(&self) {
        let now = time::now();
        let mut running = BTreeMap::<_, Ends>::new();
        for ((service, target), (_, end)) in self
            .marks
            .stored
            .borrow()
            .iter()
            .filter(|(_, (_, end))| now < *end)
        {
            running
                .entry(service.clone())
                .or_default()
                .insert(target.clone(), *end);
        }
        let former = self.marks.running.replace(running.clone());
        let targets = |marks: &BTreeMap<String, Ends>, service: &str| {
            Vec::from_iter(marks.get(service).into_iter().flat_map(Ends::keys).cloned())
        };
        let changed = Vec::from_iter(
            former
                .keys()
                .chain(running.keys())
                .filter(|service| targets(&former, service) != targets(&running, service)),
        );
        if changed.is_empty() {
            return;
        }
        for ((name, _), runtime) in self.services.borrow_mut().iter_mut() {
            if changed.iter().any(|service| *service == name.as_str()) {
                runtime.rebuild(self);
            }
        }
    }

    /// Returns true if any endpoint is marked.
    #[inline]
    pub fn has_marks(&self) -> bool {
        !self.marks.running.borrow().is_empty()
    }

    /// Returns true if any endpoint of a service is marked.
    pub fn has_marks_on(&self, service: &str) -> bool {
        self.marks.running.borrow().contains_key(service)
    }

    /// Returns the longest time for which a mark of a service lets requests wait, if it has a mark.
    pub fn wait_of_marks(&self, service: &str) -> Option<Duration> {
        let running = self.marks.running.borrow();
        let targets = running.get(service)?.keys();
        let stored = self.marks.stored.borrow();
        let marks = targets.filter_map(|target| stored.get(&(service.to_owned(), target.clone())));
        marks.map(|(mark, _)| mark.wait()).max()
    }

    /// Returns the time for which an endpoint stays marked, if it is.
    pub fn marked_for(&self, service: &str, address: &str) -> Option<Duration> {
        let running = self.marks.running.borrow();
        let ends = running.get(service)?;
        let end = [address, ALL]
            .into_iter()
            .filter_map(|target| ends.get(target))
            .max()?;
        Some(end.saturating_duration_since(time::now()))
    }

    /// Returns true if a request would get an endpoint that is not known to be down. If not, and if `hurries`,
    /// the endpoints are probed and checked now.
    pub fn has_usable(&self, table: &Snapshot, service: &Arc<Service>, hurries: bool) -> bool {
        let Ok(certificate) = table.client_certificate(service) else {
            return false;
        };
        self.with_runtime(service, certificate, |runtime| {
            let is_panic = runtime.is_panic();
            let is_usable = |(_, endpoint): (u32, &Rc<crate::Endpoint>)| {
                may_be_chosen(endpoint, is_panic)
                    && endpoint.exclusion() != Some(Exclusion::Unreachable)
            };
            let has_usable = runtime.weighted().any(is_usable);
            for (_, endpoint) in runtime.weighted().filter(|_| hurries && !has_usable) {
                endpoint.hurry(service.spec.connect_timeout);
            }
            has_usable
        })
    }
}
