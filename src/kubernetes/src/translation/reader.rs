//! The only access of a translation to objects and resources. It records what is read and planned.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_admission::{self as admission, Sealer};
use raftgate_identity::secrets::Keyring;
use raftgate_model::limits::DOCUMENT_BYTES_MAX;
use raftgate_model::managed::{Grants, ManagedBy, Rights, is_offered, resource_name};
use raftgate_model::spec::{GatewaySettings, IngressSettings, canonical};
use raftgate_model::{Kind, Name, RaiseCommand, ResourceKey, State};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::attachments::Use;
use super::budget::Counts;
use super::fields::{self, Read};
use super::objects::{Grant, Reference};
use super::own_objects::INVALID;
pub(crate) use raftgate_model::managed::{digest, validated};

use crate::server::{Defaults, Id, Object, ObjectKind, Store};

/// The settings of a translation.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) discovery: Name,
    pub(crate) controller_name: Arc<str>,
    /// The value of [`CLUSTER_LABEL`](super::CLUSTER_LABEL).
    pub(crate) cluster_label: Arc<str>,
    pub(crate) gateway: Arc<GatewaySettings>,
    /// Whether the objects of Gateway API are read.
    pub(crate) has_gateways: bool,
    pub(crate) ingress: Option<Arc<IngressSettings>>,
    /// The rights of namespaces, if their policies are read.
    pub(crate) policies: Option<Arc<Grants>>,
    pub(crate) ignored_fields: Arc<[String]>,
    pub(crate) keyring: Arc<Keyring>,
}

/// The reason and the message of a condition that is not met.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fault {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Fault {
    pub(crate) fn new(reason: &'static str, message: impl Display) -> Fault {
        Fault {
            reason,
            message: message.to_string(),
        }
    }

    pub(crate) fn unsupported(message: impl Display) -> Fault {
        Fault::new("UnsupportedValue", message)
    }
}

pub(crate) type Checked<T = ()> = Result<T, Fault>;

/// Something that a translation has read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Input {
    Object(Id),
    /// The objects of a kind in one namespace, or in all if it is empty.
    All(ObjectKind, String),
    /// The translation of a Gateway or a ListenerSet.
    Parent(Id),
    /// A resource that the controller does not own.
    Resource(ResourceKey),
    /// A field that is unknown, unless the API server has such a default.
    Unknown(String),
    /// The defaults that the API server fills in.
    Defaults,
    /// The endpoints of a Service.
    Pods(Id),
    /// Whether the upgrade of raftgate's cluster is complete.
    Upgrade,
    /// The keys that seal secrets.
    Keys,
    /// The policies that target an object.
    Policies(Id),
}

pub(super) type Resources = BTreeMap<ResourceKey, Bytes>;

pub(super) struct Reader<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a State,
    pub(super) settings: &'a Settings,
    /// The guards that can no longer be read.
    pub(super) unread: &'a [Object],
    defaults: &'a Defaults,
    /// The room for the expressions of each object that cannot have all.
    shortages: Option<&'a Counts>,
    inputs: RefCell<BTreeSet<Input>>,
    resources: RefCell<Resources>,
    wanted: RefCell<Counts>,
    uses: RefCell<BTreeSet<Use>>,
    /// The number of fallbacks that are being resolved within each other.
    pub(super) fallback_depth: Cell<usize>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        store: &'a Store,
        state: &'a State,
        settings: &'a Settings,
        defaults: &'a Defaults,
        shortages: Option<&'a Counts>,
    ) -> Reader<'a> {
        Reader {
            store,
            state,
            settings,
            defaults,
            shortages,
            unread: &[],
            inputs: RefCell::default(),
            resources: RefCell::default(),
            wanted: RefCell::default(),
            uses: RefCell::default(),
            fallback_depth: Cell::default(),
        }
    }

    pub(super) fn finish(self) -> (BTreeSet<Input>, Resources, Counts, BTreeSet<Use>) {
        (
            self.inputs.into_inner(),
            self.resources.into_inner(),
            self.wanted.into_inner(),
            self.uses.into_inner(),
        )
    }

    /// Reads the spec of an object whose fields may guard access.
    pub(super) fn read<T: DeserializeOwned + Default>(&self, object: &Object) -> Read<T> {
        let read = fields::read(object, self.defaults, &self.settings.ignored_fields);
        self.note(Input::Defaults);
        for name in read.flaws.iter().filter_map(|it| it.unknown.clone()) {
            self.note(Input::Unknown(name));
        }
        read
    }

    /// Records that an object needs `wanted` regular expressions, and returns the number that it may have.
    pub(super) fn room(&self, object: &Id, wanted: usize) -> usize {
        let created = self
            .store
            .get(object)
            .and_then(|it| it.metadata.creation_timestamp.clone());
        let age = (created, object.clone());
        let room = self
            .shortages
            .and_then(|it| it.get(&age))
            .map_or(wanted, |it| wanted.min(*it));
        self.wanted
            .borrow_mut()
            .extend((wanted > 0).then_some((age, wanted)));
        room
    }

    /// Returns the command that completes the cluster's upgrade, unless it is complete.
    pub(super) fn pending_raise(&self) -> Option<RaiseCommand> {
        self.note(Input::Upgrade);
        self.state.pending_raise()
    }

    /// Fails if older members cannot read a spec, because the cluster would then refuse the
    /// controller's whole write.
    pub(super) fn check_writable(&self, kind: Kind, spec: &[u8]) -> Checked {
        self.note(Input::Upgrade);
        match self.state.raise_needed_for(kind, spec) {
            Some(raise) => Err(Fault::new(INVALID, format!("it needs `{raise}`"))),
            None => Ok(()),
        }
    }

    pub(super) fn note(&self, input: Input) {
        self.inputs.borrow_mut().insert(input);
    }

    /// Records that the planned resources depend on a policy.
    pub(super) fn note_use(&self, usage: Use) {
        self.uses.borrow_mut().insert(usage);
    }

    /// Records that the policies of `target` in its own namespace do not have their whole effect.
    pub(super) fn note_fault(&self, target: &Id, fault: &Fault) {
        let mut uses = self.uses.borrow_mut();
        let own = uses
            .iter()
            .filter(|usage| usage.target == *target && usage.policy.namespace == target.namespace);
        let faulty = Vec::from_iter(own.map(|usage| Use {
            fault: Some(fault.clone()),
            ..usage.clone()
        }));
        uses.extend(faulty);
    }

    /// Returns the policies of a kind that target an object, oldest first.
    pub(super) fn policies_of(&self, kind: ObjectKind, target: &Id) -> Vec<&'a Object> {
        // An input for each route would cost memory in installations that have no policies.
        if self.settings.policies.is_some() {
            self.note(Input::Policies(target.clone()));
        }
        let all = self
            .store
            .policies_of(target)
            .chain(self.unread.iter().filter(|policy| {
                policy.id.namespace == target.namespace
                    && policy.targets().iter().any(|(id, _)| id == target)
            }))
            .filter(|it| it.id.kind == kind);
        all.sorted_by_key(|it| it.age()).collect()
    }

    /// Returns the rights of a namespace.
    pub(super) fn rights(&self, namespace: &str) -> Result<Rights, &'static str> {
        let grants = self
            .settings
            .policies
            .as_ref()
            .ok_or("it needs the chart's value `policies.enabled=true`")?;
        Ok(grants.of(&self.settings.discovery, namespace))
    }

    pub(super) fn get(&self, id: &Id) -> Option<&'a Object> {
        self.note(Input::Object(id.clone()));
        self.store.get(id)
    }

    /// Returns the objects of a kind in `namespace`, or in all namespaces, oldest first.
    pub(super) fn all(&self, kind: ObjectKind, namespace: &str) -> Vec<&'a Object> {
        self.note(Input::All(kind, namespace.to_owned()));
        self.store
            .all(kind, namespace)
            .sorted_by_key(|it| it.age())
            .collect()
    }

    /// Returns the target of a reference in `from`, which must be of `kind`. The last two
    /// parameters are the reasons of the faults.
    pub(super) fn resolve(
        &self,
        from: &Id,
        to: &Reference,
        kind: ObjectKind,
        if_other_kind: &'static str,
        if_missing: &'static str,
    ) -> Checked<&'a Object> {
        if !to.is(kind, kind) {
            let message = format!("{:?} must be a {kind} of the core group", to.name);
            return Err(Fault::new(if_other_kind, message));
        }
        let id = to.id(kind, from);
        let permits = |grant: &&Object| {
            let grant: Read<Grant> = self.read(grant);
            grant.flaws.is_empty() && grant.spec.permits(from, &id)
        };
        // This comes first, so that the status does not reveal whether the target exists.
        let grants = || self.all(ObjectKind::ReferenceGrant, &id.namespace);
        if id.namespace != from.namespace && !grants().iter().any(permits) {
            let (kind, group, namespace) = (from.kind, from.kind.group(), &from.namespace);
            let message = format!(
                "no ReferenceGrant allows this {kind} to use {id}; one in {} needs `from: \
                 [{{group: {group}, kind: {kind}, namespace: {namespace}}}]`",
                id.namespace
            );
            return Err(Fault::new("RefNotPermitted", message));
        }
        let hint = if kind == ObjectKind::Secret {
            ", or its type is not kubernetes.io/tls"
        } else {
            ""
        };
        self.get(&id)
            .ok_or_else(|| Fault::new(if_missing, format!("{id} does not exist{hint}")))
    }

    /// Returns the name of a resource that is offered to `namespace`.
    pub(super) fn offered(&self, kind: Kind, name: &str, namespace: &str) -> Checked<Name> {
        let found = Name::new(name).ok().filter(|name| {
            let key = ResourceKey::new(kind, name.clone());
            self.note(Input::Resource(key.clone()));
            self.state
                .get(&key)
                .is_some_and(|it| is_offered(&it.spec, &self.settings.discovery, namespace))
        });
        found.ok_or_else(|| {
            Fault::new(
                "RefNotPermitted",
                format!(
                    "raftgate has no {kind} {name:?} whose `offeredTo` includes the namespace \
                     {namespace}"
                ),
            )
        })
    }

    /// Returns the key for a resource of `object`, unless a resource of another owner has it.
    pub(super) fn key(&self, kind: Kind, object: &Id, suffix: &str) -> Checked<ResourceKey> {
        let name = resource_name(
            &self.settings.discovery,
            &object.namespace,
            &object.name,
            suffix,
        );
        self.claim(ResourceKey::new(kind, name.map_err(Fault::unsupported)?))
    }

    /// Returns `key`, unless a resource of another owner has it.
    pub(super) fn claim(&self, key: ResourceKey) -> Checked<ResourceKey> {
        self.note(Input::Resource(key.clone()));
        let is_own = |spec: &[u8]| {
            ManagedBy::of(spec).is_some_and(|it| it.discovery == self.settings.discovery)
        };
        match self.state.get(&key) {
            Some(stored) if !is_own(&stored.spec) => Err(Fault::new(
                "Conflicted",
                format!("raftgate already has another {key}"),
            )),
            _ => Ok(key),
        }
    }

    /// Returns the field `managedBy` for a resource of `object`.
    pub(super) fn owner(&self, object: &Object) -> Value {
        json!(self.managed_by(object))
    }

    pub(super) fn managed_by(&self, object: &Object) -> ManagedBy {
        let Id {
            kind,
            namespace,
            name,
        } = &object.id;
        ManagedBy {
            generation: Some(object.metadata.generation).filter(|it| *it > 0),
            created_at: object
                .metadata
                .creation_timestamp
                .clone()
                .filter(|_| kind.has_routes()),
            ..ManagedBy::new(&self.settings.discovery, &kind.to_string(), namespace, name)
        }
    }

    /// Validates a resource, and adds it to the result.
    pub(super) fn plan(&self, key: &ResourceKey, spec: Value) -> Checked {
        let spec = validated(key.kind, spec).map_err(Fault::unsupported)?;
        self.plan_valid(key, &spec)
    }

    pub(super) fn plan_valid(&self, key: &ResourceKey, spec: &Value) -> Checked {
        if key.kind == Kind::Service && !spec["credentials"].is_null() {
            return self.plan_sealed(key, spec);
        }
        let too_large = || format!("{key} would exceed {DOCUMENT_BYTES_MAX} bytes");
        let spec = canonical(spec)
            .ok()
            .filter(|spec| spec.len() <= DOCUMENT_BYTES_MAX);
        let spec = spec.ok_or_else(|| Fault::unsupported(too_large()))?;
        self.plan_stored(key, spec);
        Ok(())
    }

    /// Adds a resource after sealing its secrets. A leader without a key keeps the stored version.
    fn plan_sealed(&self, key: &ResourceKey, spec: &Value) -> Checked {
        self.note(Input::Keys);
        let keyring = &self.settings.keyring;
        let sealed = match self.state.get(key).filter(|_| !keyring.can_seal()) {
            Some(stored) => stored.spec.clone(),
            None => {
                let admitted = admission::document(
                    &Sealer::new(Arc::clone(keyring), self.state.clone()),
                    key,
                    spec,
                    "",
                );
                admitted
                    .map_err(|errors| {
                        Fault::unsupported(errors.iter().map(|error| &error.message).join("; "))
                    })?
                    .bytes
            }
        };
        self.plan_stored(key, sealed);
        Ok(())
    }

    /// Adds a resource in the form in which it is stored.
    pub(super) fn plan_stored(&self, key: &ResourceKey, spec: Bytes) {
        self.resources.borrow_mut().insert(key.clone(), spec);
    }
}
