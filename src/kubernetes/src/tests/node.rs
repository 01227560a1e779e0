//! A cluster of one node, which runs service discovery but opens no listeners.

use std::sync::Arc;

use raftgate_controllers::discovery::{Discovery, Options};
use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::spec::canonical;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_observe::{Metrics, SchedulingGap};
use raftgate_raft::store::{self, StoreOptions};
use raftgate_raft::{Node, NodeOptions, RaftSettings, Transport};
use raftgate_table::{ListenerFailure, Live, NodeListeners};
use raftgate_testing::wait::{TIMEOUT, until};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::api_server::{ApiServer, TOKEN};
use crate::translation::validated;

/// The name of the listener whose port the node fails to bind.
const UNBINDABLE: &str = "k8s_shop_edge_busy";

pub(crate) struct Leader {
    pub(super) node: Node,
    live: Arc<Live>,
    metrics: Metrics,
    _discovery: Discovery,
    _directory: TempDir,
}

fn key(kind: Kind, name: &str) -> ResourceKey {
    ResourceKey::new(kind, Name::new(name).unwrap())
}

/// Publishes the table of each state, and reports that its listeners are open.
async fn publish(node: Node, live: Arc<Live>) {
    let mut states = node.states();
    let mut old = State::default();
    loop {
        let new = states.borrow_and_update().clone();
        let mut listeners = NodeListeners {
            opens_resources: true,
            ..NodeListeners::default()
        };
        if let Some(listener) = new.get(&key(Kind::Listener, UNBINDABLE)) {
            let failure = ListenerFailure {
                state: "PortUnavailable".to_owned(),
                reason: "in use".to_owned(),
            };
            listeners
                .failures
                .insert(listener.key.name.clone(), failure);
        }
        live.store(Arc::new(live.load().updated(&old, &new)));
        live.listeners()
            .send_replace((Some(new.revision()), Arc::new(listeners)));
        old = new;
        if states.changed().await.is_err() {
            return;
        }
    }
}

impl Leader {
    pub(crate) async fn start() -> Leader {
        let directory = tempfile::tempdir().unwrap();
        let metrics = Metrics::new();
        let options = StoreOptions {
            dir: directory.path().join("data"),
            node_id: Some(1),
            cluster_name: "test".to_owned(),
            limit: raftgate_raft::store::LevelLimit::PROGRAM,
            metrics: metrics.clone(),
        };
        let opened = tokio::task::spawn_blocking(|| store::open(options)).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let live = Arc::new(Live::with_keyring(Arc::new(Keyring::of_bytes(b"key"))));
        let options = NodeOptions {
            node_id: Some(1),
            cluster_name: "test".to_owned(),
            initial_members: [(1, address.clone())].into(),
            join: None,
            peer_address: address.clone(),
            settings: RaftSettings::default(),
            opened: opened.unwrap().unwrap(),
            admin_address: address,
            published: live.published(),
            transport: Transport::Tcp(listener),
            scheduling_gap: SchedulingGap::default(),
            metrics: metrics.clone(),
        };
        let node = Box::pin(Node::start(options)).await.unwrap();
        tokio::spawn(publish(node.clone(), Arc::clone(&live)));
        until("the node leads", || node.leading_term().is_some()).await;
        let raised = node.raise_feature_level(FEATURE_LEVEL_MAX, Instant::now() + TIMEOUT);
        raised.await.unwrap();
        let options = Options {
            node: node.clone(),
            live: Arc::clone(&live),
            metrics: metrics.clone(),
            guards: Arc::default(),
            settings: Default::default(),
        };
        Leader {
            metrics,
            _discovery: Discovery::start(options, Some(crate::EXTENSION)).unwrap(),
            _directory: directory,
            node,
            live,
        }
    }

    /// Writes the `Discovery` named `k8s`, with the further fields in `yaml`.
    pub(super) async fn follow(&self, server: &ApiServer, yaml: &str) {
        let name = &Name::new("k8s").unwrap();
        let location = SecretLocation {
            kind: Kind::Discovery,
            name,
            field: "token",
        };
        let token = self.live.keyring().seal(location, TOKEN, None).unwrap();
        let mut spec: Value = serde_norway::from_str(yaml).unwrap();
        spec["type"] = "Kubernetes".into();
        spec["addresses"] = json!([format!("http://{}", server.address)]);
        spec["token"] = json!(token.document());
        self.put(Kind::Discovery, "k8s", spec).await;
    }

    pub(crate) async fn put(&self, kind: Kind, name: &str, spec: Value) {
        let spec = canonical(&validated(kind, spec).unwrap()).unwrap();
        let operations = vec![Operation::Put {
            key: key(kind, name),
            spec,
        }];
        let command = Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body: CommandBody::Transaction(Transaction {
                operations,
                ..Transaction::default()
            }),
        };
        self.node
            .propose(command, Instant::now() + TIMEOUT)
            .await
            .unwrap();
    }

    /// Returns the spec of a resource, or null.
    pub(super) fn get(&self, kind: Kind, name: &str) -> Value {
        let state = self.node.state();
        let resource = state.get(&key(kind, name));
        resource.map_or(Value::Null, |resource| {
            serde_json::from_slice(&resource.spec).unwrap()
        })
    }

    /// Returns the message of the latest revision.
    pub(super) fn last_message(&self) -> String {
        let state = self.node.state();
        let message = state.message_at(state.revision());
        message.unwrap_or_default().to_owned()
    }

    /// Returns the problems of the registry, or `None` until it has responded.
    pub(super) fn problems(&self) -> Option<String> {
        let (_, mut all) = self.node.registries()?;
        let status = all.pop().filter(|status| status.answered_at.is_some())?;
        Some(status.problems.join("; "))
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            node: self.node.clone(),
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            guards: Arc::default(),
            settings: Default::default(),
        }
    }

    /// Returns the number of failed requests of watches.
    pub(super) fn errors(&self) -> u64 {
        self.metrics
            .discovery_errors
            .with_label_values(&["k8s"])
            .get()
    }

    /// Waits until a problem contains `text`.
    pub(super) async fn reports(&self, text: &str) {
        until(text, || {
            self.problems().is_some_and(|all| all.contains(text))
        })
        .await;
    }
}
