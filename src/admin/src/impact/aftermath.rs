//! Notices when a revision has harmed this node's requests, regardless of its author.
//!
//! A finding needs a cause and an effect. The cause is a new table that would refuse or move requests
//! which its predecessor served. The predecessor is then kept, and the effect is a later request that
//! it would still have served. A scanner's 404s or a wrong key fail in both tables, and so never count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, PoisonError, Weak};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::dismissals::is_dismissed;
use crate::Shared;
use crate::model::{Revision, State};
use crate::table::Snapshot;
use crate::table::impact::{Amount, Comparison, Effect, HARM_SHARE_MIN, Line, RouteId, Sample};

/// The delay after a new table. A table that is replaced sooner may never be compared.
const DELAY: Duration = Duration::from_secs(1);
/// The time between two checks of the suspects.
const INTERVAL: Duration = Duration::from_secs(3);
/// The time whose requests count.
const PERIOD: Duration = Duration::from_secs(300);
/// The time after which a finding expires.
const LIFETIME: Duration = Duration::from_secs(3_600);
/// The number of tables that are kept for suspects.
const SUSPECTS_MAX: usize = 8;
/// The number of this node's requests from which a route counts as busy.
const BUSY_REQUESTS: f64 = 5.0;
const LINES_MAX: usize = 100;

/// The harm that one revision has done on one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(super) revision: Revision,
    /// The effects that requests have had.
    pub(super) lines: Vec<Line>,
    /// The requests to the affected hosts since the revision.
    pub(super) requests: Amount,
    /// The part of `requests` for each host that the lines name.
    pub(super) hosts: BTreeMap<String, f64>,
}

impl Finding {
    pub(super) fn harmed(&self) -> Amount {
        let mut sum = Amount::default();
        self.lines.iter().for_each(|line| sum += line.seen_after);
        sum
    }

    pub(super) fn share(&self) -> f64 {
        self.harmed().requests / self.requests.requests.max(1.0)
    }

    /// Returns true if the share is large enough, and the finding is not dismissed.
    pub(super) fn is_reported(&self, state: &State) -> bool {
        self.share() > HARM_SHARE_MIN && !is_dismissed(state, self)
    }
}

/// A revision that would have harmed earlier requests.
struct Suspect {
    revision: Revision,
    found_at: Instant,
    before: Arc<Snapshot>,
    /// The effects, each with the route that had the requests.
    effects: BTreeSet<(Effect, Option<RouteId>)>,
    has_done_harm: bool,
}

/// The suspects of this node, oldest first.
struct Suspects {
    previous: Arc<Snapshot>,
    all: Vec<Suspect>,
    /// The revisions from a harmful one to its repair, with the time of the repair. Their requests
    /// do not show what is normal, and would hide a repetition of the mistake.
    outages: Vec<(Range<Revision>, Instant)>,
}

/// Checks each new table until the admin API stops.
pub(crate) async fn run(shared: Weak<Shared>) {
    let Some(live) = shared
        .upgrade()
        .map(|shared| Arc::clone(&shared.admin.live))
    else {
        return;
    };
    let mut published = live.published();
    let mut suspects = Suspects {
        previous: live.load(),
        all: Vec::new(),
        outages: Vec::new(),
    };
    drop(live);
    loop {
        tokio::select! {
            changed = published.changed() => match changed {
                Ok(()) => tokio::time::sleep(DELAY).await,
                Err(_) => return,
            },
            () = tokio::time::sleep(INTERVAL), if !suspects.all.is_empty() => {}
        }
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let checked = tokio::task::spawn_blocking(move || {
            let (table, now) = (shared.admin.live.load(), Instant::now());
            let state = shared.admin.cluster.state();
            let findings = suspects.check(
                table,
                &state,
                || shared.admin.shapes.sample(PERIOD, now),
                now,
            );
            let reported = findings
                .iter()
                .filter(|finding| finding.is_reported(&state));
            let samples: f64 = reported.map(|finding| finding.harmed().samples).sum();
            shared.admin.metrics.harmed_requests.set(samples as i64);
            *shared.harm.lock().unwrap_or_else(PoisonError::into_inner) = findings;
            suspects
        });
        match checked.await {
            Ok(checked) => suspects = checked,
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                return tracing::error!(%error, "harmful changes are no longer noticed until this node restarts");
            }
        }
    }
}

impl Suspects {
    fn check(
        &mut self,
        table: Arc<Snapshot>,
        state: &State,
        sample: impl FnOnce() -> Vec<Sample>,
        now: Instant,
    ) -> Vec<Finding> {
        let previous = std::mem::replace(&mut self.previous, Arc::clone(&table));
        // The revision goes back if an ephemeral node follows a restored cluster.
        self.all
            .retain(|suspect| suspect.revision <= table.revision);
        if table.revision <= previous.revision && self.all.is_empty() {
            return Vec::new();
        }
        let samples = sample();
        self.outages
            .retain(|(_, end)| now.saturating_duration_since(*end) < PERIOD);
        if table.revision > previous.revision {
            self.add(previous, &table, state, &samples, now);
        }
        let mut findings = Vec::new();
        self.all.retain_mut(|suspect| {
            let is_own = |effect: &Effect, route: Option<&RouteId>| {
                suspect.effects.contains(&(effect.clone(), route.cloned()))
            };
            let normal = without_outages(&samples, &self.outages, &suspect.before);
            let mut assessment =
                Comparison::new(&suspect.before, &table, &[]).assess_some(normal, |_| true, is_own);
            let has_cause = !assessment.lines.is_empty();
            if suspect.has_done_harm && !has_cause {
                self.outages.push((suspect.revision..table.revision, now));
            }
            let (before, after) = (
                assessment.before.requests.max(1.0),
                assessment.after.requests.max(1.0),
            );
            // A policy that refused some requests already must now refuse clearly more.
            assessment.lines.retain(|line| {
                let (was, is) = (
                    line.seen_before.requests / before,
                    line.seen_after.requests / after,
                );
                let is_certain = !matches!(line.effect, Effect::Guarded(_) | Effect::Restricted(_));
                let has_grown = is_certain || was == 0.0 || is > 2.0 * was + 0.1;
                is > 0.0
                    && has_grown
                    && (line.empties_route || !matches!(line.effect, Effect::Moved { .. }))
            });
            assessment
                .lines
                .sort_by_key(|line| Reverse(line.seen_after.requests as u64));
            assessment.lines.truncate(LINES_MAX);
            let named = assessment.lines.iter().flat_map(|line| &line.hosts);
            let hosts =
                named.filter_map(|host| Some((host.clone(), assessment.hosts.get(host)?[1])));
            let finding = Finding {
                revision: suspect.revision,
                hosts: hosts.collect(),
                lines: assessment.lines,
                requests: assessment.after,
            };
            let age = now.saturating_duration_since(suspect.found_at);
            // Later, the sample lacks the requests from before the revision, and so any basis for doubt.
            suspect.has_done_harm |= finding.share() > HARM_SHARE_MIN && age < PERIOD / 2;
            let stays = has_cause
                && age
                    < if suspect.has_done_harm {
                        LIFETIME
                    } else {
                        PERIOD / 2
                    };
            findings.extend(Some(finding).filter(|finding| stays && !finding.lines.is_empty()));
            stays
        });
        findings
    }

    /// Adds the revisions between two tables that would have harmed earlier requests.
    fn add(
        &mut self,
        before: Arc<Snapshot>,
        table: &Arc<Snapshot>,
        state: &State,
        samples: &[Sample],
        now: Instant,
    ) {
        // A table that treats a request as it was treated before a harmful revision is a repair.
        let harmful = self.all.iter().filter(|suspect| suspect.has_done_harm);
        let repairs =
            Vec::from_iter(harmful.map(|suspect| Comparison::new(&suspect.before, table, &[])));
        let others = without_outages(samples, &self.outages, &before)
            .filter(|(shape, _)| !repairs.iter().any(|repair| repair.is_unaffected(shape)));
        let mut causes: BTreeMap<Revision, BTreeSet<_>> = BTreeMap::new();
        for line in Comparison::new(&before, table, &[])
            .assess(others, |_| true)
            .lines
        {
            let may_harm = line.effect.is_harm() || matches!(line.effect, Effect::Guarded(_));
            let requests = line.before.requests;
            if (may_harm && requests > 0.0) || (line.empties_route && requests >= BUSY_REQUESTS) {
                let revision = author(&line, state, before.revision, table.revision);
                causes
                    .entry(revision)
                    .or_default()
                    .insert((line.effect, line.route));
            }
        }
        for (revision, effects) in causes {
            let before = Arc::clone(&before);
            self.all.push(Suspect {
                revision,
                found_at: now,
                before,
                effects,
                has_done_harm: false,
            });
            if self.all.len() > SUSPECTS_MAX {
                let harmless = self.all[..SUSPECTS_MAX]
                    .iter()
                    .position(|suspect| !suspect.has_done_harm);
                self.all.remove(harmless.unwrap_or(0));
            }
        }
    }
}

/// Omits the requests during the `outages` that had ended with the table `before`.
fn without_outages<'s>(
    samples: &'s [Sample],
    outages: &[(Range<Revision>, Instant)],
    before: &Snapshot,
) -> impl Iterator<Item = &'s Sample> {
    samples.iter().filter(|(shape, _)| {
        let mut ended = outages
            .iter()
            .filter(|(range, _)| range.end <= before.revision);
        !ended.any(|(range, _)| range.contains(&shape.revision))
    })
}

/// Returns the revision after `after`, and up to `last`, that has brought a line's effect about.
fn author(line: &Line, state: &State, after: Revision, last: Revision) -> Revision {
    let route = line
        .route
        .as_ref()
        .map(|route| (route.kind, route.name.as_str()));
    let newer = state
        .history()
        .rev()
        .take_while(|entry| entry.revision > after);
    let involved = [line.effect.cause(), route];
    let mut entries = newer.filter(|entry| entry.revision <= last);
    let found = entries.find(|entry| {
        let mut keys = entry.changes.iter().map(|change| &change.key);
        entry.omitted.is_some()
            || keys.any(|key| involved.contains(&Some((key.kind, key.name.as_str()))))
    });
    found.map_or(last, |entry| entry.revision)
}
