//! Remembers when this node has lost clients or log lines, and when members were removed.
//!
//! The counters and the state have no times, so this module samples them.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_api::AuditGap;
use raftgate_checks::{Finding, codes};
use raftgate_model::{NodeId, Timestamp};
use raftgate_observe::Metrics;
use tokio::time::{Instant, sleep};

use crate::Shared;
use crate::protocol::render::{now, time};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a loss is a problem. The alerts use the same period.
const PROBLEM_FOR: Duration = Duration::from_secs(600);
/// The time for which a loss is a notice, so that an operator learns of it the next morning.
const NOTICE_FOR: Duration = Duration::from_secs(86_400);
const LOG_ADVICE: &str = "Free space on the log's disk, or check the program that reads it.";

/// The codes for a recent loss, and for an older one.
type Codes = [fn(NodeId, &'static str, String, &'static str) -> Finding; 2];

const CONNECTIONS: Codes = [codes::connections_refused, codes::connections_were_refused];
const LINES: Codes = [codes::log_lines_lost, codes::log_lines_were_lost];

/// A counter that should never increase.
struct Loss {
    codes: Codes,
    count: fn(&Metrics) -> u64,
    subject: &'static str,
    advice: &'static str,
}

const LOSSES: [Loss; 5] = [
    Loss {
        codes: CONNECTIONS,
        count: |metrics| refused(metrics, "open_files"),
        subject: "clients because it ran out of file descriptors",
        advice: "Raise the limit (`ulimit -Hn`, or LimitNOFILE= in systemd), or add nodes.",
    },
    Loss {
        codes: CONNECTIONS,
        count: |metrics| refused(metrics, "peer_port"),
        subject: "connections because its peer port was full",
        advice: "Let only the other nodes reach that port, or raise the limit on open files.",
    },
    Loss {
        codes: LINES,
        count: |metrics| metrics.audit_log_dropped.get(),
        subject: "audit",
        advice: LOG_ADVICE,
    },
    Loss {
        codes: LINES,
        count: |metrics| metrics.access_log_dropped.get(),
        subject: "access",
        advice: LOG_ADVICE,
    },
    Loss {
        codes: LINES,
        count: |metrics| metrics.log_dropped.get(),
        subject: "program",
        advice: LOG_ADVICE,
    },
];

fn refused(metrics: &Metrics, reason: &str) -> u64 {
    metrics
        .connections_refused
        .with_label_values(&[reason])
        .get()
}

/// The times at which this node has noticed losses.
#[derive(Debug, Default)]
pub(crate) struct Losses(Mutex<Noticed>);

#[derive(Debug, Default)]
struct Noticed {
    /// The count and the last increase of each of the [`LOSSES`].
    counts: [Option<(u64, Instant)>; LOSSES.len()],
    removals: BTreeMap<NodeId, Timestamp>,
}

/// Takes samples until the admin API stops.
pub(crate) async fn run(weak: Weak<Shared>) {
    while let Some(shared) = weak.upgrade() {
        drop(sample(&shared));
        drop(shared);
        sleep(SAMPLE_INTERVAL).await;
    }
}

fn sample(shared: &Shared) -> MutexGuard<'_, Noticed> {
    let mut noticed = shared.losses.0.lock();
    for (loss, known) in LOSSES.iter().zip(&mut noticed.counts) {
        let count = (loss.count)(&shared.admin.metrics);
        if count > known.map_or(0, |(count, _)| count) {
            *known = Some((count, Instant::now()));
        }
    }
    for id in shared.admin.cluster.state().removed_members() {
        noticed.removals.entry(id).or_insert_with(now);
    }
    noticed
}

/// Returns the recent losses of this node, whose ID is `id`.
pub(super) fn problems(shared: &Shared, id: NodeId) -> Vec<Finding> {
    let alert = |(loss, known): (&Loss, Option<(u64, Instant)>)| {
        let (count, at) = known.filter(|(_, at)| at.elapsed() < NOTICE_FOR)?;

        let minutes = at.elapsed().as_secs() / 60 + 1;
        let detail = format!(
            "This has happened {count} time(s) since its start, last within the past {minutes} \
             min."
        );
        let code = loss.codes[usize::from(at.elapsed() >= PROBLEM_FOR)];
        Some(code(id, loss.subject, detail, loss.advice))
    };
    LOSSES
        .iter()
        .zip(sample(shared).counts)
        .filter_map(alert)
        .collect()
}

/// Returns a gap for each removed member, whose audit lines can no longer be queried.
pub(super) fn audit_gaps(shared: &Shared) -> Vec<AuditGap> {
    let gap = |(&node, &noticed_at)| AuditGap {
        node,
        from: None,
        until: time(noticed_at),
        reason: "it was removed from the cluster".to_owned(),
    };
    sample(shared).removals.iter().map(gap).collect()
}
