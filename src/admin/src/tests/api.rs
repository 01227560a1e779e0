//! Runs the admin API on an in-memory cluster that can simulate leader loss, lost responses and
//! concurrent writers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::middleware::from_fn_with_state;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, response};
use http_body_util::BodyExt as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use raftgate_controllers::{backups, judge, trials};
use raftgate_identity::secrets::Keyring;
use raftgate_model::{
    Command, CommandBody, Kind, Name, NodeId, Operation, Outcome, ResourceKey, Revision, State,
    Timestamp, Transaction,
};
use raftgate_observe::{AuditLog, Metrics};
use raftgate_raft::{
    ClusterStatus, MemberChange, MemberError, MemberLive, MemberStatus, NotAppliedKind,
    ProposeError, ReadError, RegistryStatus, Role,
};
use raftgate_table::Live;
use raftgate_testing::wait::Deadline;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::conformance::{self, Seen};
use crate::{AdminState, Callers, Cluster, Listener, Phase, ServingOptions, router};

/// The simulated failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    NoLeader,
    /// The command is applied, but the response is lost.
    ResponseLost,
    /// The other nodes apply a command, but this node does not.
    Behind,
    OneNotLive,
    DisputedClock,
}

pub(super) struct FakeCluster {
    pub(super) state: Mutex<State>,
    live: Arc<Live>,
    fault: Mutex<Fault>,
    /// The number of concurrent writes to inject between a read and a proposal.
    pub(super) concurrent_writes: AtomicU32,
    /// Whether publishing of the routing table is paused.
    pub(super) is_late: AtomicBool,
}

impl FakeCluster {
    fn apply(&self, command: &Command) -> Outcome {
        let mut state = self.state.lock().expect("the state");
        let before = state.clone();
        let outcome = state.apply(command);
        if !self.is_late.load(Ordering::SeqCst) {
            self.live
                .store(Arc::new(self.live.load().updated(&before, &state)));
        }
        outcome
    }

    /// Resumes publishing and publishes the current state.
    pub(super) fn publish(&self) {
        self.is_late.store(false, Ordering::SeqCst);
        self.live
            .store(Arc::new(self.live.load().rebuilt(&self.state())));
    }

    fn fault(&self) -> Fault {
        *self.fault.lock().expect("the fault")
    }

    pub(super) fn write_concurrently(&self, number: u32) {
        let key = ResourceKey::new(
            Kind::Service,
            Name::new(&format!("intruder-{number}")).expect("a name"),
        );
        let operations = vec![Operation::Put {
            key,
            spec: Bytes::from_static(b"{\"endpoints\":[]}"),
        }];
        let body = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        self.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "other".to_owned(),
            body,
        });
    }
}

impl Cluster for FakeCluster {
    fn is_clock_confirmed(&self) -> bool {
        self.fault() != Fault::DisputedClock
    }

    fn propose(
        &self,
        command: Command,
        _: Instant,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            if let Ok(left) =
                self.concurrent_writes
                    .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                        left.checked_sub(1)
                    })
            {
                self.write_concurrently(left);
            }
            match self.fault() {
                Fault::NoLeader => Err(ProposeError::NotApplied {
                    kind: NotAppliedKind::NoLeader,
                    reason: "no leader".to_owned(),
                }),
                Fault::ResponseLost => {
                    self.apply(&command);
                    Err(ProposeError::Unknown {
                        reason: "the leader did not answer".to_owned(),
                    })
                }
                Fault::Behind => Ok(self.state().apply(&command)),
                Fault::None | Fault::DisputedClock | Fault::OneNotLive => Ok(self.apply(&command)),
            }
        })
    }

    fn read(&self, _: Instant) -> BoxFuture<'_, Result<State, ReadError>> {
        Box::pin(async move {
            match self.fault() {
                Fault::NoLeader => Err(ReadError::Unavailable("no leader".to_owned())),
                Fault::Behind => Err(ReadError::Unavailable(
                    "the node did not catch up in time".to_owned(),
                )),
                Fault::None | Fault::DisputedClock | Fault::ResponseLost | Fault::OneNotLive => {
                    Ok(self.state())
                }
            }
        })
    }

    fn state(&self) -> State {
        self.state.lock().expect("the state").clone()
    }

    fn cluster_id(&self) -> Option<Arc<str>> {
        Some(Arc::from("c1"))
    }

    fn status(&self) -> ClusterStatus {
        let leader = (self.fault() != Fault::NoLeader).then_some(1);
        ClusterStatus {
            cluster_id: self.cluster_id(),
            node_id: 1,
            leader,
            quorum: leader.is_some(),
            members: vec![MemberStatus {
                id: 1,
                role: Role::Voter,
                peer_address: "127.0.0.1:7081".to_owned(),
                admin_address: "127.0.0.1:9081".to_owned(),
                version: String::new(),
                revision: None,
                digest: None,
                published: None,
                lag_entries: 0,
                reachable: true,
                diverged: None,
            }],
            ..ClusterStatus::default()
        }
    }

    fn wait_live(&self, revision: Revision, _: Instant) -> BoxFuture<'_, Vec<MemberLive>> {
        let late = self.fault() == Fault::OneNotLive;
        let member = move |id, live: bool| {
            let reason = (!live).then(|| "no answer for 1s".to_owned());
            MemberLive {
                id,
                revision: Some(if live { revision } else { Revision::ZERO }),
                live,
                reason,
                silence: None,
            }
        };
        Box::pin(async move { vec![member(1, true), member(2, !late)] })
    }

    fn wait_endpoints_live(&self, _: u64, deadline: Instant) -> BoxFuture<'_, Vec<MemberLive>> {
        self.wait_live(self.state().revision(), deadline)
    }

    fn add_member(
        &self,
        address: String,
        id: Option<NodeId>,
        _: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MemberError>> {
        Box::pin(async move {
            match address.as_str() {
                "h:1" => Ok(id.unwrap_or(4)),
                _ => Err(MemberError::Refused(format!(
                    "the node at {address}: it belongs to a cluster already"
                ))),
            }
        })
    }

    fn raise_feature_level(
        &self,
        level: u32,
        _: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(async move {
            match level {
                0 => Ok(()),
                _ => Err(MemberError::Refused(format!(
                    "this node's version supports feature levels up to 0, not {level}"
                ))),
            }
        })
    }

    fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)> {
        let state = self.state();
        let statuses = state
            .resources_after(Kind::Discovery, None)
            .map(|resource| RegistryStatus {
                name: resource.key.name.to_string(),
                answered_at: Some(1),
                ..RegistryStatus::default()
            });
        Some((1, statuses.collect()))
    }

    fn renew_endpoint(&self, _: raftgate_model::EndpointKey) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn move_member(
        &self,
        _: NodeId,
        _: String,
        _: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(async { Ok(()) })
    }

    fn change_member(
        &self,
        change: MemberChange,
        _: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(async move {
            match change {
                MemberChange::Remove(9) => {
                    Err(MemberError::NotFound("node 9 is not a member".to_owned()))
                }
                MemberChange::Promote(3) => {
                    Err(MemberError::Conflict("node 3 does not answer".to_owned()))
                }
                MemberChange::Demote(3) => Err(MemberError::Unknown(
                    "not committed before the deadline".to_owned(),
                )),
                _ => Ok(()),
            }
        })
    }
}

pub(super) struct Api {
    service: TowerToHyperService<Router>,
    pub(super) live: Arc<Live>,
    pub(super) router: Router,
    pub(super) cluster: Arc<FakeCluster>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) seen: Seen,
    pub(super) metrics: Metrics,
    pub(super) records: Arc<raftgate_observe::RequestRecords>,
    audit_file: NamedTempFile,
}

#[derive(Debug)]
pub(super) struct TestResponse {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Value,
    pub(super) text: String,
}

impl TestResponse {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

impl Api {
    pub(super) fn new(callers: Callers) -> Api {
        Api::on(callers, Live::new())
    }

    /// Creates the API on a node with one sealing key per byte of `bytes`.
    pub(super) fn with_keys(bytes: &[u8]) -> Api {
        Api::on(
            Callers::default(),
            Live::with_keyring(Arc::new(Keyring::of_bytes(bytes))),
        )
    }

    fn on(callers: Callers, live: Live) -> Api {
        Api::on_node(callers, live, None)
    }

    /// Creates the API, on a real node if one is given.
    pub(super) fn on_node(callers: Callers, live: Live, node: Option<Arc<dyn Cluster>>) -> Api {
        let live = Arc::new(live);
        let cluster = Arc::new(FakeCluster {
            state: Mutex::default(),
            live: Arc::clone(&live),
            fault: Mutex::new(Fault::None),
            concurrent_writes: AtomicU32::new(0),
            is_late: AtomicBool::new(false),
        });
        let (phase, phase_receiver) = watch::channel(Phase::Serving);
        let metrics = Metrics::new();
        let start = tokio::time::Instant::now();
        let audit_file = NamedTempFile::new().expect("a file");
        let audit_log = AuditLog::open(Some(audit_file.path()), metrics.audit_log_dropped.clone());
        let records = Arc::default();
        let state = AdminState {
            cluster: node.unwrap_or_else(|| Arc::clone(&cluster) as _),
            live: Arc::clone(&live),
            metrics: metrics.clone(),
            endpoints: Arc::default(),
            issuer_keys: Arc::default(),
            limits: Arc::default(),
            settings: Default::default(),
            shapes: Arc::default(),
            guards: Arc::default(),
            records: Arc::clone(&records),
            callers,
            listeners: watch::channel(
                [
                    Listener::plain("public", 1, None),
                    Listener::plain("inner", 2, Some("*.inner.example")),
                ]
                .into(),
            )
            .1,
            phase: phase_receiver,
        };
        let options = ServingOptions {
            // A paused clock would jump while a write waits for the file's thread.
            audit_file: (!start.elapsed().is_zero()).then(|| audit_log.expect("a log").0),
            has_console: true,
            ..ServingOptions::default()
        };
        let real_node = state.cluster.node().cloned();
        let (router, background) = router(state, options, Handle::current());
        tokio::spawn(judge::run(background.judge.clone(), metrics.clone()));
        tokio::spawn(trials::run(background.trials.clone()));
        tokio::spawn(background.check_guards());
        tokio::spawn(background.check_keys());
        tokio::spawn(background.sample_losses());
        if let Some(node) = real_node {
            tokio::spawn(backups::run(background.backups.clone(), node.clone()));
            tokio::spawn(background.record_files(node));
        }
        let seen = Seen::default();
        let router = router.layer(from_fn_with_state(Arc::clone(&seen), conformance::check));
        Api {
            service: TowerToHyperService::new(router.clone()),
            live,
            router,
            cluster,
            phase,
            seen,
            metrics,
            records,
            audit_file,
        }
    }

    /// Waits for an audit line that has the `expected` fields, and returns all lines so far.
    pub(super) async fn expect_audit(&self, expected: &Value) -> Vec<Value> {
        let fields = expected.as_object().expect("an object");
        let deadline = Deadline::default();
        loop {
            let text = std::fs::read_to_string(self.audit_file.path()).expect("the log");
            let lines: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
            let is_expected = |line: &Value| fields.iter().all(|(name, it)| line[name] == *it);
            if lines.iter().any(is_expected) {
                return lines;
            }
            deadline
                .pause(format!("no line has {expected}: {text}"))
                .await;
        }
    }

    pub(super) fn open() -> Api {
        Api::new(Callers::default())
    }

    pub(super) fn fail(&self, fault: Fault) {
        *self.cluster.fault.lock().expect("the fault") = fault;
    }

    pub(super) fn revision(&self) -> u64 {
        self.cluster.state().revision().0
    }

    pub(super) async fn send(
        &self,
        call: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> TestResponse {
        let (parts, bytes) = self.fetch(call, headers, body).await;
        let text = String::from_utf8(bytes.to_vec()).expect("text");
        let body = serde_json::from_str(&text).unwrap_or_default();
        TestResponse {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body,
            text,
        }
    }

    /// Sends a request and returns the raw response.
    pub(super) async fn fetch(
        &self,
        call: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> (response::Parts, Bytes) {
        let (method, path) = call.split_once(' ').expect("METHOD path");
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let response = self
            .service
            .call(request.body(body.into()).expect("a request"))
            .await
            .expect("an answer");
        let (parts, body) = response.into_parts();
        (parts, body.collect().await.expect("a body").to_bytes())
    }

    pub(super) async fn get(&self, path: &str) -> TestResponse {
        self.send(&format!("GET {path}"), &[], "").await
    }

    pub(super) async fn put(&self, path: &str, body: &Value) -> TestResponse {
        self.send(
            &format!("PUT {path}"),
            &[("content-type", "application/json")],
            body.to_string(),
        )
        .await
    }
}

pub(super) fn route(path: &str, service: &str) -> Value {
    json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": path}}],
        "backendRefs": [{"name": service}]}]})
}

pub(super) fn service(port: u16) -> Value {
    json!({"endpoints": [{"address": format!("127.0.0.1:{port}")}]})
}

pub(super) fn put_operation(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"op": "put", "kind": kind, "name": name, "spec": spec})
}
