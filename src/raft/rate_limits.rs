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

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep_until};

use super::peers::call;
use super::shared::Shared;
use crate::limits::{Limits, Taken};
use crate::model::NodeId;
use crate::model::limits::RATE_LIMIT_LEVEL;
use crate::observe::KnownBug;
use crate::pb::peer as pb;

/// The interval at which member reachability is checked.
const TICK: Duration = Duration::from_millis(100);
/// The number of ticks between non-urgent messages.
const TICKS_PER_SEND: u32 = 3;
/// The minimum interval between urgent messages.
const URGENT_INTERVAL: Duration = Duration::from_millis(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before an unresponsive member is probed again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a member counts as reachable after its last response.
const REACHABLE_FOR: Duration = Duration::from_secs(1);
/// The maximum number of keys in one message.
pub(super) const KEYS_MAX: usize = 10_000;

/// This node's rate limit counts, and the updates that it has yet to send.
#[derive(Debug)]
pub(super) struct CountSharing {
    limits: Arc<Limits>,
    /// A random ID for this process. It lets peers detect that this node has restarted and lost its
    /// counts.
    process: u64,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

/// The updates that are pending for one other member.
#[derive(Debug, Default)]
struct Member {
    /// The member's process ID, or `None` while it is unreachable.
    process: Option<u64>,
    unsent: HashMap<u64, u64>,
    /// The bucket levels that are waiting to be sent, with one list per message.
    levels: Vec<Vec<Taken>>,
    knows_levels: bool,
    is_in_flight: bool,
    not_before: Option<Instant>,
}

impl Member {
    /// Records the member's process ID. After a restart or a failed call, this node cannot tell
    /// which counts the member has, so it sends the levels again.
    fn note_process(&mut self, process: Option<u64>) {
        if self.process != process {
            self.process = process;
            self.unsent.clear();
            self.levels.clear();
            self.knows_levels = false;
        }
    }

    /// Returns the content of the next message, and whether it consists of levels instead of
    /// counts. Returns `None` if nothing is due.
    fn next(&mut self, limits: &Limits) -> Option<(Vec<Taken>, bool)> {
        let now = Instant::now();
        if self.is_in_flight || self.not_before.is_some_and(|time| time > now) {
            return None;
        }
        if self.process.is_none() {
            // Send an empty probe, which also tells the member this node's process ID.
            return Some((Vec::new(), true));
        }
        if !std::mem::replace(&mut self.knows_levels, true) && !KnownBug::RestartForgets.is_on() {
            self.levels = limits
                .levels(now)
                .chunks(KEYS_MAX)
                .map(<[Taken]>::to_vec)
                .collect();
        }
        if let Some(levels) = self.levels.pop() {
            return Some((levels, true));
        }
        let keys: Vec<u64> = self.unsent.keys().take(KEYS_MAX).copied().collect();
        let taken: Vec<Taken> = keys
            .into_iter()
            .filter_map(|key| {
                Some(Taken {
                    key,
                    nanos: self.unsent.remove(&key)?,
                })
            })
            .collect();
        (!taken.is_empty()).then_some((taken, false))
    }
}

impl CountSharing {
    pub(super) fn new(limits: Arc<Limits>) -> CountSharing {
        CountSharing {
            limits,
            process: fastrand::u64(1..),
            members: Mutex::default(),
        }
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the counts or levels that member `sender` sent.
    pub(super) fn take(
        &self,
        sender: NodeId,
        message: &pb::ShareCountsRequest,
    ) -> pb::ShareCountsResponse {
        self.members()
            .entry(sender)
            .or_default()
            .note_process(Some(message.process));
        let taken = message
            .keys
            .iter()
            .zip(&message.nanos)
            .map(|(&key, &nanos)| Taken { key, nanos });
        match message.are_levels {
            _ if message.keys.is_empty() => {}
            true => self.limits.empty_to(taken, Instant::now()),
            false => {
                if KnownBug::CountsAddedTwice.is_on() {
                    self.limits.add(taken.clone(), Instant::now());
                }
                self.limits.add(taken, Instant::now());
            }
        }
        let now = Instant::now();
        let levels = message
            .keys
            .iter()
            .filter(|_| message.wants_levels)
            .map(|&key| self.limits.level(key, now));
        pb::ShareCountsResponse {
            process: self.process,
            levels: levels.collect(),
        }
    }

    /// Queues the counts in `taken` for each member in `others`.
    fn note(&self, others: &[NodeId], taken: &[Taken]) {
        let mut members = self.members();
        members.retain(|id, _| others.contains(id));
        for id in others {
            let member = members.entry(*id).or_default();
            // A member that is still waiting for the levels can be skipped, because the levels will
            // include these counts.
            if member.knows_levels && !KnownBug::CountsNotSent.is_on() {
                for Taken { key, nanos } in taken {
                    let unsent = member.unsent.entry(*key).or_default();
                    *unsent = unsent.saturating_add(*nanos);
                }
            }
        }
    }

    /// Returns the messages that are due, without headers, and marks their recipients as having a
    /// call in flight.
    fn messages(&self) -> Vec<(NodeId, pb::ShareCountsRequest)> {
        let mut members = self.members();
        let misses_some = members.values().any(|member| member.process.is_none());
        let due = members.iter_mut().filter_map(|(id, member)| {
            let (taken, are_levels) = member.next(&self.limits)?;
            member.is_in_flight = true;
            let (keys, nanos) = taken.iter().map(|taken| (taken.key, taken.nanos)).unzip();
            let wants_levels = misses_some && !are_levels;
            Some((
                *id,
                pb::ShareCountsRequest {
                    header: None,
                    process: self.process,
                    are_levels,
                    keys,
                    nanos,
                    wants_levels,
                },
            ))
        });
        due.collect()
    }

    /// Sends one message from [`CountSharing::messages`] and records the result.
    async fn send(&self, shared: &Shared, id: NodeId, mut request: pb::ShareCountsRequest) {
        request.header = Some(shared.identity.header(id));
        let requested_keys = if request.wants_levels {
            request.keys.clone()
        } else {
            Vec::new()
        };
        let response = match shared.member(id) {
            Ok(peer) => call(CALL_TIMEOUT, peer.control().share_counts(request))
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
        if let Some(member) = self.members().get_mut(&id) {
            member.is_in_flight = false;
            member.not_before = response.is_none().then(|| Instant::now() + RETRY_DELAY);
            member.note_process(response.map(|response| response.process));
        }
    }
}

/// Shares counts until the node stops.
pub(super) async fn run(shared: Arc<Shared>, sharing: Arc<CountSharing>) {
    let mut calls = JoinSet::new();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut tick = 0_u32;
    let mut dropped = 0;
    let mut sent_at = tokio::time::Instant::now();
    let mut is_urgent = false;
    loop {
        let only_urgent = tokio::select! {
                    () = shared.stopping.cancelled() => return,
                    Some(called) = calls.join_next() => {
                        if let Err(error) = called {
                            tracing::error!(%error, "a task that sends rate limit counts failed");
                            sharing.members().clear();
                        }
                        None
                    }
                    _ = ticks.tick() => {
                        tick = tick.wrapping_add(1);
                        shared.update_member_counts(&sharing.limits);
                        let now = sharing.limits.dropped();
                        shared.metrics.rate_limit_dropped_keys.inc_by(now - std::mem::replace(&mut dropped, now));
                        tick.is_multiple_of(TICKS_PER_SEND).then_some(false)
                    }
                    () = sharing.limits.is_urgent(), if !is_urgent => {
                        is_urgent = true;
                        None
                    }
                    () = sleep_until(sent_at + URGENT_INTERVAL), if is_urgent => {
                        is_urgent = false;
        sent_at = tokio::time::Instant::now();
                        Some(true)
                    }
                };
        // Members running an older version would not understand these messages.
        if shared.states.borrow().feature_level() < RATE_LIMIT_LEVEL {
            continue;
        }
        let others = shared.other_members();
        let taken = only_urgent
            .map(|only_urgent| sharing.limits.collect(only_urgent))
            .unwrap_or_default();
        sharing.note(&others, &taken);
        for (id, request) in sharing.messages() {
            let shared = Arc::clone(&shared);
            let sharing = Arc::clone(&sharing);
            calls.spawn(async move { sharing.send(&shared, id, request).await });
        }
    }
}

impl Shared {
    /// Updates `limits` with the total number of members and the number that are reachable.
    fn update_member_counts(&self, limits: &Limits) {
        if let Some(cluster) = self.identity.cluster_id() {
            limits.seed(u128::from_be_bytes(cluster.0));
        }
        let others = self.other_members();
        let is_reachable = |id: &&NodeId| {
            self.member_reports
                .silent_since(**id)
                .is_none_or(|since| since.elapsed() <= REACHABLE_FOR)
        };
        let reachable = others
            .iter()
            .filter(|id| KnownBug::SilenceUnnoticed.is_on() || is_reachable(id))
            .count();
        let count = |others: usize| u32::try_from(others + 1).unwrap_or(u32::MAX);
        limits.set_members(count(others.len()), count(reachable));
    }
}
