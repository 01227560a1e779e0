//! Keeps the findings of the live table, for the revisions of all authors.
//!
//! Holes follow from the table alone. A loss needs the table before it, so a starting node finds only
//! those of the last revisions. A finding ends as soon as its witness passes the guard, or reaches no backend.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_model::spec::Guard;
use raftgate_model::{Revision, State};

use super::directory::SharedDirectory;
use super::finding::{Class, Finding, Findings};
use super::language::Solver;
use super::request::{FileListener, Site};
use super::search::{FINDINGS_MAX, WRITE_BUDGET, examine_with, sites};
use raftgate_table::decision::Obstacle;
use raftgate_table::policy::section_against_strangers;
use raftgate_table::{AttachedPolicy, Live, Snapshot};

const BUDGET: usize = 10 * WRITE_BUDGET;
/// The number of recent revisions that are examined one by one, so that a loss names its own.
const STEPS_MAX: u64 = 16;
/// The number of changes from which a revision is too large for that.
const STEP_CHANGES_MAX: usize = 1_000;

/// The findings of a node, and the table that they describe.
#[derive(Debug, Default)]
pub struct Monitor {
    examined: Mutex<(Option<Arc<Snapshot>>, Vec<FileListener>)>,
    findings: Mutex<Arc<Findings>>,
    directory: SharedDirectory,
}

impl Monitor {
    /// Returns the findings as of the last [`Monitor::follow`].
    pub fn findings(&self) -> Arc<Findings> {
        Arc::clone(&self.findings.lock())
    }

    /// Returns the holes and losses on the hosts that differ between two tables.
    pub fn examine(
        &self,
        old: &Arc<Snapshot>,
        new: &Arc<Snapshot>,
        listeners: &[FileListener],
    ) -> Findings {
        examine_with(
            [old, new],
            &self.directory,
            listeners,
            &BTreeSet::new(),
            WRITE_BUDGET,
        )
    }

    /// Brings the findings up to date with the live table, and returns them. This may block for seconds.
    /// `state` has the history. Without `listeners`, the last known ones are used.
    pub fn follow(
        &self,
        live: &Live,
        state: &State,
        listeners: Option<Vec<FileListener>>,
    ) -> Arc<Findings> {
        let mut examined = self.examined.lock();
        let (previous, known) = &mut *examined;
        let table = live.load();
        let mut findings = Findings::clone(&self.findings());
        let has_new_listeners = listeners
            .as_ref()
            .is_some_and(|listeners| listeners != known);
        *known = listeners.unwrap_or_else(|| std::mem::take(known));
        // The revision goes back if an ephemeral node follows a restored cluster.
        let old = previous
            .replace(Arc::clone(&table))
            .filter(|old| old.revision <= table.revision && old.published_at().is_some());
        let tables = steps(old.as_ref(), &table, state);
        if old.is_none() {
            findings = Findings {
                since: tables[0].revision,
                ..Findings::default()
            };
        }
        if old.is_none() || has_new_listeners {
            findings.is_incomplete = false;
            findings.follow(
                &Arc::new(Snapshot::empty()),
                &tables[0],
                &self.directory,
                known,
            );
        }
        for (old, new) in tables
            .iter()
            .tuple_windows()
            .filter(|(old, new)| old.identity() != new.identity())
        {
            findings.follow(old, new, &self.directory, known);
        }
        if table.may_have_guards() {
            // The next write then does not have to build it.
            self.directory.of(&table);
        }
        findings.until = table.revision;
        *self.findings.lock() = Arc::new(findings);
        self.findings()
    }
}

/// Returns `old`, the tables of the last revisions after it, and `new`.
fn steps(old: Option<&Arc<Snapshot>>, new: &Arc<Snapshot>, state: &State) -> Vec<Arc<Snapshot>> {
    let mut tables = vec![Arc::clone(new)];
    let first = new
        .revision
        .0
        .saturating_sub(STEPS_MAX)
        .max(old.map_or(0, |old| old.revision.0) + 1);
    let is_small = |revision: &Revision| {
        state
            .history_at(revision.next())
            .is_some_and(|entry| entry.changes.len() < STEP_CHANGES_MAX)
    };
    // A change may have been undone because compiling it crashes, and that must not stop every start.
    let first = match old {
        None => last_undo(state, first..=new.revision.0).unwrap_or(first),
        Some(_) => first,
    };
    let revisions = (first..new.revision.0)
        .rev()
        .map(Revision)
        .take_while(is_small);
    if old.is_none_or(|old| old.may_have_guards()) || new.may_have_guards() {
        for past in revisions.map_while(|revision| state.at(revision)) {
            let later = &tables[tables.len() - 1];
            tables.push(Arc::new(
                later.with_resources_of(&past.with_endpoints(state.endpoints().clone())),
            ));
        }
    }
    tables.extend(old.cloned());
    tables.reverse();
    tables
}

/// Returns the last of `revisions` that takes back a spec which another of them has written.
fn last_undo(state: &State, revisions: RangeInclusive<u64>) -> Option<u64> {
    let mut replaced = HashMap::new();
    let mut last = None;
    for entry in revisions.filter_map(|revision| state.history_at(Revision(revision))) {
        for change in &entry.changes {
            let [before, after] = [&change.before, &change.after]
                .map(|version| version.as_ref().map(|version| &version.spec));
            if replaced.insert(&change.key, before) == Some(after) && before.is_some() {
                last = Some(entry.revision.0);
            }
        }
    }
    last
}

impl Findings {
    /// Removes the findings that have ended with `new`, and adds those that have begun.
    fn follow(
        &mut self,
        old: &Arc<Snapshot>,
        new: &Arc<Snapshot>,
        directory: &SharedDirectory,
        listeners: &[FileListener],
    ) {
        let [before, after] = sites([old, new], listeners);
        let solver = Solver::new(BUDGET);
        let ended = self
            .all
            .extract_if(.., |finding| !lasts(finding, &before, &after, &solver))
            .collect_vec();
        // Another request may still get through the same hole.
        let suspects = BTreeSet::from_iter(
            ended
                .iter()
                .filter(|finding| !finding.class.is_loss())
                .flat_map(Finding::resources),
        );
        let found = examine_with([old, new], directory, listeners, &suspects, BUDGET);
        let all = found
            .all
            .into_iter()
            .filter(|finding| finding.class != Class::NearMiss);
        let (losses, holes): (Vec<_>, Vec<_>) = all.partition(|finding| finding.class.is_loss());
        self.all = losses
            .into_iter()
            .chain(self.all.drain(..))
            .chain(holes)
            .unique_by(Finding::identity)
            .collect();
        // The oldest losses give way first.
        self.all.sort_by_key(|finding| finding.class.is_loss());
        self.is_incomplete |= found.is_incomplete
            || self
                .all
                .get(FINDINGS_MAX)
                .is_some_and(|finding| !finding.class.is_loss());
        self.is_incomplete &= new.may_have_guards();
        self.all.truncate(FINDINGS_MAX);
    }
}

/// Returns true if a finding's witness still shows it.
fn lasts(finding: &Finding, old: &Site<'_>, new: &Site<'_>, solver: &Solver) -> bool {
    let Some(witness) = &finding.witness else {
        return false;
    };
    if let Some(twin) = &finding.twin {
        let hole = new.other_path(witness, twin, solver);
        return hole.is_some_and(|hole| hole.identity() == finding.identity());
    }
    if !finding.class.is_loss() {
        return new
            .holes(witness, solver)
            .iter()
            .any(|hole| hole.identity() == finding.identity());
    }
    // Returns the number of guards on the least guarded way to a backend.
    let guard_count = |site: &Site<'_>| {
        let arrival = site.receive(witness)?;
        let decisions = arrival.decisions();
        let open = decisions.iter().filter(|decision| {
            decision.reached().is_some()
                || matches!(decision.obstacle(), Some(Obstacle::Detached(..)))
        });
        let counts = open.map(|decision| {
            let guards = decision.policies.iter().cartesian_product(Guard::ALL);
            let counts = |(attached, guard): &(&AttachedPolicy, Guard)| {
                site.table.protects(attached, *guard)
                    && (attached.name == finding.policy
                        || matches!(guard, Guard::Authentication | Guard::ExternalAuth))
            };
            let own = decision
                .policies
                .iter()
                .filter(|attached| attached.name == finding.policy);
            guards.filter(counts).count()
                + own
                    .filter_map(|attached| section_against_strangers(attached.spec()?))
                    .count()
        });
        counts.min()
    };
    // A URL that was new for a page ends its loss by no longer leading there.
    let leads_there = |page| {
        new.receive(witness)
            .is_some_and(|arrival| arrival.leads_to(page))
    };
    finding.page.as_ref().is_none_or(leads_there)
        && guard_count(new)
            .is_some_and(|count| guard_count(old).is_none_or(|former| count <= former))
}
