//! Notices that this node receives no changes although the cluster has a leader (invariant I13).
//!
//! Such a node still reaches the others, and so knows the leader. It may have moved, or be a clone of
//! a member. It finds out by greeting its own address in the membership, and then names its real address
//! in its requests, so that the others report it too.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::troubles::{Trouble, TroubleKind};
use crate::node_core::Core;
use crate::shared::Shared;

/// The time without an append after which a leader does not reach this node. Learners get a heartbeat
/// only every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The time for which the leader must have been known, and must not have reached this node.
const UNREACHED_MAX: Duration = Duration::from_secs(2);
/// The time for which this node may apply nothing while the leader is ahead.
const STALL_MAX: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which another member's stray address is reported.
const STRAY_KEPT: Duration = Duration::from_secs(3);
const ADDRESS_CHARS_MAX: usize = 300;

/// The process that responds at this node's address in the membership.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Resident {
    /// This process, as far as it knows.
    #[default]
    Own,
    /// Another process with this node's identity.
    Original,
    /// None, or another node.
    Absent,
}

/// This node's findings about its own reception, and about members at other addresses.
#[derive(Debug, Default)]
pub(crate) struct Reception(Mutex<Findings>);

#[derive(Debug, Default)]
struct Findings {
    heard_at: Option<Instant>,
    /// The commit index in the first append that has had one.
    first_commit: Option<u64>,
    /// The leader that has not reached this node since the given time.
    unreached: Option<(NodeId, Instant)>,
    /// The applied index that has been behind the leader's since the given time.
    stalled: Option<(u64, Instant)>,
    resident: Resident,
    strays: BTreeMap<NodeId, Stray>,
}

/// A member that has sent a request from another address.
#[derive(Debug)]
struct Stray {
    address: String,
    /// The member's address at that time. A move makes the finding outdated.
    registered: String,
    at: Instant,
}

impl Reception {
    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.0.lock()
    }

    /// Records an append from a current leader, which proves that this node is at its address.
    pub(crate) fn note_append(&self, leader_commit: Option<u64>) {
        let mut findings = self.findings();
        findings.first_commit = findings.first_commit.or(leader_commit);
        findings.heard_at = Some(Instant::now());
        findings.unreached = None;
        findings.resident = Resident::Own;
    }

    /// Returns true if another process has this node's identity and address. A clone's vote for itself
    /// would be that member's second vote.
    pub(crate) fn is_clone(&self) -> bool {
        self.findings().resident == Resident::Original
    }

    /// Returns true if there is a leader, but none has reached this process yet.
    pub(super) fn awaits_first_append(&self) -> bool {
        let findings = self.findings();
        findings.heard_at.is_none() && findings.unreached.is_some()
    }
}

/// Greets this node's own address at the start, and then while no leader reaches it.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let probes = async {
        let mut is_first = true;
        loop {
            let is_due = is_first || shared.reception.findings().unreached.is_some();
            let address = registered_address(core, core.node_id());
            if let Some(address) = address.filter(|_| is_due && !core.other_members().is_empty()) {
                shared.reception.probe(core, &address).await;
                is_first = false;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    };
    core.stopping.run_until_cancelled(probes).await;
}

impl Reception {
    /// Returns true if this node leads, or has applied what was committed when a leader first reached it.
    pub(crate) fn has_caught_up(&self, core: &Core) -> bool {
        let applied = core.applied.borrow().log_id.map(|id| id.index);
        let first_commit = self.findings().first_commit;
        core.leads_with_quorum() || (first_commit.is_some() && applied >= first_commit)
    }

    /// Records that member `id` has sent a request from `address`, unless that is empty.
    pub(crate) fn note_stray(&self, core: &Core, id: NodeId, address: &str) {
        if !address.is_empty()
            && let Some(registered) = registered_address(core, id)
        {
            let stray = Stray {
                address: address.chars().take(ADDRESS_CHARS_MAX).collect(),
                registered,
                at: Instant::now(),
            };
            self.findings().strays.insert(id, stray);
        }
    }

    /// Returns the members that have recently sent requests from other addresses.
    pub(super) fn strays(&self, core: &Core) -> HashMap<NodeId, String> {
        let membership = core.tiers.membership();
        let strays = &mut self.findings().strays;
        strays.retain(|id, stray| {
            let member = membership.get_node(id);
            stray.at.elapsed() < STRAY_KEPT
                && member.is_some_and(|it| it.peer_address == stray.registered)
        });
        strays
            .iter()
            .map(|(id, stray)| (*id, stray.address.clone()))
            .collect()
    }

    async fn probe(&self, core: &Core, address: &str) {
        let started = Instant::now();
        let resident = match core.greet(address, None).await {
            Ok((_, hello)) if hello.process == core.identity.process => Resident::Own,
            Ok((_, hello)) if hello.incarnation[..] == core.identity.incarnation().0 => {
                Resident::Original
            }
            _ => Resident::Absent,
        };
        let mut findings = self.findings();
        // The original may only be restarting.
        if findings.heard_at < Some(started) && findings.resident != Resident::Original {
            findings.resident = resident;
        }
    }

    /// Returns this node's address if the membership has another one, or else an empty text.
    pub(crate) fn stray_address(&self, core: &Core) -> String {
        let has_moved = || {
            registered_address(core, core.node_id())
                .is_some_and(|it| it != core.identity.peer_address)
        };
        let (resident, unreached) = {
            let findings = self.findings();
            (findings.resident, findings.unreached)
        };
        let is_unreached = unreached.is_some_and(|(_, since)| since.elapsed() > UNREACHED_MAX);
        match resident {
            Resident::Original => core.identity.peer_address.clone(),
            Resident::Absent if is_unreached && has_moved() => core.identity.peer_address.clone(),
            _ => String::new(),
        }
    }

    /// Returns the reason why this node receives no changes, if it does not.
    pub(super) fn reception_trouble(&self, core: &Core) -> Option<Trouble> {
        let own = core.node_id();
        let (resident, unreached, stalled) = {
            let findings = self.findings();
            (findings.resident, findings.unreached, findings.stalled)
        };
        let unreached = unreached.filter(|(_, since)| since.elapsed() > UNREACHED_MAX);
        let registered = || registered_address(core, own).unwrap_or_default();
        let detail = match unreached {
            _ if resident == Resident::Original => format!(
                "This process is a copy: another one with its data directory has responded at {}. \
                 Stop this one. To keep it instead, stop the other one, and run `raftgate cluster \
                 move {own} HOST:PORT`.",
                registered()
            ),
            Some((leader, _)) => format!(
                "The leader, node {leader}, does not reach it at {}. Check the network, or, if \
                 the node has moved, run `raftgate cluster move {own} HOST:PORT`.",
                registered()
            ),
            None if stalled
                .is_some_and(|(_, since)| since.elapsed() > core.timing.for_problem(STALL_MAX)) =>
            {
                "It is behind the leader, and has applied nothing for several seconds. Check its \
                 disk and its network."
                    .to_owned()
            }
            None => return None,
        };
        Some(Trouble::new(TroubleKind::NotReceiving, own, detail))
    }

    /// Returns a trouble for each member that sends requests from another address.
    pub(super) fn stray_troubles(&self, core: &Core) -> Vec<Trouble> {
        let mut strays = self.strays(core);
        for voter in core.tiers.voters() {
            let report = core.member_reports.report(voter).filter(|it| it.is_fresh());
            strays.extend(report.iter().flat_map(|report| report.strays().clone()));
        }
        let trouble = |(id, address): (NodeId, String)| {
            let registered = registered_address(core, id)?;
            let has_original = id == core.node_id() || core.is_reachable(id);
            let detail = match has_original {
                true => format!(
                    "A copy of it runs at {address}, while the member is at {registered}. The \
                     copy receives no changes. Stop it."
                ),
                false => format!(
                    "It runs at {address}, but the cluster looks for it at {registered}. Run \
                     `raftgate cluster move {id} HOST:PORT` with its new peer address."
                ),
            };
            Some(Trouble::new(TroubleKind::SecondAddress, id, detail))
        };
        if !self.stray_address(core).is_empty() {
            // This node describes that itself.
            strays.remove(&core.node_id());
        }
        strays.into_iter().filter_map(trouble).collect()
    }
}

pub(crate) fn registered_address(core: &Core, id: NodeId) -> Option<String> {
    Some(core.tiers.membership().get_node(&id)?.peer_address.clone())
}

/// Compares this node's progress with that of the leader, as the leader reports it.
pub(super) fn observe_reception(shared: &Shared) {
    let core = &shared.core;
    let leading = |id| Some((id, core.member_reports.report(id)?));
    let others = core.other_voters().into_iter();
    let mut leaders = others
        .filter_map(leading)
        .filter(|(_, it)| it.leads && it.is_fresh());
    // A snapshot may take long, and a former leader's report stays fresh for a moment.
    let is_busy = shared.snapshots.receiving.available_permits() == 0 || core.leads_with_quorum();
    let leader = leaders.next().filter(|_| !is_busy);
    let applied = core.applied.borrow().log_id.map_or(0, |id| id.index);
    let now = Instant::now();
    let mut findings = shared.reception.findings();
    let Some((leader, report)) = leader else {
        (findings.unreached, findings.stalled) = (None, None);
        return;
    };
    let silence_max = (core.timing).for_call_to(leader, SILENCE_MAX.max(core.timing.lease()));
    if findings
        .heard_at
        .is_none_or(|at| at.elapsed() > silence_max)
    {
        let since = findings.unreached.map_or(now, |(_, since)| since);
        findings.unreached = Some((leader, since));
    }
    let is_behind = report.applied.is_some_and(|theirs| theirs.index > applied);
    let unchanged = findings.stalled.filter(|(index, _)| *index == applied);
    findings.stalled = is_behind.then(|| unchanged.unwrap_or((applied, now)));
}

/// Reports an only voter whose file has a new address. No other member would notice that, but
/// invitations would name the old one.
pub(super) fn lone_address_trouble(shared: &Shared) -> Option<Trouble> {
    let core = &shared.core;
    shared.ca.signer()?;
    let own = core.node_id();
    let address = &core.identity.peer_address;
    let registered = registered_address(core, own)?;
    let is_wildcard = address
        .parse()
        .is_ok_and(|bound: SocketAddr| bound.ip().is_unspecified());
    let has_moved = registered != *address
        && !is_wildcard
        && !shared.formation.initial_members.contains_key(&own);
    (has_moved && core.tiers.voters()[..] == [own]).then(|| {
        let detail = format!(
            "It runs at {address}, but other nodes would look for it at {registered}. Run \
             `raftgate cluster move {own} {address}`."
        );
        Trouble::new(TroubleKind::SecondAddress, own, detail)
    })
}
