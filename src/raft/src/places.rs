//! Carries the reports and grants of [`raftgate_overload`] between the nodes and their arbiter.
//!
//! The arbiter is the leader. Without one, it is the reachable voter with the lowest ID, so that each side of a
//! partition has its own. Messages are never resent, because each one states the whole situation of its pools. At most
//! one call to each node is in flight, and an idle cluster sends nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use raftgate_overload::{Arbiter, Places, REPORTS_MAX, send_interval};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::node_core::Core;
use crate::peers::call;
use crate::shared::Shared;

/// The intervals between checks for due reports, while any pool is in use and otherwise.
const TICK: Duration = Duration::from_millis(50);
const IDLE_TICK: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// This node's pools, and its arbiter for the nodes that report to it.
#[derive(Debug)]
pub(crate) struct PlaceSharing {
    places: Arc<Places>,
    arbiter: Mutex<Arbiter>,
    /// The node whose grants this one applies.
    followed: Mutex<Option<NodeId>>,
    has_reports: Notify,
}

impl PlaceSharing {
    pub(crate) fn new(places: Arc<Places>) -> PlaceSharing {
        PlaceSharing {
            places,
            arbiter: Mutex::new(Arbiter::new(fastrand::u32(..), Instant::now())),
            followed: Mutex::default(),
            has_reports: Notify::new(),
        }
    }

    /// Applies a message of the member `sender`, which may be this node.
    pub(crate) fn take(&self, sender: NodeId, message: pb::SharePlacesRequest) {
        if !message.reports.is_empty() {
            let mut arbiter = self.arbiter.lock();
            for report in message.reports {
                arbiter.receive((sender, message.process), report, Instant::now());
            }
            self.has_reports.notify_one();
        }
        if *self.followed.lock() == Some(sender) {
            message
                .grants
                .into_iter()
                .for_each(|grant| self.places.apply(grant));
        }
    }

    /// Updates the number of members and the arbiter. Returns the arbiter, and whether this node leads a quorum.
    pub(crate) fn follow(&self, core: &Core) -> (Option<NodeId>, bool) {
        let own = core.node_id();
        let membership = core.tiers.membership();
        // An ephemeral node keeps its share while it joins again.
        if membership.get_node(&own).is_some() {
            self.places.set_members(membership.nodes().count() as u32);
        }
        let is_reachable = |id: &NodeId| *id == own || !core.is_silent(*id);
        let leader = core.leader_with_quorum().filter(is_reachable);
        let arbiter = leader.or_else(|| core.tiers.voters().into_iter().filter(is_reachable).min());
        *self.followed.lock() = arbiter;
        (arbiter, leader == Some(own))
    }

    /// Returns the messages that are due for the nodes without a call in flight. This node's own take effect here.
    fn messages(
        &self,
        core: &Core,
        busy: &BTreeSet<NodeId>,
    ) -> Vec<(NodeId, pb::SharePlacesRequest)> {
        let own = core.node_id();
        let (followed, has_quorum) = self.follow(core);
        let empty = || pb::SharePlacesRequest {
            process: self.places.process(),
            ..Default::default()
        };
        let mut messages = Vec::new();
        if let Some(id) = followed.filter(|id| !busy.contains(id)) {
            let reports = self.places.reports();
            if id == own {
                let mut arbiter = self.arbiter.lock();
                for report in reports {
                    arbiter.receive((own, self.places.process()), report, Instant::now());
                }
            } else if !reports.is_empty() {
                messages.push((id, pb::SharePlacesRequest { reports, ..empty() }));
            }
        }
        let mut arbiter = self.arbiter.lock();
        arbiter.step(
            has_quorum,
            || [core.other_members(), vec![own]].concat(),
            Instant::now(),
        );
        for id in arbiter
            .receivers()
            .into_iter()
            .filter(|id| !busy.contains(id))
        {
            let grants = arbiter.take_grants(id, if id == own { usize::MAX } else { REPORTS_MAX });
            let message = pb::SharePlacesRequest { grants, ..empty() };
            if id == own {
                self.take(own, message)
            } else {
                messages.push((id, message))
            }
        }
        messages
    }
}

/// Sends a message. A failure needs no handling, because the next message replaces this one.
async fn send(core: &Core, id: NodeId, mut message: pb::SharePlacesRequest) -> Option<()> {
    message.header = Some(core.identity.header(id));
    let mut client = core.member(id).ok()?.control();
    call(
        core.timing.for_call_to(id, CALL_TIMEOUT),
        client.share_places(message),
    )
    .await
    .ok()
    .map(drop)
}

/// Shares places until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, sharing: Arc<PlaceSharing>) {
    let core = &shared.core;
    if core.started().await.is_none() {
        return;
    }
    let mut calls = JoinSet::new();
    let mut busy = BTreeSet::new();
    let mut was_hurried = false;
    loop {
        while let Some(called) = calls.try_join_next() {
            end_call(&mut busy, called);
        }
        let messages = sharing.messages(core, &busy);
        let is_arbiter = !sharing.arbiter.lock().is_idle();
        let has_worked = was_hurried || !messages.is_empty();
        for (id, message) in messages {
            let shared = Arc::clone(&shared);
            busy.insert(id);
            calls.spawn(async move {
                send(&shared.core, id, message).await;
                id
            });
        }
        if has_worked {
            // The arbiter batches only briefly, because all other nodes wait for it.
            sleep(send_interval(if is_arbiter {
                1
            } else {
                sharing.places.members()
            }))
            .await;
        }
        let is_member = core.tiers.membership().get_node(&core.node_id()).is_some();
        let period = if is_arbiter || sharing.places.is_in_use() || !is_member {
            TICK
        } else {
            IDLE_TICK
        };
        was_hurried = tokio::select! {
            () = core.stopping.cancelled() => return,
            Some(called) = calls.join_next() => {
                end_call(&mut busy, called);
                false
            }
            () = sharing.places.has_urgent() => true,
            () = sharing.has_reports.notified() => true,
            () = sleep(period) => false,
        };
    }
}

fn end_call(busy: &mut BTreeSet<NodeId>, called: Result<NodeId, tokio::task::JoinError>) {
    match called {
        Ok(id) => drop(busy.remove(&id)),
        Err(error) => {
            tracing::error!(%error, "a task that sends places failed");
            busy.clear();
        }
    }
}
