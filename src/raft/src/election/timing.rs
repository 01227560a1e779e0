//! Stretches the configured timeouts to fit the delays that this node measures.
//!
//! | source | measurement | stretches |
//! |---|---|---|
//! | network | the round trip to the nearest majority of the voters | a leader's lease, and elections |
//! | link | the round trip to one member | only the calls that involve this member |
//! | scheduler | the lateness of this node's timer | the lease and elections |
//! | leader | its own figure for both, which each append carries | the lease and elections |
//! | disk | the time of a sync | only elections, because heartbeats need no disk |
//! | false alarm | doubles the lease if a leader that voters agreed to replace was only late | the lease and elections |
//! | failed election | doubles the time for the next one | only elections |
//!
//! A node that is cut off receives no responses and wins no pre-vote, so it stretches nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::type_config::alias::InstantOf;
use parking_lot::Mutex;
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use tokio::time::Instant;

use crate::options::RaftSettings;
use crate::store::delay::{DELAY_MAX, Delay, Peak, ROUND_TRIP_MAX};
use crate::store::{DiskWatch, TypeConfig};

/// The largest factor for the configured timeouts, which only a slow network reaches.
pub(crate) const STRETCH_MAX: u32 = 40;
/// The largest factor for all other causes.
const LOCAL_STRETCH_MAX: u32 = 20;
/// The number of delays that a timeout allows for. Heartbeats are sent one at a time, so the latest
/// acknowledged one can be over two round trips old.
const MARGIN: u32 = 3;
/// The number of round trips in a change that needs a new connection, a probe and several commits.
const COMMIT_ROUND_TRIPS: u32 = 15;
/// The number of round trips in a client's longest call, which is a forwarded promotion.
const CALL_ROUND_TRIPS: u32 = 25;
/// The round trip above which clients' calls get more time.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(500);
/// The round trip that is assumed while a large message may fill the queue of a link.
const CONGESTED_ROUND_TRIP: Duration = Duration::from_millis(330);

/// A node's longer timeouts, and their cause.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Stretch {
    /// The timeouts relative to the configured ones, above 1.
    pub factor: f64,
    /// The slowest part: `disk`, `network`, `scheduler` or `leader`.
    pub cause: &'static str,
}

/// The timeouts of one node.
#[derive(Debug)]
pub(crate) struct Timing {
    settings: RaftSettings,
    disk: DiskWatch,
    delays: Mutex<Delays>,
}

#[derive(Debug, Default)]
struct Delays {
    /// The links to the other members.
    links: BTreeMap<NodeId, Link>,
    other_voters: Vec<NodeId>,
    scheduler: Delay,
    /// A token of which each large transfer has a clone.
    transfers: Arc<()>,
    leader_allowance: Peak,
    false_alarm_allowance: Peak,
    election_allowance: Peak,
    /// The time of the last heartbeat whose lease has expired.
    expired: Option<InstantOf<TypeConfig>>,
}

#[derive(Debug, Default)]
struct Link {
    round_trip: Delay,
    /// The time of the first response after the last failure.
    working_since: Option<Instant>,
    /// The duration of the last call, unless it has failed.
    last_call: Option<Duration>,
    /// A learner's own figure, because only the leader calls learners regularly.
    reported: Peak,
}

impl Link {
    fn round_trip(&self, now: Instant) -> Duration {
        self.round_trip.at(now).max(self.reported.at(now))
    }
}

impl Delays {
    /// Returns the round trip to the nearest majority, so that one distant voter slows no other.
    fn network(&self, now: Instant) -> Duration {
        let working = (self.other_voters.iter())
            .filter_map(|id| self.links.get(id))
            .filter(|link| link.working_since.is_some());
        let mut round_trips = Vec::from_iter(working.map(|link| link.round_trip.at(now)));
        round_trips.sort_unstable();
        round_trips.truncate(self.other_voters.len().div_ceil(2));
        let assumed = (Arc::strong_count(&self.transfers) > 1).then_some(CONGESTED_ROUND_TRIP);
        round_trips.pop().max(assumed).unwrap_or_default()
    }

    /// Returns the lease that the leader needs, by its own figure or by this node's false alarms.
    fn of_leader(&self, now: Instant) -> Duration {
        let announced = self.leader_allowance.at(now);
        announced.max(self.false_alarm_allowance.at(now))
    }
}

impl Timing {
    pub(crate) fn new(settings: RaftSettings, disk: DiskWatch) -> Timing {
        Timing {
            settings,
            disk,
            delays: Mutex::default(),
        }
    }

    /// Stretches the timeouts until the result is dropped. Congestion begins faster than it is measured.
    pub(crate) fn expect_congestion(&self) -> impl Sized + use<> {
        Arc::clone(&self.delays.lock().transfers)
    }

    /// Sets the other members, which are sorted, and the voters among them.
    pub(crate) fn follow(&self, others: &[NodeId], voters: Vec<NodeId>) {
        let mut delays = self.delays.lock();
        delays.other_voters = voters;
        delays
            .links
            .retain(|id, _| others.binary_search(id).is_ok());
        for &id in others {
            delays.links.entry(id).or_default();
        }
    }

    /// Awaits a call to node `id` that needs no disk, and records its round trip.
    pub(crate) async fn measure<T, E>(
        &self,
        id: NodeId,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let sent = Instant::now();
        let result = call.await;
        let now = Instant::now();
        if let Some(link) = self.delays.lock().links.get_mut(&id) {
            link.working_since = result.is_ok().then(|| link.working_since.unwrap_or(now));
            link.last_call = result.is_ok().then(|| now - sent);
            // An earlier call has waited for the end of an outage.
            if link.working_since.is_some_and(|since| since <= sent) {
                link.round_trip.note_within(ROUND_TRIP_MAX, sent, now);
            }
        }
        result
    }

    /// Returns the round trip to the nearest majority of the voters.
    pub(crate) fn round_trip(&self) -> Duration {
        self.delays.lock().network(Instant::now())
    }

    /// Records the [`Timing::round_trip`] of learner `id`.
    pub(crate) fn note_learner(&self, id: NodeId, round_trip: Duration) {
        if let Some(link) = self.delays.lock().links.get_mut(&id) {
            link.reported = Peak::new(round_trip.min(ROUND_TRIP_MAX), Instant::now());
        }
    }

    /// Stretches the timeout of a ping to node `id`. A link that becomes slow loses its connections
    /// once, and its failed call then lets the next ones last long enough to measure it.
    pub(crate) fn for_ping(&self, id: NodeId, timeout: Duration) -> Duration {
        let last_call = self
            .delays
            .lock()
            .links
            .get(&id)
            .and_then(|link| link.last_call);
        let needed = self.for_call_to(id, last_call.unwrap_or_default() * MARGIN);
        if last_call.is_some() && needed <= timeout {
            timeout
        } else {
            needed.max(ROUND_TRIP_MAX)
        }
    }

    /// Records that a timer has fired which was set for `due`.
    pub(super) fn note_wake_up(&self, due: Instant) {
        self.delays.lock().scheduler.note(due, Instant::now());
    }

    /// Records the leader's [`Timing::own_allowance`].
    pub(super) fn note_leader(&self, allowance: Duration) {
        let allowance = self.capped_at(STRETCH_MAX, allowance);
        self.delays.lock().leader_allowance = Peak::new(allowance, Instant::now());
    }

    /// Records that a suspected leader has sent an append after this `silence`. Measurements count
    /// only once they repeat, and until then each stall of a leader would cost an election.
    pub(super) fn note_false_alarm(&self, silence: Duration) {
        if (self.settings.election_timeout_max..=DELAY_MAX).contains(&silence) {
            let allowance = self.capped(self.lease_of_leader().saturating_mul(2));
            self.delays.lock().false_alarm_allowance = Peak::new(allowance, Instant::now());
        }
    }

    pub(super) fn note_failed_election(&self) {
        let allowance = self.capped(self.election_time().saturating_mul(2));
        self.delays.lock().election_allowance = Peak::new(allowance, Instant::now());
    }

    fn capped(&self, allowance: Duration) -> Duration {
        self.capped_at(LOCAL_STRETCH_MAX, allowance)
    }

    fn capped_at(&self, factor: u32, allowance: Duration) -> Duration {
        allowance.min(self.settings.election_timeout_max.saturating_mul(factor))
    }

    /// Returns the lease that this node's own measurements require.
    pub(crate) fn own_allowance(&self) -> Duration {
        let now = Instant::now();
        let delays = self.delays.lock();
        let of_network = self.capped_at(STRETCH_MAX, delays.network(now) * MARGIN);
        let of_pauses = self.capped(delays.scheduler.at(now) * MARGIN);
        let of_false_alarms = delays.false_alarm_allowance.at(now);
        of_network.max(of_pauses).max(of_false_alarms)
    }

    /// Stretches the timeout of a call that needs no disk.
    pub(crate) fn for_call(&self, timeout: Duration) -> Duration {
        let of_leader = self.delays.lock().of_leader(Instant::now());
        timeout.max(of_leader).max(self.own_allowance())
    }

    /// Stretches the timeout of such a call to node `id`, which may be more distant than the
    /// majority.
    pub(crate) fn for_call_to(&self, id: NodeId, timeout: Duration) -> Duration {
        self.for_call(timeout.max(self.round_trip_to(id) * MARGIN))
    }

    /// Stretches the timeout of an election or a commit, which need several syncs and calls. It may
    /// involve any numbered member that responds, as a promotion does.
    pub(crate) fn for_commit(&self, timeout: Duration) -> Duration {
        self.for_commit_across(self.longest_round_trip(), timeout)
    }

    /// Returns the time that a client's call may need, if the links are too slow for the usual limit.
    pub(crate) fn for_slow_call(&self) -> Option<Duration> {
        let round_trip = self.longest_round_trip();
        (round_trip > SLOW_ROUND_TRIP).then(|| round_trip * CALL_ROUND_TRIPS)
    }

    fn longest_round_trip(&self) -> Duration {
        let now = Instant::now();
        let longest = (self.delays.lock().links.range(..EPHEMERAL_IDS.start))
            .filter(|(_, link)| link.working_since.is_some())
            .map(|(_, link)| link.round_trip(now))
            .max();
        longest.unwrap_or_default()
    }

    /// Stretches the timeout for node `id` to store entries, which no other distant node affects.
    pub(crate) fn for_commit_at(&self, id: NodeId, timeout: Duration) -> Duration {
        self.for_commit_across(self.round_trip_to(id), timeout)
    }

    /// Stretches the time after which slowness is a problem, if a round trip exceeds a second.
    pub(crate) fn for_problem(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.round_trip().as_secs_f64().max(1.0))
    }

    fn for_commit_across(&self, round_trip: Duration, timeout: Duration) -> Duration {
        let of_elections = self.allowance_with_disk().saturating_mul(MARGIN);
        timeout
            .max(of_elections)
            .max(round_trip * COMMIT_ROUND_TRIPS)
    }

    fn round_trip_to(&self, id: NodeId) -> Duration {
        let delays = self.delays.lock();
        let link = delays.links.get(&id);
        link.map_or(Duration::ZERO, |link| link.round_trip(Instant::now()))
    }

    fn allowance_with_disk(&self) -> Duration {
        let now = Instant::now();
        let of_disk = self.capped(self.disk.delay(now) * MARGIN);
        let of_elections = self.delays.lock().election_allowance.at(now);
        self.for_call(of_disk.max(of_elections))
    }

    /// Returns the time for which a heartbeat shows that a leader works.
    pub(crate) fn lease(&self) -> Duration {
        self.for_call(self.settings.election_timeout_max)
    }

    /// Returns true if the lease of a heartbeat still runs. A later stretch does not revive it.
    pub(crate) fn is_leased(&self, sent: InstantOf<TypeConfig>) -> bool {
        let has_expired = sent.elapsed() >= self.lease();
        let expired = &mut self.delays.lock().expired;
        *expired = (*expired).max(has_expired.then_some(sent));
        Some(sent) > *expired
    }

    /// Returns the time for which this node waits for a heartbeat. Its links to other followers
    /// say nothing about that.
    pub(super) fn silence_max(&self) -> Duration {
        let of_pauses = self.delays.lock().scheduler.at(Instant::now()) * MARGIN;
        self.capped(of_pauses).max(self.lease_of_leader())
    }

    /// Returns the lease without this node's own delays, which must not slow another candidate.
    pub(super) fn lease_of_leader(&self) -> Duration {
        let of_leader = self.delays.lock().of_leader(Instant::now());
        of_leader.max(self.settings.election_timeout_max)
    }

    /// Returns the time for which an election is left undisturbed.
    pub(super) fn election_time(&self) -> Duration {
        self.allowance_with_disk()
            .max(self.settings.election_timeout_max)
    }

    /// Returns the election timeouts relative to the configured ones.
    pub(crate) fn factor(&self) -> f64 {
        self.election_time()
            .div_duration_f64(self.settings.election_timeout_max)
    }

    /// Returns the stretch to one decimal, unless the configured timeouts apply.
    pub(crate) fn stretch(&self) -> Option<Stretch> {
        let factor = (self.factor() * 10.0).round() / 10.0;
        let now = Instant::now();
        let delays = self.delays.lock();
        // Pauses also lengthen round trips, and both also lengthen the leader's figure. The weights
        // prefer the root cause.
        let causes = [
            (delays.scheduler.at(now) * MARGIN, "scheduler"),
            (self.disk.delay(now), "disk"),
            (delays.network(now), "network"),
            (delays.of_leader(now) / MARGIN / 2, "leader"),
        ];
        let (_, cause) = causes.into_iter().max()?;
        (factor > 1.0).then_some(Stretch { factor, cause })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn timing() -> Timing {
        let timing = Timing::new(RaftSettings::default(), DiskWatch::default());
        timing.follow(&[2, 3], vec![2, 3]);
        timing
    }

    async fn call(timing: &Timing, id: NodeId, millis: u64, result: Result<(), ()>) {
        let call = async {
            advance(Duration::from_millis(millis)).await;
            result
        };
        assert_eq!(timing.measure(id, call).await, result);
    }

    fn shown(timing: &Timing) -> Option<(f64, &'static str)> {
        timing
            .stretch()
            .map(|stretch| (stretch.factor, stretch.cause))
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_voter_counts_only_while_the_majority_needs_it() {
        let timing = timing();
        for _ in 0..3 {
            call(&timing, 2, 1, Ok(())).await;
            call(&timing, 3, 300, Ok(())).await;
        }
        assert_eq!(shown(&timing), None);
        let limits = [2, 3].map(|id| timing.for_call_to(id, Duration::from_millis(100)));
        assert_eq!(
            limits.map(|limit| limit.as_millis().next_multiple_of(10)),
            [100, 900]
        );
        call(&timing, 2, 1, Err(())).await;
        assert_eq!(shown(&timing), Some((3.6, "network")));
        assert_eq!(timing.silence_max(), Duration::from_millis(250));
        advance(Duration::from_secs(30)).await;
        assert_eq!(shown(&timing), Some((1.8, "network")));
        advance(Duration::from_secs(30)).await;
        assert_eq!(timing.lease(), Duration::from_millis(250));
    }

    #[tokio::test(start_paused = true)]
    async fn outages_stretch_nothing() {
        let timing = timing();
        for _ in 0..5 {
            call(&timing, 2, 1_500, Err(())).await;
            call(&timing, 2, 900, Ok(())).await;
            call(&timing, 2, 1, Ok(())).await;
        }
        assert_eq!(shown(&timing), None);
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_delay_only_the_own_campaign() {
        let timing = timing();
        for _ in 0..2 {
            let due = Instant::now();
            advance(Duration::from_millis(500)).await;
            timing.note_wake_up(due);
        }
        assert_eq!(shown(&timing), Some((6.0, "scheduler")));
        assert_eq!(timing.lease_of_leader(), Duration::from_millis(250));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_elections_and_the_leader_stretch_up_to_the_limit() {
        let timing = timing();
        for factor in [2.0, 4.0, 8.0, 16.0, 20.0, 20.0] {
            timing.note_failed_election();
            assert_eq!(timing.factor(), factor);
        }
        timing.note_leader(Duration::MAX);
        assert_eq!(timing.lease(), Duration::from_secs(10));
    }
}
