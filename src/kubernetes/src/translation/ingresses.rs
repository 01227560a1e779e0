//! Connects the translation of Ingresses to the store.
//!
//! A changed Ingress is read again. Each of its hosts is then translated with all its Ingresses,
//! and each Secret becomes one certificate for the hosts that have selected it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raftgate_ingress::{
    self as ingress, Cluster, Context, Finding, Ingress, Known, MoveEffect, own_listeners,
    plan_host,
};
use raftgate_model::spec::IngressSettings;
use raftgate_model::{Kind, Name, ResourceKey};
use serde_json::{Map, Value, json};

use super::attachments::{self, Attachments, Use};
use super::certificates::{entries, seal};
use super::fields::Read;
use super::reader::{Checked, Fault, Input, Reader};
use super::{Effects, Translation, Unit, remove_from, service_policies};
use crate::endpoints::Slice;
use crate::server::{Id, ObjectKind};

/// The translation of all Ingresses of our class.
#[derive(Default)]
pub(crate) struct Ingresses {
    objects: ingress::Ingresses,
    hosts: BTreeMap<Rc<str>, HostReport>,
    /// The hosts of each Secret.
    certificates: BTreeMap<Id, BTreeSet<Rc<str>>>,
    /// The reason why a Secret or the listeners of the class have no resource.
    pub(crate) failures: BTreeMap<Id, String>,
    pub(crate) refused: BTreeSet<Id>,
}

#[derive(Default)]
struct HostReport {
    findings: BTreeMap<Id, Vec<Finding>>,
    certificate: Option<Id>,
}

impl Cluster for Reader<'_> {
    fn secret(&self, namespace: &str, name: &str) -> Known<BTreeMap<String, String>> {
        let secret = self.get(&Id::new(ObjectKind::Secret, namespace, name));
        secret.map_or(Known::Missing, |it| Known::Present(entries(it)))
    }

    fn service(&self, namespace: &str, name: &str) -> Known<Value> {
        let service = self.get(&Id::new(ObjectKind::Service, namespace, name));
        service.map_or(Known::Missing, |it| Known::Present(it.spec()))
    }

    fn has_pods(&self, namespace: &str, name: &str) -> bool {
        let service = Id::new(ObjectKind::Service, namespace, name);
        self.note(Input::Pods(service.clone()));
        let slices = self.store.slices_of(&service).map(|it| it.spec::<Slice>());
        slices
            .flat_map(|it| it.endpoints)
            .flatten()
            .any(|it| it.is_ready())
    }

    fn service_fields(
        &self,
        namespace: &str,
        name: &str,
        port: &str,
    ) -> Result<Map<String, Value>, String> {
        let Some(service) = self.get(&Id::new(ObjectKind::Service, namespace, name)) else {
            return Ok(Map::new());
        };
        let is_external = service.spec::<Value>()["type"] == "ExternalName";
        let mut fields = match service_policies::of(self, service, port) {
            Ok(settings) => settings.fields,
            // The port has no endpoints, so its requests get 503.
            Err(fault)
                if fault.reason == "BackendNotFound"
                    || (is_external && self.settings.policies.is_none()) =>
            {
                Map::new()
            }
            Err(fault) => return Err(fault.message),
        };
        if fields.get("grpcWeb") == Some(&json!(true)) {
            let protocol = if fields.contains_key("tls") {
                "h2"
            } else {
                "h2c"
            };
            fields.entry("protocol").or_insert(protocol.into());
        }
        if fields.contains_key("tls") {
            fields.entry("protocol").or_insert("https".into());
        }
        Ok(fields)
    }

    fn is_free(&self, key: &ResourceKey) -> bool {
        self.claim(key.clone()).is_ok()
    }
}

/// Returns the IngressClass of the controller.
pub(crate) fn class_id(settings: &IngressSettings) -> Id {
    Id::new(ObjectKind::IngressClass, "", &settings.class)
}

fn id_of(ingress: &Ingress) -> Id {
    Id::new(
        ObjectKind::Ingress,
        &ingress.owner.namespace,
        &ingress.owner.name,
    )
}

/// Returns the Ingress, and the Event that reports its findings.
fn with_event(id: &Id) -> [Id; 2] {
    [
        id.clone(),
        Id {
            kind: ObjectKind::Event,
            ..id.clone()
        },
    ]
}

fn read(reader: &Reader<'_>, settings: &IngressSettings, id: &Id) -> Option<Ingress> {
    let object = reader.store.get(id)?;
    let spec: Value = object.spec();
    let annotations = &object.metadata.annotations;
    let is_default = || {
        let class = reader.get(&class_id(settings));
        class
            .and_then(|it| {
                it.metadata
                    .annotations
                    .get("ingressclass.kubernetes.io/is-default-class")
            })
            .is_some_and(|it| it == "true")
    };
    let is_ours =
        Ingress::class(annotations, &spec).map_or_else(is_default, |it| it == settings.class);
    if !is_ours {
        return None;
    }
    let read: Read<Value> = reader.read(object);
    let mut ingress = Ingress::read(reader.managed_by(object), annotations, &read.spec, settings);
    for flaw in &read.flaws {
        ingress.refuse(&flaw.message(), flaw.unknown.is_some());
    }
    let attached = Attachments::of(reader, object, &[]);
    let (names, fits) = attachments::apply(reader, attached.only(None));
    if let Err(fault) = attached.resolved.clone().and(fits) {
        ingress.refuse(&fault.message, true);
    }
    if let Err(problem) = ingress.attach(attachments::parsed(&names), settings) {
        for policy in attached.only(None) {
            reader.note_use(Use {
                fault: Some(Fault::unsupported(problem)),
                ..policy.usage.clone()
            });
        }
    }
    Some(ingress)
}

impl Ingresses {
    fn get(&self, id: &Id) -> Option<&Ingress> {
        (id.kind == ObjectKind::Ingress).then(|| self.objects.get(&id.namespace, &id.name))?
    }

    pub(crate) fn contains(&self, id: &Id) -> bool {
        self.get(id).is_some()
    }

    /// Returns the Ingresses and their Events.
    pub(crate) fn written(&self) -> impl Iterator<Item = Id> {
        self.objects.iter().flat_map(|it| with_event(&id_of(it)))
    }

    pub(super) fn hosts_of(&self, id: &Id) -> impl Iterator<Item = &str> {
        self.get(id).into_iter().flat_map(Ingress::hosts)
    }

    /// Returns the findings of an Ingress, with the worst last.
    pub(crate) fn findings(&self, id: &Id) -> BTreeSet<&Finding> {
        let own = self.get(id).into_iter().flat_map(|it| &it.findings);
        let of_hosts = self
            .hosts_of(id)
            .filter_map(|host| self.hosts.get(host)?.findings.get(id));
        own.chain(of_hosts.flatten()).collect()
    }

    fn note_change(&mut self, id: &Id, effects: &mut Effects) {
        effects.objects.extend(with_event(id));
        self.refused.remove(id);
        if self
            .findings(id)
            .last()
            .is_some_and(|it| it.verdict == MoveEffect::Refused)
        {
            self.refused.insert(id.clone());
        }
    }

    fn note_result(&mut self, id: &Id, result: Checked) {
        self.failures.remove(id);
        self.failures
            .extend(result.err().map(|it| (id.clone(), it.message)));
    }

    /// Plans the listeners and the default certificate.
    pub(super) fn plan_listeners(&mut self, reader: &Reader<'_>, settings: &IngressSettings) {
        let plan = |(name, spec): (String, Value)| {
            let name = Name::new(&name).map_err(|error| Fault::new("Invalid", error))?;
            reader.plan(&reader.claim(ResourceKey::new(Kind::Listener, name))?, spec)
        };
        let plan_default = |(namespace, name): &(String, String)| {
            let id = Id::new(ObjectKind::Secret, namespace, name);
            let invalid =
                |problem| Fault::new("Invalid", format!("`defaultCertificate`: {problem}"));
            let secret = reader.get(&id).ok_or_else(|| {
                invalid(format!(
                    "{id} does not exist in the namespaces that are read"
                ))
            })?;
            let key = reader.key(Kind::Certificate, &id, "_ingress_default")?;
            let sealing = seal(reader, secret, &key);
            if let Some(mut spec) = sealing.spec {
                spec["default"] = true.into();
                reader.plan_valid(&key, &spec)?;
            }
            sealing.problem.map(invalid).map_or(Ok(()), Err)
        };
        let listeners = own_listeners(&reader.settings.discovery, settings)
            .into_iter()
            .try_for_each(plan);
        let result = listeners.and(
            settings
                .default_certificate
                .iter()
                .try_for_each(plan_default),
        );
        self.note_result(&class_id(settings), result);
    }

    pub(super) fn plan_certificate(&mut self, reader: &Reader<'_>, id: &Id) {
        let plan = |hosts: &BTreeSet<Rc<str>>| {
            let Some(secret) = reader.get(id) else {
                return Ok(());
            };
            let key = reader.key(Kind::Certificate, id, "_ingress_tls")?;
            let sealing = seal(reader, secret, &key);
            if let Some(mut spec) = sealing.spec {
                spec["managedBy"]["hosts"] = hosts.iter().map(|it| json!(**it)).collect();
                reader.plan_valid(&key, &spec)?;
            }
            sealing
                .problem
                .map_or(Ok(()), |problem| Err(Fault::new("Invalid", problem)))
        };
        let result = self.certificates.get(id).map_or(Ok(()), plan);
        self.note_result(id, result);
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = Unit> {
        self.certificates
            .keys()
            .map(|it| Unit::Secret(Rc::new(it.clone())))
    }
}

impl Translation {
    pub(super) fn read_ingress(
        &mut self,
        reader: &Reader<'_>,
        settings: &IngressSettings,
        id: &Id,
        effects: &mut Effects,
    ) {
        let all = &mut self.ingresses;
        let hosts = all
            .objects
            .set(&id.namespace, &id.name, read(reader, settings, id));
        self.dirty
            .extend(hosts.into_iter().map(|it| Unit::Host(it.into())));
        all.note_change(id, effects);
    }

    pub(super) fn translate_host(
        &mut self,
        reader: &Reader<'_>,
        settings: &IngressSettings,
        host: &Rc<str>,
        effects: &mut Effects,
    ) {
        let all = &mut self.ingresses;
        let old = all.hosts.remove(host).unwrap_or_default();
        let members = Vec::from_iter(all.objects.of_host(host).map(id_of));
        let context = Context {
            discovery: &reader.settings.discovery,
            settings,
            cluster: reader,
            room: &|ingress, wanted| reader.room(&id_of(ingress), wanted),
        };
        let plan = plan_host(context, host, &all.objects);
        let mut new = HostReport {
            certificate: plan
                .certificate
                .map(|(namespace, name)| Id::new(ObjectKind::Secret, namespace, name)),
            ..HostReport::default()
        };
        for (ingress, finding) in plan.findings {
            new.findings
                .entry(id_of(ingress))
                .or_default()
                .push(finding);
        }
        for (key, spec) in &plan.resources {
            // The planner has checked the size. Without a policy or a service, a route fails closed.
            let _ = reader.plan_valid(key, spec);
        }
        if old.certificate != new.certificate {
            if let Some(secret) = &old.certificate {
                remove_from(&mut all.certificates, secret.clone(), host);
            }
            if let Some(secret) = &new.certificate {
                all.certificates
                    .entry(secret.clone())
                    .or_default()
                    .insert(Rc::clone(host));
            }
            let changed = old.certificate.iter().chain(&new.certificate);
            self.dirty
                .extend(changed.map(|it| Unit::Secret(Rc::new(it.clone()))));
        }
        all.hosts
            .extend((!members.is_empty()).then(|| (Rc::clone(host), new)));
        members.iter().for_each(|it| all.note_change(it, effects));
    }
}
