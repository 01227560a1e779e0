//! The parts of a running node.

use std::sync::Arc;

use raftgate_observe::SchedulingGap;

use crate::attached::Attached;
use crate::controller::leases::Leases;
use crate::election::ElectionTimer;
use crate::ephemeral::roster::Roster;
use crate::health::clocks::WallClock;
use crate::health::divergence::Divergence;
use crate::health::fitness::PeerPort;
use crate::health::links::BrokenLinks;
use crate::health::reception::Reception;
use crate::membership::Turns;
use crate::membership::formation::Formation;
use crate::membership::leader_transfer::LeaderTransfer;
use crate::node_core::Core;
use crate::peers::exclusions::Exclusions;
use crate::proposals::Proposals;
use crate::proposals::durable::Durable;
use crate::proposals::reads::Reads;
use crate::server::snapshots::Snapshots;
use crate::store::SnapshotTrigger;
use crate::upkeep::authority::ClusterCa;
use crate::upkeep::voters::Promotion;

raftgate_base::opaque! {
    /// The parts of a node. An ephemeral node replaces them when it joins again.
    ///
    /// This type has no methods. State belongs in a part, next to the code that changes it. Only a
    /// function that needs several parts accepts the whole.
    pub(super) struct Shared(SharedFields);
}

pub(super) struct SharedFields {
    pub(super) core: Core,
    pub(super) attached: Arc<Attached>,
    pub(super) proposals: Proposals,
    pub(super) durable: Durable,
    pub(super) reads: Reads,
    pub(super) leases: Leases,
    pub(super) snapshots: Snapshots,
    pub(super) snapshot_trigger: SnapshotTrigger,
    pub(super) election_timer: Arc<ElectionTimer>,
    pub(super) formation: Formation,
    pub(super) turns: Turns,
    pub(super) transfer: LeaderTransfer,
    pub(super) roster: Roster,
    pub(super) exclusions: Arc<Exclusions>,
    pub(super) promotion: Promotion,
    pub(super) ca: ClusterCa,
    pub(super) divergence: Divergence,
    pub(super) wall_clock: WallClock,
    pub(super) reception: Arc<Reception>,
    pub(super) peer_port: PeerPort,
    pub(super) broken_links: BrokenLinks,
    pub(super) scheduling_gap: SchedulingGap,
}
