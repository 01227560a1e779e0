//! The controller for Gateway API and Ingress, which writes what the translation plans.
//!
//! Only an active leader translates. Every voter that follows the registry keeps the endpoints of
//! the Gateways' Services current, so that they stay reachable without a quorum.

mod blocks;
mod busy;
mod defaults;
mod events;
mod findings;
mod infrastructure;
mod loss;
mod openings;
mod resources;
mod served;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod writes;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use raftgate_controllers::discovery::{Following, Options, Target};
use raftgate_model::spec::{Front, GatewayMode, GatewaySettings, IngressSettings, KubernetesSpec};
use raftgate_model::{ResourceKey, State};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::busy::Busy;
use self::defaults::DefaultsReader;
use self::events::Events;
use self::infrastructure::Infrastructure;
use self::resources::Resources;
use self::served::Tracker;
use self::status::{Statuses, View};
use self::writes::Writes;
use crate::endpoints::Endpoints;
use crate::server::{Change, Client, ObjectKind, Store};
use crate::translation::{AdmittedSpec, Fault, Settings, Translation, digest};

pub(crate) struct Controller {
    options: Options,
    infrastructure: Infrastructure,
    writes: Writes,
    leading: Option<Leading>,
}

/// The parts that only an active leader has.
struct Leading {
    translation: Translation,
    defaults: DefaultsReader,
    resources: Resources,
    statuses: Statuses,
    events: Events,
    tracker: Tracker,
    busy: Busy,
    /// The check of a script or a password.
    job: JoinSet<AdmittedSpec>,
    keys: watch::Receiver<()>,
    /// Whether all objects have been translated, and the result may be written.
    is_current: bool,
}

impl Controller {
    /// Returns the controller of a `Discovery`, if this node runs one.
    pub(crate) async fn start(
        following: &Following,
        spec: &KubernetesSpec,
        client: Rc<Client>,
    ) -> Option<Controller> {
        let Options { node, live, .. } = &following.options;
        let for_ingresses = |it: &IngressSettings| GatewaySettings {
            controller_name: None,
            mode: GatewayMode::Shared(Vec::new()),
            pods: it.service.clone(),
            front: Front::default(),
        };
        let gateway = spec
            .gateway
            .clone()
            .or_else(|| spec.ingress.as_ref().map(for_ingresses));
        let gateway = gateway.filter(|_| !node.is_ephemeral())?;
        let cluster = node.status().cluster_name;
        let controller_name = gateway
            .controller_name
            .clone()
            .unwrap_or_else(|| format!("raftgate.internal/{cluster}"));
        let settings = Settings {
            discovery: following.resource.key.name.clone(),
            cluster_label: digest(&controller_name).into(),
            controller_name: controller_name.into(),
            gateway: Arc::new(gateway.clone()),
            has_gateways: spec.gateway.is_some(),
            ingress: spec.ingress.clone().map(Arc::new),
            policies: spec.policies.clone().map(Arc::new),
            ignored_fields: spec.ignored_fields.as_slice().into(),
            keyring: live.keyring(),
        };
        let mut controller = Controller {
            options: following.options.clone(),
            infrastructure: Infrastructure::new(&settings),
            writes: Writes::new(Rc::clone(&client)),
            leading: None,
        };
        if let Target::Cluster(leader) = &following.target
            && !spec.is_paused
        {
            // A new leader may not have applied the last assignment of ports yet.
            let state = loop {
                match node.read(Instant::now() + Duration::from_secs(5)).await {
                    Ok(state) => break state,
                    Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                }
            };
            let resources = Resources::new(leader.clone(), &following.resource, &state);
            controller.leading = Some(Leading {
                keys: settings.keyring.added(),
                translation: Translation::new(settings, resources.ports().clone()),
                defaults: DefaultsReader::new(client),
                resources,
                statuses: Statuses::default(),
                events: Events::default(),
                tracker: Tracker::start(following.options.clone(), gateway.pods.is_some()),
                busy: Busy::default(),
                job: JoinSet::new(),
                is_current: false,
            });
        }
        Some(controller)
    }

    /// Returns true if the controller needs the objects that it translates.
    pub(crate) fn translates(&self) -> bool {
        self.leading.is_some()
    }

    pub(crate) fn note_object(&mut self, change: &Change, store: &Store) {
        self.writes.note_change(&change.id);
        let is_of_pods = self.infrastructure.is_of_pods(change);
        if is_of_pods {
            self.writes.mark(self.infrastructure.slices(
                store,
                self.leading.as_ref().map(|it| &it.translation.gateways),
            ));
        }
        let Some(leading) = &mut self.leading else {
            return;
        };
        if is_of_pods {
            leading
                .tracker
                .set_pods(self.infrastructure.ready_pods(store));
        }
        if matches!(
            change.id.kind,
            ObjectKind::Service | ObjectKind::EndpointSlice
        ) {
            self.writes.mark(infrastructure::dependents(
                &change.id,
                &leading.translation.gateways,
            ));
        }
        let translation = &leading.translation;
        if translation
            .settings
            .ingress
            .as_ref()
            .is_some_and(|it| status::affects_ingresses(it, &change.id))
        {
            self.writes.mark(translation.ingresses.written());
        }
        let is_delayed = || {
            change.id.kind.has_routes()
                && leading
                    .busy
                    .delays(&change.id, store.get(&change.id).is_some(), Instant::now())
        };
        if change.is_input && !{ is_delayed }() {
            leading.translation.note_change(change);
        }
    }

    pub(crate) fn note_resource(
        &mut self,
        key: &ResourceKey,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) {
        if let Some(leading) = &mut self.leading
            && !leading.resources.note_stored(key, before, after)
        {
            leading.translation.note_resource(key);
        }
    }

    /// Translates what has changed, once all kinds are listed.
    pub(crate) fn translate(&mut self, store: &Store, state: &State, endpoints: &mut Endpoints) {
        // An outdated cluster refuses the resources, so the statuses would claim what is not served.
        let is_ready = store.is_complete() && !state.is_outdated();
        let Some(leading) = self.leading.as_mut().filter(|_| is_ready) else {
            return;
        };
        if leading.keys.has_changed().unwrap_or(false) {
            leading.keys.mark_unchanged();
            leading.translation.note_key();
        }
        for route in leading.busy.due(Instant::now()) {
            leading.translation.note_object(&route);
        }
        let effects = leading.translation.run(store, state);
        for (key, before, after) in effects.resources {
            endpoints.note_resource(&key, before.as_ref(), after.as_ref());
            leading.resources.mark(key);
        }
        self.writes.mark(effects.objects);
        if let Some(job) = leading.translation.start_job() {
            leading.job.spawn_blocking(|| job.run());
        }
        // Until the defaults are known, objects may only seem to be lost.
        if !leading.is_current && leading.defaults.cover(&leading.translation) {
            leading.resources.start(&leading.translation, state);
            leading.is_current = true;
            let kinds = [ObjectKind::EndpointSlice, ObjectKind::Service]
                .into_iter()
                .chain(ObjectKind::OF_GATEWAYS);
            self.writes.mark(
                kinds
                    .flat_map(|it| store.all(it, ""))
                    .map(|it| it.id.clone()),
            );
            self.writes
                .mark(leading.translation.gateways.infrastructure.keys().cloned());
            self.writes.mark(leading.translation.ingresses.written());
        }
    }

    /// Writes the resources, and then starts writes to the API server.
    pub(crate) async fn write(&mut self, store: &Store) {
        if let Some(leading) = &mut self.leading
            && !leading
                .defaults
                .settle(&mut leading.translation, store)
                .await
        {
            return;
        }
        let mut leading = self.leading.as_mut().filter(|it| it.is_current);
        if let Some(leading) = &mut leading {
            leading.resources.write(&leading.translation).await;
        }
        let state = self.options.node.state();
        let table = self.options.live.load();
        let Some(Leading {
            translation,
            resources,
            statuses,
            events,
            tracker,
            ..
        }) = leading
        else {
            return self
                .writes
                .start(|id| self.infrastructure.call(id, store, None));
        };
        let served = tracker.served();
        let findings = statuses.findings(&served, &state, &translation.settings.discovery);
        let view = View {
            findings: &findings,
            translation,
            store,
            state: &state,
            table: &table,
            served: &served,
            errors: &self.writes.errors().clone(),
            now: Instant::now(),
        };
        self.writes.mark(statuses.due(&view));
        self.writes.mark(events.due(&view));
        self.writes
            .mark(events.due_for_harm(&self.options.live.harmful_objects().borrow(), &view));
        // A Service must not send to a port whose assignment a later leader would not know.
        let planned = resources
            .has_ports(translation)
            .then_some(&translation.gateways);
        let mut kept = Vec::new();
        self.writes.start(|id| match id.kind {
            ObjectKind::Service | ObjectKind::EndpointSlice => {
                let call = self.infrastructure.call(id, store, planned)?;
                if call.method == Method::DELETE && resources.delays_deletions() {
                    kept.push(id.clone());
                    return self.infrastructure.call(id, store, None);
                }
                Some(call)
            }
            ObjectKind::Event => events.call(id, &view),
            _ => statuses.call(id, &view),
        });
        self.writes.mark_later(kept);
        if planned.is_none() {
            self.writes
                .mark_later(translation.gateways.infrastructure.keys().cloned());
        }
    }

    /// Waits until [`Controller::write`] has something new to do.
    pub(crate) async fn progress(&mut self) {
        let served = async {
            match &mut self.leading {
                Some(leading) => tokio::select! {
                    () = leading.tracker.changed() => {}
                    Some(result) = leading.job.join_next() => {
                        let failed = |error| Err(Fault::new("Invalid", format!("its check has failed: {error}")));
                        leading.translation.finish_job(result.unwrap_or_else(failed));
                    }
                },
                None => std::future::pending().await,
            }
        };
        let failed = tokio::select! {
            () = served => None,
            failed = self.writes.progress() => failed,
        };
        if let Some((id, leading)) = failed.zip(self.leading.as_ref()) {
            self.writes.mark(infrastructure::dependents(
                &id,
                &leading.translation.gateways,
            ));
        }
    }

    pub(crate) fn problems(&self, store: &Store) -> Vec<String> {
        let mut problems = Vec::from_iter(
            self.writes
                .errors()
                .first_key_value()
                .map(|(id, error)| format!("cannot write {id}: {error}")),
        );
        let Some(leading) = self.leading.as_ref().filter(|_| store.is_complete()) else {
            return problems;
        };
        problems.extend(leading.resources.problems());
        problems.extend(leading.defaults.problem());
        problems.extend(leading.translation.problems());
        problems.extend(leading.statuses.problem());
        if leading.translation.settings.policies.is_some()
            && !store.is_installed(ObjectKind::RequestPolicy)
        {
            problems.push(
                "the definition of RequestPolicy is not installed; set the chart's value \
                 `crds.enabled=true`"
                    .to_owned(),
            );
        }
        let ingresses = &leading.translation.ingresses;
        problems.extend(
            ingresses
                .failures
                .first_key_value()
                .map(|(id, it)| format!("{id}: {it}")),
        );
        problems.extend(ingresses.refused.first().map(|id| {
            let reason = ingresses
                .findings(id)
                .last()
                .map(|it| it.message.clone())
                .unwrap_or_default();
            format!(
                "{id} is refused ({} in all): {reason}",
                ingresses.refused.len()
            )
        }));
        if !leading.translation.settings.has_gateways {
            return problems;
        }
        if !store.is_installed(ObjectKind::Gateway) {
            problems.push(
                "Gateway API is not installed; apply its custom resource definitions".to_owned(),
            );
        } else if leading.translation.gateways.classes.is_empty() {
            problems.push(format!(
                "no GatewayClass has the `controllerName` {}",
                leading.translation.settings.controller_name
            ));
        }
        problems
    }
}
