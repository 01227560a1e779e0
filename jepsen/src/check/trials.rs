//! Checks I14: no broken or aborted trial becomes a revision, each reported verdict is true, and no
//! node serves a trial 4 s after it has lost the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Finding;
use crate::report::TRIALS;
use crate::test::{Outcome, Verdict};

/// The time for which a node may serve a trial after a verdict, or after it has lost the leader.
const GRANT_MAX: Duration = Duration::from_secs(4);
/// The time that a node needs to notice that it has lost the leader.
const NOTICE_TIME: Duration = Duration::from_secs(1);

/// A trial that a node has acknowledged.
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) id: String,
    pub(crate) version: u32,
}

/// The observations of the `trials` workload. Version 0 of the route needs no trial.
#[derive(Debug, Default)]
pub(crate) struct TrialLog {
    pub(crate) started: Vec<Started>,
    /// The broken versions, including those whose start has an unknown outcome.
    pub(crate) broken: BTreeSet<u32>,
    /// The revision that each trial was reported to have become, and the time of that report.
    pub(crate) verdicts: BTreeMap<String, (Option<u64>, Duration)>,
    /// The node, the version, and the start of each request.
    pub(crate) served: Vec<(u32, u32, Duration)>,
    /// The end of each period without a leader, by its node and start.
    pub(crate) leaderless: BTreeMap<(u32, Duration), Duration>,
    pub(crate) errors: Vec<String>,
}

/// The state after all trials have ended.
#[derive(Debug, Default)]
pub(crate) struct Final {
    /// The revision of each trial, or `None` if it was aborted.
    pub(crate) verdicts: BTreeMap<String, Option<u64>>,
    /// Each revision of the route, with its version.
    pub(crate) history: Vec<(u64, u32)>,
}

/// Returns the verdict. `end` is `None` if a trial never ended.
pub(crate) fn check(log: &TrialLog, end: Option<&Final>) -> Verdict {
    let mut violations = log.errors.clone();
    let mut tried = 0;
    match end {
        None => violations.push("a trial has no verdict after the faults".to_owned()),
        Some(end) => {
            violations.extend(false_verdicts(log, end));
            let is_revision = |version| end.history.iter().any(|(_, own)| *own == version);
            let served = log.served.iter().filter(|(_, own, _)| !is_revision(*own));
            tried = served.clone().count();
            violations.extend(served.filter_map(|served| late(log, served)).take(10));
        }
    }
    let promoted = log.verdicts.values().filter(|(it, _)| it.is_some()).count();
    let description = format!(
        "requests served by trials that were not promoted; {} trials started, {promoted} promoted",
        log.started.len()
    );
    let mut finding = Finding::of(TRIALS, tried as u64, &description, &violations);
    if finding.outcome == Outcome::NotTested {
        finding.outcome = Outcome::Unknown;
    }
    Verdict {
        name: TRIALS.to_owned(),
        outcome: finding.outcome,
        detail: finding.detail,
    }
}

fn false_verdicts(log: &TrialLog, end: &Final) -> Vec<String> {
    let broken = end.history.iter().filter(|(_, it)| log.broken.contains(it));
    let broken = broken.map(|(revision, _)| format!("revision {revision} is a broken trial"));
    let mut violations = Vec::from_iter(broken);
    for Started { id, version } in &log.started {
        let revisions = end.history.iter().filter(|(_, own)| own == version);
        let revisions = Vec::from_iter(revisions.map(|(revision, _)| *revision));
        let reported = log.verdicts.get(id).map(|(revision, _)| revision);
        let verdicts = Vec::from_iter(reported.into_iter().chain(end.verdicts.get(id)));
        if verdicts.is_empty() || verdicts.iter().any(|it| it.as_slice() != revisions) {
            violations.push(format!(
                "trial {id} has the revisions {revisions:?}, but was reported as {verdicts:?}"
            ));
        }
    }
    violations
}

/// Returns the violation if a request got a version that no node should have served any more.
fn late(log: &TrialLog, &(node, version, sent_at): &(u32, u32, Duration)) -> Option<String> {
    let is_leaderless = log.leaderless.iter().any(|((own, since), until)| {
        *own == node && (*since + GRANT_MAX - NOTICE_TIME..=*until).contains(&sent_at)
    });
    let trial = log.started.iter().find(|it| it.version == version);
    let verdict = trial.and_then(|trial| log.verdicts.get(&trial.id));
    let cause = match is_leaderless {
        true => "it had lost the leader",
        false => verdict
            .filter(|(_, at)| sent_at > *at + GRANT_MAX)
            .map(|_| "the abort")?,
    };
    Some(format!(
        "at {sent_at:?}, node {node} served the trial of version {version}, over {GRANT_MAX:?} \
         after {cause}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_violation_is_found() {
        let at = Duration::from_secs;
        let outcome = |change: fn(&mut TrialLog, &mut Final)| {
            let started = |id: &str, version| Started {
                id: id.into(),
                version,
            };
            let mut log = TrialLog {
                started: vec![started("good", 1), started("bad", 2)],
                broken: [2].into(),
                verdicts: [
                    ("good".into(), (Some(7), at(10))),
                    ("bad".into(), (None, at(30))),
                ]
                .into(),
                served: vec![(1, 1, at(50)), (1, 2, at(22)), (2, 2, at(34))],
                leaderless: [((1, at(20)), at(28))].into(),
                errors: Vec::new(),
            };
            let mut end = Final {
                verdicts: [("good".into(), Some(7)), ("bad".into(), None)].into(),
                history: vec![(7, 1), (2, 0)],
            };
            change(&mut log, &mut end);
            check(&log, Some(&end)).outcome
        };
        assert_eq!(outcome(|_, _| {}), Outcome::Pass);
        assert_eq!(outcome(|log, _| log.served.truncate(1)), Outcome::Unknown);
        let changes: [fn(&mut TrialLog, &mut Final); 6] = [
            |_, end| end.history.push((9, 2)),
            |_, end| end.history.push((9, 1)),
            |_, end| _ = end.history.remove(0),
            |_, end| _ = end.verdicts.insert("good".into(), None),
            |log, _| log.served.push((1, 2, Duration::from_secs(24))),
            |log, _| log.served.push((2, 2, Duration::from_secs(35))),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_eq!(outcome(change), Outcome::Fail, "{index}");
        }
    }
}
