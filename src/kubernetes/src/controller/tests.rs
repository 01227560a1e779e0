//! Tests of the controller's parts, and its writes for the cases in `translation/tests`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftgate_checks::openings::{Monitor, OwnPorts};
use raftgate_model::{Kind, Revision, State};
use raftgate_table::{Live, NodeListeners, Snapshot};
use raftgate_testing::wait::until;
use serde_json::json;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::busy::Busy;
use super::events::Events;
use super::infrastructure::{Infrastructure, dependents};
use super::openings::Openings;
use super::served::{Pods, Served, Tracker};
use super::status::{Statuses, View, affects_ingresses};
use crate::server::{Call, Change, Id, ObjectKind, Store};
use crate::tests::node::Leader;
use crate::translation::{Settings, Translation};

/// The source of the writes to the API server.
pub(crate) struct Writer {
    infrastructure: Infrastructure,
    statuses: Statuses,
    events: Events,
    served: Served,
    live: Live,
    guards: raftgate_checks::witness::Monitor,
    monitor: Monitor,
    /// The objects that may need a write.
    pub(crate) dirty: BTreeSet<Id>,
    /// The failures of earlier writes.
    pub(crate) errors: BTreeMap<Id, String>,
    pub(crate) now: Instant,
}

impl Writer {
    pub(crate) fn new(settings: &Settings) -> Writer {
        Writer {
            infrastructure: Infrastructure::new(settings),
            statuses: Statuses::default(),
            events: Events::default(),
            served: Served::default(),
            live: Live::new(),
            guards: Default::default(),
            monitor: Monitor::default(),
            dirty: BTreeSet::new(),
            errors: BTreeMap::new(),
            now: Instant::now(),
        }
    }

    /// Sets the state of the proxies. While there is an obstacle, they serve no newer revision.
    pub(crate) fn set_proxies(
        &mut self,
        obstacle: Option<String>,
        failures: BTreeMap<String, String>,
    ) {
        self.served.obstacle = obstacle;
        self.served.failures = failures;
    }

    pub(crate) fn ready_pods(&self, store: &Store) -> String {
        format!("{:?}", self.infrastructure.ready_pods(store))
    }

    /// Marks the objects that depend on a change.
    pub(crate) fn note(&mut self, change: &Change, store: &Store, translation: &Translation) {
        let gateways = &translation.gateways;
        self.dirty.insert(change.id.clone());
        self.dirty.extend(dependents(&change.id, gateways));
        if self.infrastructure.is_of_pods(change) {
            self.dirty
                .extend(self.infrastructure.slices(store, Some(gateways)));
        }
        let settings = translation.settings.ingress.as_ref();
        if settings.is_some_and(|settings| affects_ingresses(settings, &change.id)) {
            self.dirty.extend(translation.ingresses.written());
        }
    }

    /// Returns the writes that the marked objects need.
    pub(crate) fn calls(
        &mut self,
        store: &Store,
        translation: &Translation,
        state: &State,
        table: &Snapshot,
    ) -> Vec<(Id, Call)> {
        if self.served.obstacle.is_none() {
            self.served.revision = Some(state.revision());
        }
        self.live.store(Arc::new(table.clone()));
        self.served.findings = self.guards.follow(&self.live, state, None);
        self.served.blocks = super::blocks::find(&self.live.load(), state).into();
        let member = (1, ["127.0.0.1:9081", "127.0.0.1:7081"]);
        let ports = OwnPorts::of(
            [(member.0, member.1.map(str::to_owned))].into_iter(),
            member.1.map(|address| address.parse().unwrap()),
        );
        self.served.openings =
            Openings::find(&mut self.monitor, &self.live.load(), state, &ports).unwrap();
        let findings = self
            .statuses
            .findings(&self.served, state, &translation.settings.discovery);
        let view = View {
            findings: &findings,
            translation,
            store,
            state,
            table,
            served: &self.served,
            errors: &self.errors,
            now: self.now,
        };
        self.dirty.extend(self.statuses.due(&view));
        self.dirty.extend(self.events.due(&view));
        let with_call = |id: Id| {
            let call = match id.kind {
                _ if self.errors.contains_key(&id) => None,
                ObjectKind::Service | ObjectKind::EndpointSlice => {
                    self.infrastructure
                        .call(&id, store, Some(&translation.gateways))
                }
                ObjectKind::Event => self.events.call(&id, &view),
                _ => self.statuses.call(&id, &view),
            };
            Some((id, call?))
        };
        let dirty = std::mem::take(&mut self.dirty);
        dirty.into_iter().filter_map(with_call).collect()
    }
}

#[test]
fn a_route_that_changes_more_than_60_times_a_minute_is_read_every_10_seconds() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let [route, other] = ["busy", "other"].map(|name| Id::new(ObjectKind::HTTPRoute, "shop", name));
    let mut busy = Busy::default();
    assert!((0..60).all(|_| !busy.delays(&route, true, at(0))));
    assert!(busy.delays(&route, true, at(1)));
    assert!(busy.delays(&route, true, at(5)));
    assert!(!busy.delays(&route, false, at(5)), "a deletion never waits");
    assert!(!busy.delays(&other, true, at(5)));
    assert_eq!(busy.due(at(10)), []);
    assert_eq!(busy.due(at(11)), std::slice::from_ref(&route));
    assert_eq!(busy.due(at(12)), []);
    assert!((0..100).all(|_| busy.delays(&route, true, at(59))));
    assert!(
        busy.delays(&route, true, at(60)),
        "it stays slow for another minute"
    );
    assert!(!busy.delays(&other, true, at(60)));
    assert!(!busy.delays(&route, true, at(120)));
}

#[test]
fn only_a_policy_waits_for_the_examination_of_guards() {
    let mut served = Served {
        revision: Some(Revision(2)),
        ..Served::default()
    };
    let waits = |served: &Served, revision| {
        [ObjectKind::HTTPRoute, ObjectKind::RequestPolicy]
            .map(|kind| served.delay(kind, Revision(revision)).is_some())
    };
    assert_eq!(waits(&served, 2), [false, true]);
    Arc::make_mut(&mut served.findings).until = Revision(3);
    assert_eq!(waits(&served, 2), [false, true]);
    served.openings.until = Revision(3);
    assert_eq!(waits(&served, 2), [false, false]);
    assert_eq!(waits(&served, 3), [true, true]);
}

#[tokio::test]
async fn a_revision_is_served_once_every_ready_pod_has_opened_its_ports() {
    let leader = Leader::start().await;
    let options = leader.options();
    let tasks = LocalSet::new();
    let _context = tasks.enter();
    let tracker = Tracker::start(options.clone(), true);
    let pod = |name: &str, address: &str| (name.to_owned(), vec![address.parse().unwrap()]);
    let is_blocked = async |text| {
        let has_text = || {
            tracker
                .served()
                .obstacle
                .as_ref()
                .is_some_and(|own| own.contains(text))
        };
        tasks.run_until(until(text, has_text)).await;
    };
    leader
        .put(Kind::Listener, "http", json!({"port": 80}))
        .await;
    let revision = Some(options.node.state().revision());
    is_blocked("has no ready pod").await;
    tracker.set_pods(Pods::from([pod("a", "127.0.0.1"), pod("b", "192.0.2.9")]));
    is_blocked("the pod b does not serve it yet").await;

    let report = |revision, opens_resources| {
        let listeners = NodeListeners {
            opens_resources,
            ..NodeListeners::default()
        };
        options
            .live
            .listeners()
            .send_replace((revision, listeners.into()));
    };
    until("the node has reported", || {
        options.live.listeners().borrow().0 == revision
    })
    .await;
    report(revision, false);
    tracker.set_pods(Pods::from([pod("a", "127.0.0.1")]));
    is_blocked("no node's file has `[listener_resources]`").await;
    report(None, true);
    is_blocked("node 1 has not opened its ports yet").await;
    assert_eq!(tracker.served().revision, None);
    report(revision, true);
    tasks
        .run_until(until("it is served", || {
            tracker.served().revision == revision
        }))
        .await;
}
