//! The problems of members that respond, and so would otherwise look healthy.
//!
//! A node finds some about itself, and sends them with its status. It finds others by comparing the
//! members.

use std::collections::HashMap;

use crate::model::NodeId;
use crate::raft::shared::Shared;

/// A kind of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// The member's wall clock differs from the majority's.
    ClockSkew,
}

impl TroubleKind {
    const ALL: [TroubleKind; 1] = [TroubleKind::ClockSkew];

    /// Returns the name in metrics and peer messages.
    fn name(self) -> &'static str {
        match self {
            TroubleKind::ClockSkew => "clock_skew",
        }
    }
}

/// A problem of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// The kind of problem.
    pub kind: TroubleKind,
    /// The affected member.
    pub node: NodeId,
    /// The cause and the fix, in whole sentences.
    pub detail: String,
    /// Whether this node's control plane is not ready because of it.
    pub is_blocking: bool,
}

impl Trouble {
    pub(crate) fn new(kind: TroubleKind, node: NodeId, detail: impl Into<String>) -> Trouble {
        Trouble {
            kind,
            node,
            detail: detail.into(),
            is_blocking: false,
        }
    }

    /// Returns one line that names the member and the problem.
    pub fn summary(&self) -> String {
        let node = self.node;
        match self.kind {
            TroubleKind::ClockSkew => format!("The clock of node {node} is wrong"),
        }
    }
}

impl Shared {
    /// Returns the problems that only this node can find about itself.
    fn own_troubles(&self) -> Vec<Trouble> {
        Vec::new()
    }

    /// Returns this node's own problems for its status.
    pub(super) fn told_troubles(&self) -> HashMap<String, String> {
        let told = |trouble: Trouble| (trouble.kind.name().to_owned(), trouble.detail);
        self.own_troubles().into_iter().map(told).collect()
    }

    /// Returns the problems of all members, with at most one of each kind per member.
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        let mut troubles = self.own_troubles();
        for id in self.other_members() {
            let Some(report) = self.member_reports.report(id).filter(|it| it.is_fresh()) else {
                continue;
            };
            let told =
                |kind: TroubleKind| Some(Trouble::new(kind, id, report.trouble(kind.name())?));
            troubles.extend(TroubleKind::ALL.into_iter().filter_map(told));
        }
        troubles.extend(self.clock_troubles());
        troubles.sort_by_key(|trouble| (trouble.kind, trouble.node));
        troubles.dedup_by_key(|trouble| (trouble.kind, trouble.node));
        troubles
    }

    /// Updates the metrics, and logs the problems that have begun or ended since `before`.
    pub(super) fn publish_troubles(&self, before: &mut Vec<Trouble>) {
        let troubles = self.troubles();
        for kind in TroubleKind::ALL {
            let count = troubles
                .iter()
                .filter(|trouble| trouble.kind == kind)
                .count();
            let gauge = self
                .metrics
                .member_problems
                .with_label_values(&[kind.name()]);
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        let lacks = |list: &[Trouble], wanted: &Trouble| {
            !(list.iter()).any(|other| (other.kind, other.node) == (wanted.kind, wanted.node))
        };
        for begun in troubles.iter().filter(|trouble| lacks(before, trouble)) {
            tracing::warn!(detail = begun.detail, "{}", begun.summary());
        }
        for ended in before.iter().filter(|trouble| lacks(&troubles, trouble)) {
            tracing::info!(problem = ended.summary(), "a problem has ended");
        }
        *before = troubles;
    }
}
