//! The problems of members that respond, and so would otherwise look healthy.
//!
//! A node finds some about itself, and sends them with its status. It finds others by comparing the
//! members.

use std::collections::HashMap;

use raftgate_model::NodeId;
use raftgate_observe::KnownBug;

use crate::health::{fitness, reception, stalls};
use crate::membership::readmission;
use crate::node_core::Core;
use crate::shared::Shared;
use crate::upkeep::rotation;

/// A kind of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// The member has committed entries that the leader lacks.
    FurtherWrites,
    /// The member has started from an older copy of its disk.
    OldDisk,
    /// The member's `--join` or `initial_members` names a node of another cluster.
    OtherCluster,
    /// The member receives no changes, although the cluster has a leader.
    NotReceiving,
    /// The member, or a clone of it, runs at another address than the cluster has for it.
    SecondAddress,
    /// The member's wall clock differs from the majority's.
    ClockSkew,
    /// A write to the member's disk does not return.
    DiskHung,
    /// The member is running, but another voter cannot connect to it.
    PeerPortUnreachable,
    /// The member's writes have been failing or pending for a long time.
    WritesFailing,
    /// The member's small messages reach another member, but its large ones do not.
    LargePacketsLost,
    /// A scheduled backup cannot be written.
    BackupFailing,
    /// Scheduled backups need a key that exists only on the nodes.
    KeyNotExported,
    /// The node cannot sign its own certificate.
    RenewalFailing,
    /// The CA is being replaced.
    RotationUnfinished,
    /// The leader cannot make a spare a voter.
    PromotionFailing,
}

impl TroubleKind {
    const ALL: [TroubleKind; 15] = [
        TroubleKind::PromotionFailing,
        TroubleKind::FurtherWrites,
        TroubleKind::OldDisk,
        TroubleKind::OtherCluster,
        TroubleKind::NotReceiving,
        TroubleKind::SecondAddress,
        TroubleKind::ClockSkew,
        TroubleKind::DiskHung,
        TroubleKind::PeerPortUnreachable,
        TroubleKind::WritesFailing,
        TroubleKind::LargePacketsLost,
        TroubleKind::BackupFailing,
        TroubleKind::KeyNotExported,
        TroubleKind::RenewalFailing,
        TroubleKind::RotationUnfinished,
    ];

    /// Returns the name in metrics and peer messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            TroubleKind::FurtherWrites => "further_writes",
            TroubleKind::OldDisk => "old_disk",
            TroubleKind::OtherCluster => "other_cluster",
            TroubleKind::NotReceiving => "not_receiving",
            TroubleKind::SecondAddress => "second_address",
            TroubleKind::ClockSkew => "clock_skew",
            TroubleKind::DiskHung => "disk_hung",
            TroubleKind::PeerPortUnreachable => "peer_port_unreachable",
            TroubleKind::WritesFailing => "writes_failing",
            TroubleKind::LargePacketsLost => "large_packets_lost",
            TroubleKind::BackupFailing => "backup_failing",
            TroubleKind::KeyNotExported => "key_not_exported",
            TroubleKind::RenewalFailing => "renewal_failing",
            TroubleKind::RotationUnfinished => "rotation_unfinished",
            TroubleKind::PromotionFailing => "promotion_failing",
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
    /// Whether the problem has ended, and is only reported so that an operator learns of it.
    pub is_over: bool,
}

impl Trouble {
    pub(crate) fn new(kind: TroubleKind, node: NodeId, detail: impl Into<String>) -> Trouble {
        Trouble {
            kind,
            node,
            detail: detail.into(),
            is_over: false,
        }
    }

    /// Returns one line that names the member and the problem.
    pub fn summary(&self) -> String {
        let node = self.node;
        match self.kind {
            TroubleKind::FurtherWrites => {
                format!("Node {node} has further writes, which the cluster has lost")
            }
            TroubleKind::OldDisk => {
                format!("Node {node} has started from an older copy of its disk")
            }
            TroubleKind::OtherCluster => {
                format!("Node {node} belongs to another cluster than its settings name")
            }
            TroubleKind::NotReceiving => format!("Node {node} receives no changes"),
            TroubleKind::SecondAddress => format!("Node {node} runs at another address"),
            TroubleKind::ClockSkew => format!("The clock of node {node} is wrong"),
            TroubleKind::DiskHung => format!("The disk of node {node} hangs"),
            TroubleKind::PeerPortUnreachable => {
                format!("The peer port of node {node} is unreachable")
            }
            TroubleKind::PromotionFailing => "The leader cannot promote a spare".to_owned(),
            TroubleKind::WritesFailing => format!("Writes at node {node} fail"),
            TroubleKind::LargePacketsLost => format!("Large packets from node {node} are lost"),
            TroubleKind::BackupFailing => format!("The backups of node {node} fail"),
            TroubleKind::KeyNotExported => "The encryption key has not been exported".to_owned(),
            TroubleKind::RenewalFailing => format!("Node {node} cannot renew its certificate"),
            TroubleKind::RotationUnfinished => "The rotation of the CA is not finished".to_owned(),
        }
    }

    /// Identifies the problem. All nodes report the same missing export.
    fn subject(&self) -> (TroubleKind, Option<NodeId>) {
        (
            self.kind,
            (self.kind != TroubleKind::KeyNotExported).then_some(self.node),
        )
    }

    /// Returns true if the member stores no changes because of this problem.
    pub fn is_disabling(&self) -> bool {
        use TroubleKind::{DiskHung, FurtherWrites, NotReceiving, OldDisk};
        !self.is_over && matches!(self.kind, DiskHung | FurtherWrites | NotReceiving | OldDisk)
    }
}

/// Names an outdated version as the cause of a problem that would otherwise blame the network or the disks.
pub(crate) fn with_version(core: &Core, mut trouble: Trouble) -> Trouble {
    if matches!(
        trouble.kind,
        TroubleKind::NotReceiving | TroubleKind::WritesFailing
    ) && let Some(cause) = core
        .identity
        .outdated_version(trouble.node, trouble.node == core.node_id())
    {
        trouble.detail =
            format!("It keeps serving its last configuration. The cause is that {cause}.");
    }
    trouble
}

/// Returns the problems that only this node can find about itself.
fn own_troubles(shared: &Shared) -> Vec<Trouble> {
    let core = &shared.core;
    if let Some(cause) = shared.divergence.further_writes.get() {
        return vec![cause.clone()];
    }
    let old_disk = readmission::own_excluded_trouble(core);
    let other_cluster = shared.formation.other_cluster.borrow().clone();
    let reception = shared
        .reception
        .reception_trouble(core)
        .filter(|_| !KnownBug::ReceptionUnnoticed.is_on());
    let troubles = [
        old_disk,
        other_cluster,
        fitness::disk_trouble(core).or(reception),
        shared.peer_port.peer_port_trouble(core),
        shared.proposals.writes.writes_trouble(core),
        stalls::packet_trouble(core),
        shared.ca.renewal_trouble(core),
        shared.promotion.promotion_trouble(core),
    ];
    let of_host = shared
        .attached
        .host
        .get()
        .into_iter()
        .flat_map(|host| host.troubles());
    troubles
        .into_iter()
        .flatten()
        .map(|trouble| with_version(core, trouble))
        .chain(of_host.map(|(kind, detail)| Trouble::new(kind, core.node_id(), detail)))
        .collect()
}

/// Returns the reasons why this node's control plane is not ready, beyond its status.
pub(crate) fn obstacles(shared: &Shared) -> Vec<String> {
    let is_blocking = |trouble: &Trouble| match trouble.kind {
        // A cluster that others have joined is wanted, whatever its outdated settings say.
        TroubleKind::OtherCluster => {
            shared.core.tiers.is_own_ephemeral || shared.core.other_members().is_empty()
        }
        // This node may be the only one at which writes work.
        TroubleKind::PeerPortUnreachable | TroubleKind::LargePacketsLost => false,
        TroubleKind::BackupFailing
        | TroubleKind::KeyNotExported
        | TroubleKind::RenewalFailing
        | TroubleKind::PromotionFailing => false,
        _ => true,
    };
    let reason = |trouble: Trouble| {
        format!(
            "{}: {}. {}",
            trouble.kind.name().replace('_', " "),
            trouble.summary(),
            trouble.detail
        )
    };
    let blocking = own_troubles(shared).into_iter().filter(is_blocking);
    let mut reasons: Vec<_> = blocking.map(reason).collect();
    reception::observe_reception(shared);
    if reasons.is_empty() && shared.reception.awaits_first_append() {
        reasons.push("not receiving: the leader has not reached this node yet".to_owned());
    }
    reasons
}

/// Returns this node's own problems for its status.
pub(super) fn told_troubles(shared: &Shared) -> HashMap<String, String> {
    let told = |trouble: Trouble| (trouble.kind.name().to_owned(), trouble.detail);
    own_troubles(shared).into_iter().map(told).collect()
}

/// Returns the problems of all members, with at most one of each kind per member.
pub(crate) fn troubles(shared: &Shared) -> Vec<Trouble> {
    let core = &shared.core;
    let mut troubles = own_troubles(shared);
    for id in core.other_members() {
        let Some(report) = core.member_reports.report(id).filter(|it| it.is_fresh()) else {
            continue;
        };
        let told = |kind: TroubleKind| Some(Trouble::new(kind, id, report.trouble(kind.name())?));
        troubles.extend(
            TroubleKind::ALL
                .into_iter()
                .filter_map(told)
                .map(|trouble| with_version(core, trouble)),
        );
    }
    troubles.extend(readmission::old_disk_troubles(core, &shared.exclusions));
    troubles.extend(shared.reception.stray_troubles(core));
    troubles.extend(reception::lone_address_trouble(shared));
    troubles.extend(shared.broken_links.link_troubles(core));
    troubles.extend(shared.wall_clock.clock_troubles(core));
    troubles.extend(rotation::rotation_trouble(shared));
    troubles.sort_by_key(|trouble| (trouble.kind, trouble.node));
    troubles.dedup_by_key(|trouble| trouble.subject());
    troubles
}

/// Updates the metrics, and logs the problems that have begun or ended since `before`.
pub(super) fn publish_troubles(shared: &Shared, before: &mut Vec<Trouble>) {
    let troubles = troubles(shared);
    for kind in TroubleKind::ALL {
        let count = troubles
            .iter()
            .filter(|trouble| trouble.kind == kind)
            .count();
        let gauge = shared
            .core
            .metrics
            .member_problems
            .with_label_values(&[kind.name()]);
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    let lacks = |list: &[Trouble], wanted: &Trouble| {
        let is_same = |other: &Trouble| other.subject() == wanted.subject();
        !wanted.is_over && !list.iter().any(|other| is_same(other) && !other.is_over)
    };
    for begun in troubles.iter().filter(|trouble| lacks(before, trouble)) {
        tracing::warn!(detail = begun.detail, "{}", begun.summary());
    }
    for ended in before.iter().filter(|trouble| lacks(&troubles, trouble)) {
        tracing::info!(problem = ended.summary(), "a problem has ended");
    }
    *before = troubles;
}
