//! Exchanges rate limit counts with the other members.
//!
//! Large counts are sent immediately, but at most once per [`URGENT_INTERVAL`]. All other counts
//! are sent every [`TICKS_PER_SEND`] ticks, and an idle cluster sends nothing. Messages are never
//! resent. Instead, a member that restarted or may have missed a message receives the bucket
//! levels, and adopts any level that shows an emptier bucket than its own.
//!
//! If two members can reach a third but not each other, both see a majority, and each would grant
//! the whole limit. A node that cannot reach every member therefore requests the other members'
//! levels whenever it sends a count.
//!
//! A learner sends its counts to one voter, which passes them on to the other
//! voters. Learners receive only the levels of changed buckets. A level is never added to anything,
//! so a learner cannot count a request twice, even if it switches voters or made the request itself.

mod link;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::limits::{Limits, Taken};
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use raftgate_observe::KnownBug;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use self::link::{Link, Relation, Update};
use super::peers::call;
use super::shared::Shared;
use crate::attached::Attached;
use crate::node_core::Core;

/// The interval at which member reachability is checked.
const TICK: Duration = Duration::from_millis(100);
/// The corresponding interval until the first request is counted.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The number of ticks between non-urgent messages.
const TICKS_PER_SEND: u32 = 3;
/// The minimum interval between urgent messages.
const URGENT_INTERVAL: Duration = Duration::from_millis(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of keys in one message.
pub(super) const KEYS_MAX: usize = 10_000;

/// This node's rate limit counts, and the updates that it has yet to send.
#[derive(Debug)]
pub(super) struct CountSharing {
    limits: Arc<Limits>,
    /// A random ID for this process. It lets peers detect that this node has restarted and lost its
    /// counts.
    process: u64,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// The signal that a received message has queued updates for other members.
    received: Notify,
}

impl CountSharing {
    pub(super) fn new(limits: Arc<Limits>) -> CountSharing {
        CountSharing {
            limits,
            process: fastrand::u64(1..),
            links: Mutex::default(),
            received: Notify::new(),
        }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock()
    }

    /// Applies the counts or levels that member `sender` sent, and queues them for the members that
    /// depend on this node.
    pub(super) fn take(
        &self,
        sender: NodeId,
        message: &pb::ShareCountsRequest,
    ) -> pb::ShareCountsResponse {
        let now = Instant::now();
        let taken = message.keys.iter().zip(&message.nanos);
        let taken: Vec<_> = taken.map(|(&key, &nanos)| Taken { key, nanos }).collect();
        // The lock keeps levels from being read between adding a count and queuing it.
        let mut links = self.links();
        match message.are_levels {
            _ if taken.is_empty() => {}
            true => self.limits.empty_to(taken.iter().copied(), now),
            false => {
                if KnownBug::CountsAddedTwice.is_on() {
                    self.limits.add(taken.iter().copied(), now);
                }
                self.limits.add(taken.iter().copied(), now);
            }
        }
        let is_relayed = message.relay && !message.are_levels;
        for (&id, link) in links.iter_mut() {
            if id == sender {
                link.note_process(Some(message.process), now);
            }
            if link.relation == Relation::Learner || (is_relayed && id != sender) {
                link.queue(&taken);
            }
        }
        drop(links);
        self.received.notify_one();
        if message.wants_all_levels {
            let all = self.limits.levels(now).into_iter();
            let (keys, levels) = all.map(|level| (level.key, level.nanos)).unzip();
            return pb::ShareCountsResponse {
                process: self.process,
                levels,
                keys,
            };
        }
        let keys = message.keys.iter().filter(|_| message.wants_levels);
        pb::ShareCountsResponse {
            process: self.process,
            levels: keys.map(|&key| self.limits.level(key, now)).collect(),
            keys: Vec::new(),
        }
    }

    /// Keeps a link to exactly these members.
    fn connect(&self, members: &BTreeMap<NodeId, Relation>) {
        let mut links = self.links();
        links.retain(|id, link| members.get(id) == Some(&link.relation));
        for (&id, &relation) in members {
            links.entry(id).or_insert_with(|| Link::new(relation));
        }
    }

    /// Queues this node's `own` counts, and returns the messages that are due, without headers.
    fn messages(&self, own: &[Taken], now: Instant) -> Vec<(NodeId, pb::ShareCountsRequest)> {
        let mut links = self.links();
        let is_missed = |link: &Link| link.relation == Relation::Equal && link.process.is_none();
        let misses_some = links.values().any(is_missed);
        let due = links.iter_mut().filter_map(|(id, link)| {
            link.queue(own);
            let (taken, are_levels) = match link.next(&self.limits, now)? {
                Update::Counts(counts) => (counts, false),
                Update::Levels(levels) => (levels, true),
            };
            let (keys, nanos) = taken.iter().map(|taken| (taken.key, taken.nanos)).unzip();
            let request = pb::ShareCountsRequest {
                header: None,
                process: self.process,
                are_levels,
                keys,
                nanos,
                wants_levels: misses_some && !are_levels,
                relay: link.relation == Relation::Voter,
                wants_all_levels: false,
            };
            Some((*id, request))
        });
        due.collect()
    }

    /// Sends one message from [`CountSharing::messages`] and records the result.
    async fn send(&self, shared: &Shared, id: NodeId, mut request: pb::ShareCountsRequest) {
        let core = &shared.core;
        request.header = Some(core.identity.header(id));
        let requested_keys = if request.wants_levels {
            request.keys.clone()
        } else {
            Vec::new()
        };
        let response = match core.member(id) {
            Ok(peer) => call(
                core.timing.for_call_to(id, CALL_TIMEOUT),
                peer.control().share_counts(request),
            )
            .await
            .ok(),
            Err(_) => None,
        };
        if let Some(response) = &response {
            let levels = requested_keys
                .into_iter()
                .zip(&response.levels)
                .map(|(key, &nanos)| Taken { key, nanos });
            self.limits.adopt_overdrawn(levels, Instant::now());
        }
        if let Some(link) = self.links().get_mut(&id) {
            link.note_response(response.map(|response| response.process), Instant::now());
        }
    }
}

/// Shares counts until the node stops.
pub(super) async fn run(shared: Arc<Shared>, sharing: Arc<CountSharing>) {
    // An earlier membership of an ephemeral node may have left calls in flight.
    sharing.links().clear();
    if shared.core.started().await.is_none() {
        return;
    }
    let limits = &sharing.limits;
    let mut calls = JoinSet::new();
    let mut tick = 0_u32;
    let mut ticked_at = None;
    let mut dropped = limits.dropped();
    let mut urgent_at = None;
    let mut sent_at = tokio::time::Instant::now();
    loop {
        let period = if limits.is_used() || !is_member(&shared.core) {
            TICK
        } else {
            IDLE_TICK
        };
        let tick_at = ticked_at.map_or(sent_at, |time| time + period);
        let wakes_at = sharing.links().values().filter_map(Link::wakes_at).min();
        let delay = wakes_at.map(|time| time.saturating_duration_since(Instant::now()));
        let counts = tokio::select! {
            () = shared.core.stopping.cancelled() => return,
            Some(called) = calls.join_next() => {
                if let Err(error) = called {
                    tracing::error!(%error, "a task that sends rate limit counts failed");
                    sharing.links().clear();
                }
                Vec::new()
            }
            () = sleep_until(tick_at) => {
                ticked_at = Some(tokio::time::Instant::now());
                tick = tick.wrapping_add(1);
                update_member_counts(&shared.core, limits);
                let evicted = limits.dropped() - dropped;
                dropped += evicted;
                shared.core.metrics.rate_limit_dropped_keys.inc_by(evicted);
                match tick.is_multiple_of(TICKS_PER_SEND) {
                    true => limits.collect(false),
                    false => Vec::new(),
                }
            }
            () = limits.is_urgent(), if urgent_at.is_none() => {
                urgent_at = Some(sent_at + URGENT_INTERVAL);
                continue;
            }
            () = sleep_until(urgent_at.unwrap_or(sent_at)), if urgent_at.is_some() => {
                urgent_at = None;
                sent_at = tokio::time::Instant::now();
                limits.collect(true)
            }
            () = sleep(delay.unwrap_or_default()), if delay.is_some() => Vec::new(),
            () = sharing.received.notified() => Vec::new(),
        };
        sharing.connect(&count_recipients(&shared.core));
        for (id, request) in sharing.messages(&counts, Instant::now()) {
            let shared = Arc::clone(&shared);
            let sharing = Arc::clone(&sharing);
            calls.spawn(async move { sharing.send(&shared, id, request).await });
        }
    }
}

/// Adopts all levels of this learner's voter, so that a new node does not start with full
/// buckets. After a failure, the levels arrive a little later.
pub(super) async fn load_levels(core: &Core, attached: &Attached) -> Option<()> {
    let sharing = attached.count_sharing.get()?;
    let voter = core.member_reports.voter()?;
    let request = pb::ShareCountsRequest {
        header: Some(core.identity.header(voter)),
        process: sharing.process,
        wants_all_levels: true,
        ..pb::ShareCountsRequest::default()
    };
    let mut client = core.member(voter).ok()?.bulk();
    let response = call(
        core.timing.for_call(CALL_TIMEOUT),
        client.share_counts(request),
    )
    .await
    .ok()?;
    update_member_counts(core, &sharing.limits);
    // The buckets need memory only once there is a level.
    if !response.keys.is_empty() {
        let levels = response.keys.into_iter().zip(response.levels);
        sharing.limits.empty_to(
            levels.map(|(key, nanos)| Taken { key, nanos }),
            Instant::now(),
        );
    }
    Some(())
}

fn is_member(core: &Core) -> bool {
    core.tiers.membership().get_node(&core.node_id()).is_some()
}

/// Returns the members that this node sends counts or levels to.
fn count_recipients(core: &Core) -> BTreeMap<NodeId, Relation> {
    let related = |relation| move |id| (id, relation);
    if core.tiers.is_learner(core.node_id()) {
        let voter = core.member_reports.voter();
        return voter.into_iter().map(related(Relation::Voter)).collect();
    }
    if !core.tiers.is_active() {
        return core
            .other_members()
            .into_iter()
            .map(related(Relation::Equal))
            .collect();
    }
    let learners = core
        .member_reports
        .attached()
        .into_iter()
        .map(related(Relation::Learner));
    let voters = core
        .tiers
        .voters()
        .into_iter()
        .filter(|id| *id != core.node_id());
    learners
        .chain(voters.map(related(Relation::Equal)))
        .collect()
}

/// Updates `limits` with this node's share of the cluster.
fn update_member_counts(core: &Core, limits: &Limits) {
    if let Some(cluster) = core.identity.cluster_id() {
        limits.seed(u128::from_be_bytes(cluster.0));
    }
    // An ephemeral node keeps its share while it joins again.
    if !is_member(core) {
        return;
    }
    let is_heard = |id: &&NodeId| KnownBug::SilenceUnnoticed.is_on() || !core.is_silent(**id);
    let count = |ids: &[NodeId]| Heard {
        all: ids.len(),
        heard: ids.iter().filter(is_heard).count(),
    };
    let members = [core.other_members(), vec![core.node_id()]].concat();
    let share = match core.tiers.is_active() {
        true => share(count(&members), count(&core.tiers.voters())),
        false => count(&members),
    };
    let narrow = |count| u32::try_from(count).unwrap_or(u32::MAX);
    limits.set_members(narrow(share.all), narrow(share.heard));
}

/// A number of members, and how many of them are reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Heard {
    all: usize,
    heard: usize,
}

/// Returns the numbers for [`Limits::set_members`]. The side with a majority of the voters gets the
/// whole limit. The other sides then get at most half of it together, however many learners they
/// have.
fn share(members: Heard, voters: Heard) -> Heard {
    if 2 * voters.heard > voters.all {
        return Heard {
            heard: members.all,
            ..members
        };
    }
    let minority_max = members.all - voters.all.div_ceil(2);
    Heard {
        all: members.all.max(2 * minority_max),
        ..members
    }
}

#[cfg(test)]
mod tests;
