//! Runs the watches, the endpoints and the controller of one `Discovery`.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use raftgate_controllers::discovery::{Following, Work};
use raftgate_model::spec::{KubernetesSpec, Via, parse_kubernetes};
use raftgate_model::{State, Timestamp};
use raftgate_raft::RegistryStatus;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::controller::Controller;
use crate::endpoints::Endpoints;
use crate::server::{Change, Client, Event, ObjectKind, Scope, Store, watch};

const TICK: Duration = Duration::from_millis(100);
/// The maximum number of queued events.
const EVENTS_MAX: usize = 1024;

pub(crate) fn follow(following: Following) -> Option<Work> {
    let document = serde_json::from_slice(&following.resource.spec).ok()?;
    let spec = parse_kubernetes(&document)?.ok()?.spec;
    Some(Box::pin(run(following, spec)))
}

struct Follower {
    following: Following,
    spec: KubernetesSpec,
    store: Store,
    /// The state whose changes have been noted.
    state: State,
    endpoints: Endpoints,
    controller: Option<Controller>,
    responded_at: Option<u64>,
}

async fn run(following: Following, spec: KubernetesSpec) {
    let client = Rc::new(Client::new(
        &following.resource,
        &spec.access,
        &following.options,
    ));
    let controller = Controller::start(&following, &spec, Rc::clone(&client)).await;
    let scopes = scopes(
        &spec,
        controller.as_ref().is_some_and(Controller::translates),
    );
    let (sender, mut events) = mpsc::channel(EVENTS_MAX);
    let mut watches = JoinSet::new();
    for scope in &scopes {
        watches.spawn_local(watch(Rc::clone(&client), scope.clone(), sender.clone()));
    }
    let mut states = following.options.node.states();
    let mut follower = Follower {
        endpoints: Endpoints::new(&following.resource),
        store: Store::new(scopes),
        state: State::default(),
        responded_at: None,
        following,
        spec,
        controller,
    };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut received = Vec::new();
    loop {
        let progress = async {
            match &mut follower.controller {
                Some(controller) => controller.progress().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = events.recv_many(&mut received, EVENTS_MAX) => received.drain(..)
                .for_each(|it| follower.note_event(it)),
            Ok(()) = states.changed() => {}
            () = progress => {}
            _ = ticks.tick() => follower.report(),
        }
        follower.step().await;
    }
}

/// Returns the watches that a `Discovery` needs.
fn scopes(spec: &KubernetesSpec, translates: bool) -> BTreeSet<Scope> {
    let mut kinds = vec![ObjectKind::Service, ObjectKind::EndpointSlice];
    kinds.extend((spec.via == Via::NodePort).then_some(ObjectKind::Node));
    kinds.extend(
        ObjectKind::OF_GATEWAYS
            .into_iter()
            .filter(|_| translates && spec.gateway.is_some()),
    );
    kinds.extend(
        ObjectKind::OF_INGRESSES
            .into_iter()
            .filter(|_| translates && spec.ingress.is_some()),
    );
    if translates && spec.policies.is_some() {
        kinds.extend(ObjectKind::OF_POLICIES);
    }
    let own_services = spec
        .gateway
        .iter()
        .flat_map(|it| &it.pods)
        .chain(spec.ingress.iter().flat_map(|it| &it.service));
    let mut scopes = BTreeSet::new();
    for kind in kinds {
        let selector = match kind {
            // Ingresses also use Secrets of the type Opaque, and a selector cannot list alternatives.
            ObjectKind::Secret if spec.ingress.is_some() => {
                "type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token,type!\
                 =kubernetes.io/dockerconfigjson"
            }
            ObjectKind::Secret => "type=kubernetes.io/tls",
            _ => "",
        };
        let scope = |namespace: &str| Scope {
            kind,
            namespace: namespace.to_owned(),
            selector,
        };
        if spec.namespaces.is_empty() || !kind.is_namespaced() {
            scopes.insert(scope(""));
            continue;
        }
        scopes.extend(spec.namespaces.iter().map(|it| scope(it)));
        if matches!(kind, ObjectKind::Service | ObjectKind::EndpointSlice) {
            scopes.extend(own_services.clone().map(|(namespace, _)| scope(namespace)));
        }
    }
    scopes
}

impl Follower {
    fn note_event(&mut self, event: Event) {
        let discovery = &self.following.resource.key.name;
        if let Event::Failed(scope, error) = &event {
            if !self.store.has_errors() {
                tracing::warn!(%discovery, %scope, error,
                    "cannot read from Kubernetes; the current routes and endpoints stay in use");
            }
            self.following
                .options
                .metrics
                .discovery_errors
                .with_label_values(&[discovery.as_str()])
                .inc();
        } else {
            self.responded_at = u64::try_from(Timestamp::of(SystemTime::now()).seconds()).ok();
        }
        let changes = self.store.apply(event, Instant::now());
        self.note_changes(&changes);
    }

    fn note_changes(&mut self, changes: &[Change]) {
        for change in changes {
            if change.is_input {
                self.endpoints.note_object(change);
            }
            if let Some(controller) = &mut self.controller {
                controller.note_object(change, &self.store);
            }
        }
    }

    fn note_state(&mut self) {
        let state = self.following.target.state();
        for (before, after) in state.changes_since(&self.state) {
            let Some(key) = after.or(before).map(|it| &it.key) else {
                continue;
            };
            let [before, after] = [before, after].map(|it| it.map(|it| &it.spec));
            self.endpoints.note_resource(key, before, after);
            if let Some(controller) = &mut self.controller {
                controller.note_resource(key, before, after);
            }
        }
        self.endpoints.note_state(&self.state, &state);
        self.state = state;
    }

    /// Writes all differences. Endpoints go first, so that no route lacks them.
    async fn step(&mut self) {
        let expired = self.store.expire(Instant::now());
        self.note_changes(&expired);
        self.note_state();
        if !self.store.has_endpoints() {
            return;
        }
        if let Some(controller) = &mut self.controller {
            controller.translate(&self.store, &self.state, &mut self.endpoints);
        }
        loop {
            let changes =
                self.endpoints
                    .changes(&self.store, &self.spec, &self.state, Instant::now());
            if !changes.is_empty() {
                self.following.target.write(changes).await;
            }
            if !self.endpoints.is_dirty() {
                break;
            }
        }
        if let Some(controller) = &mut self.controller {
            controller.write(&self.store).await;
        }
    }

    /// Updates the status and the metrics of the registry.
    fn report(&self) {
        let name = self.following.resource.key.name.as_str();
        let mut status = RegistryStatus {
            name: name.to_owned(),
            answered_at: self.responded_at,
            problems: self.store.problems().collect(),
            ..RegistryStatus::default()
        };
        status.problems.extend(
            self.controller
                .iter()
                .flat_map(|it| it.problems(&self.store)),
        );
        let paused = "it is paused, so changes of routes in Kubernetes are ignored; remove \
                      `paused` to resume";
        status
            .problems
            .extend(self.spec.is_paused.then(|| paused.to_owned()));
        self.endpoints.describe(&mut status);
        status.failed_services = if self.store.has_errors() {
            status.services
        } else {
            0
        };
        let metrics = &self.following.options.metrics;
        for (label, count) in [
            ("ready", status.ready),
            ("unready", status.instances - status.ready),
        ] {
            metrics
                .discovery_instances
                .with_label_values(&[name, label])
                .set(count as i64);
        }
        if let Some(at) = self.responded_at {
            metrics
                .discovery_last_success
                .with_label_values(&[name])
                .set(at.cast_signed());
        }
        *self.following.status.lock() = status;
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_needed_kinds_and_namespaces_are_watched() {
        let gateway = json!({"gateway": {"pods": "own/pods"}, "namespaces": ["a"]});
        let of_endpoints = "EndpointSlice/a EndpointSlice/own Service/a Service/own";
        for (mut spec, translates, expected) in [
            (json!({}), true, "EndpointSlice/ Service/"),
            (
                json!({"via": "NodePort", "namespaces": ["a"]}),
                false,
                "EndpointSlice/a Service/a Node/",
            ),
            (gateway.clone(), false, of_endpoints),
            (
                gateway,
                true,
                "ReferenceGrant/a Namespace/ Secret/atype=kubernetes.io/tls ConfigMap/a",
            ),
            (json!({"ingress": {}}), false, "EndpointSlice/ Service/"),
            (
                json!({"ingress": {}}),
                true,
                "Service/ Ingress/ IngressClass/ Secret/type!=helm.sh/release.v1",
            ),
        ] {
            spec["type"] = "Kubernetes".into();
            spec["connection"] = "k8s".into();
            let all = scopes(&parse_kubernetes(&spec).unwrap().unwrap().spec, translates);
            let text =
                |scope: &Scope| format!("{}/{}{}", scope.kind, scope.namespace, scope.selector);
            let found = all.iter().map(text).join(" ");
            let until_comma = found.split(',').next().unwrap();
            assert!(until_comma.ends_with(expected), "{spec}: {found}");
        }
    }
}
