//! Feeds the [statistics](raftgate_checks::judge) with this node's requests, and collects the counts of
//! all members. The result is only reported, so the cluster never undoes a revision by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use parking_lot::{Mutex, MutexGuard};
use raftgate_api::{EndpointSamples, MissingNode};
use raftgate_base::clock;
use raftgate_checks::judge::evidence::Cases;
use raftgate_checks::judge::harm::Harm;
use raftgate_checks::judge::watch::{SUSPECTS_MAX, Watch};
use raftgate_checks::judge::{evidence, harm, suspect};
use raftgate_model::managed::ManagedBy;
use raftgate_model::{NodeId, Revision};
use raftgate_observe::Metrics;
use raftgate_table::Live;
use raftgate_table::samples::Shapes;

use crate::members::Members;

const INTERVAL: Duration = Duration::from_secs(1);
/// The deviations in its own counts from which a node queries the others, for its metric.
const OWN_DEVIATIONS: f64 = 2.0;
/// The time after a change from Kubernetes in which the leader queries the others, for its events.
const EVENT_MILLIS: u64 = 300_000;

crate::queries! {
    /// Requests the revisions after which the member has had more bad outcomes.
    pub Suspects -> Vec<Revision>;
    /// Requests the suspects that have affected the same requests as this revision.
    pub Rivals(Revision) -> Vec<Revision>;
    /// Requests the outcomes around these revisions.
    pub Evidence(BTreeSet<Revision>) -> Cases;
}

/// The counts of all members for some revisions, and the harm that they show.
#[derive(Default)]
pub struct Hearing {
    /// The summed counts.
    pub cases: Cases,
    /// The harm, with that of the newest revision first.
    pub harms: Vec<Harm>,
    /// The members whose counts are not included.
    pub missing: Vec<MissingNode>,
}

/// The judge of revisions on one node.
pub struct Judge {
    members: Arc<Members>,
    live: Arc<Live>,
    shapes: Arc<Shapes>,
    watch: Mutex<Watch>,
}

impl Judge {
    /// Creates a judge of the requests that `shapes` records.
    pub fn new(members: Arc<Members>, live: Arc<Live>, shapes: Arc<Shapes>) -> Judge {
        Judge {
            members,
            live,
            shapes,
            watch: Mutex::default(),
        }
    }

    /// Returns this node's watch with all observations so far, or `None` if it records none.
    fn watch(&self) -> Option<MutexGuard<'_, Watch>> {
        let mut watch = self.watch.lock();
        let Some(observations) = self.shapes.take_observations() else {
            *watch = Watch::default();
            return None;
        };
        let table = self.live.load();
        if table.published_at().is_some() {
            let state = self.members.cluster.state();
            watch.advance(&table, &state, observations, Instant::now());
        }
        Some(watch)
    }

    /// Returns this node's report for [`Suspects`].
    pub fn suspects(&self) -> Vec<Revision> {
        self.watch()
            .map_or_else(Vec::new, |watch| watch.suspects(0.0, Instant::now()))
    }

    /// Returns this node's samples of a service's endpoints, by address.
    pub fn samples_of(&self, service: &str) -> BTreeMap<String, EndpointSamples> {
        self.watch()
            .map(|watch| watch.samples_of(service))
            .unwrap_or_default()
    }

    /// Returns this node's report for [`Rivals`].
    pub fn rivals(&self, revision: Revision) -> Vec<Revision> {
        self.watch()
            .map_or_else(Vec::new, |watch| watch.rivals(revision))
    }

    /// Returns this node's report for [`Evidence`].
    pub fn evidence(&self, revisions: &BTreeSet<Revision>) -> Result<Cases, String> {
        let watch = self.watch().ok_or("its file has `shapes = false`")?;
        Ok(watch.evidence(revisions, &self.live.load(), Instant::now()))
    }

    /// Judges the members' suspects, or only the `wanted` revision and its rivals.
    pub async fn hear_all(&self, wanted: Option<Revision>) -> Hearing {
        let reports = match wanted {
            Some(revision) => self.members.unshared(&Rivals(revision), &[]).await,
            None => self.members.unshared(&Suspects, &[]).await,
        };
        let suspects = reports.received.into_iter().flat_map(|(_, own)| own);
        let revisions = wanted.into_iter().chain(suspects).collect();
        self.hear(revisions, reports.missing).await
    }

    /// Judges the first of the `revisions`, without the `missing` members.
    pub async fn hear(&self, revisions: Vec<Revision>, mut missing: Vec<MissingNode>) -> Hearing {
        let revisions = BTreeSet::from_iter(revisions.into_iter().unique().take(2 * SUSPECTS_MAX));
        if revisions.is_empty() {
            return Hearing::default();
        }
        let skipped: Vec<NodeId> = missing.iter().map(|node| node.id).collect();
        let reports = self.members.unshared(&Evidence(revisions), &skipped).await;
        missing.extend(reports.missing);
        let cases = evidence::sum(reports.received);
        Hearing {
            harms: harm::find(&cases, &self.members.cluster.state()),
            cases,
            missing,
        }
    }

    /// Updates the metric and the events. Returns the intervals until the next time, which grow with the cluster.
    async fn publish(&self, metrics: &Metrics) -> u32 {
        let status = self.members.cluster.status();
        let state = self.members.cluster.state();
        let is_leader = status.leader == Some(status.node_id);
        let has_objects = state
            .history()
            .rev()
            .take_while(|entry| entry.at.plus_millis(EVENT_MILLIS) > clock::now())
            .any(suspect::is_managed);
        let has_suspects = self
            .watch()
            .is_some_and(|watch| !watch.suspects(OWN_DEVIATIONS, Instant::now()).is_empty());
        let harms = if has_suspects || (is_leader && has_objects) {
            self.hear_all(None).await.harms
        } else {
            Vec::new()
        };
        let blamed = harms
            .iter()
            .filter(|harm| harm.is_blamed && harm.is_reported());
        let own = blamed
            .clone()
            .filter(|harm| harm.nodes.contains(&status.node_id));
        let shares = own.map(|harm| (harm.after.part / harm.nodes.len() as f64).ceil() as i64);
        metrics.harmed_requests.set(shares.sum());
        let objects = self.live.harmful_objects();
        objects.send_replace(blamed.flat_map(events).collect());
        if is_leader {
            3
        } else {
            status.members.len().clamp(3, 60) as u32
        }
    }
}

/// Keeps the watch, the metric and the events of Kubernetes current until the judge is dropped.
pub async fn run(judge: Weak<Judge>, metrics: Metrics) {
    let Some(mut published) = judge.upgrade().map(|judge| judge.live.published()) else {
        return;
    };
    let has_table = |judge: Arc<Judge>| judge.live.load().published_at().is_some();
    while !judge.upgrade().is_none_or(has_table) && published.changed().await.is_ok() {}
    let observe = async {
        while let Some(judge) = judge.upgrade() {
            drop(judge.watch());
            drop(judge);
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let publish = async {
        while let Some(judge) = judge.upgrade() {
            let rounds = judge.publish(&metrics).await;
            drop(judge);
            tokio::time::sleep(INTERVAL * rounds).await;
        }
    };
    tokio::join!(observe, publish);
}

/// Returns the messages for the Kubernetes objects behind a harm. They name nothing of another namespace.
fn events(harm: &Harm) -> impl Iterator<Item = (ManagedBy, String)> {
    harm.objects.iter().map(|object| {
        let effect = harm.symptom.describe(&harm.example);
        (
            object.clone(),
            format!(
                "since the change of {object}, {} {effect}",
                harm.cohort.0.audience()
            ),
        )
    })
}
