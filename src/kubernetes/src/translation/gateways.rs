//! Translates the GatewayClasses, Gateways and ListenerSets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use raftgate_model::Name;
use raftgate_model::spec::GatewayMode;
use serde::Deserialize;
use serde_json::Value;

use super::attachments::{self, Attachments};
use super::certificates::Sealed;
use super::fields::{Flaw, Read};
use super::listeners::{self, Frontend, Listener, ListenerSpec};
use super::objects::{Allowed, Reference};
use super::parameters;
use super::ports::Ports;
use super::reader::{Checked, Fault, Reader};
use super::services::{self, Infrastructure};
use crate::server::{Id, Object, ObjectKind};

/// The translation of everything that has listeners.
#[derive(Default)]
pub(crate) struct Gateways {
    /// The generation of each of our classes, and whether it is accepted.
    pub(crate) classes: BTreeMap<Id, (u64, Checked)>,
    pub(crate) parents: BTreeMap<Id, Parent>,
    /// The Services, and their slices without endpoints.
    pub(crate) infrastructure: BTreeMap<Id, Value>,
    /// The Services and slices that stay as they are, because their parameters cannot be read.
    pub(crate) frozen: BTreeSet<Id>,
    /// The first unknown or mistyped field of each object that has one.
    pub(super) flawed: BTreeMap<Id, String>,
}

/// A Gateway or a ListenerSet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Parent {
    pub(crate) id: Id,
    pub(crate) generation: u64,
    /// The Gateway itself, or that of the set.
    pub(crate) gateway: Id,
    /// The reason why none of the listeners is served, if there is one.
    pub(crate) accepted: Checked,
    pub(crate) listeners: Vec<Listener>,
    /// The certificate that the Gateway presents to backends.
    pub(crate) client_certificate: Option<Checked<Name>>,
    /// The problem of that certificate's Secret, even if its previous certificate is still in use.
    pub(crate) client_secret: Checked,
    /// The problem of the ConfigMap for its Service, which does not stop its listeners.
    pub(crate) parameters: Checked,
    /// The first policy that it names, and that cannot be resolved.
    pub(crate) policies: Checked,
    /// The addresses that the Gateway requests.
    pub(crate) addresses: Vec<String>,
    /// Whether the Gateway admits clients with invalid certificates.
    pub(crate) is_insecure: bool,
    /// The number of the Gateway's sets that have a valid listener.
    pub(crate) sets: usize,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClassSpec {
    parameters_ref: Option<Value>,
}

/// The spec of a Gateway or a ListenerSet.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ParentSpec {
    listeners: Vec<ListenerSpec>,
    addresses: Vec<Address>,
    infrastructure: Infrastructure,
    allowed_listeners: Allowed,
    tls: GatewayTls,
}

#[derive(Default, Deserialize)]
struct Address {
    r#type: Option<String>,
    value: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GatewayTls {
    backend: BackendTls,
    frontend: Frontend,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BackendTls {
    client_certificate_ref: Option<Reference>,
}

fn no_parameters(reference: Option<&Value>) -> Checked {
    reference.map_or(Ok(()), |_| {
        Err(Fault::new(
            "InvalidParameters",
            "`parametersRef` is not supported; remove it",
        ))
    })
}

pub(super) fn translate(reader: &Reader<'_>, ports: &mut Ports, sealed: &mut Sealed) -> Gateways {
    let mut all = Gateways::default();
    for class in reader.all(ObjectKind::GatewayClass, "") {
        if class.spec::<Value>()["controllerName"] == *reader.settings.controller_name {
            let read: Read<ClassSpec> = reader.read(class);
            all.note_flaws(class, &read.flaws);
            let accepted = read
                .check("Unsupported", |_| true)
                .and(no_parameters(read.spec.parameters_ref.as_ref()));
            all.classes
                .insert(class.id.clone(), (class.metadata.generation, accepted));
        }
    }
    let mut sets: BTreeMap<Id, Vec<&Object>> = BTreeMap::new();
    for set in reader.all(ObjectKind::ListenerSet, "") {
        let parent = Reference::deserialize(&set.spec::<Value>()["parentRef"]).unwrap_or_default();
        if parent.is(ObjectKind::Gateway, ObjectKind::Gateway) {
            sets.entry(parent.id(ObjectKind::Gateway, &set.id))
                .or_default()
                .push(set);
        }
    }
    sealed.start_pass();
    let mut builder = listeners::Builder::new(reader, ports.claims(), sealed);
    for gateway in reader.all(ObjectKind::Gateway, "") {
        let spec: Value = gateway.spec();
        let class = Id::new(
            ObjectKind::GatewayClass,
            "",
            spec["gatewayClassName"].as_str().unwrap_or_default(),
        );
        if all.classes.contains_key(&class) {
            let sets = sets.remove(&gateway.id).unwrap_or_default();
            all.add(reader, &mut builder, gateway, &class, &sets);
        }
    }
    all
}

fn is_outside_listeners(flaw: &Flaw) -> bool {
    flaw.index_in("listeners").is_none()
}

impl Gateways {
    fn note_flaws(&mut self, object: &Object, flaws: &[Flaw]) {
        self.flawed
            .extend(flaws.first().map(|it| (object.id.clone(), it.message())));
    }

    fn add(
        &mut self,
        reader: &Reader<'_>,
        builder: &mut listeners::Builder<'_>,
        gateway: &Object,
        class: &Id,
        sets: &[&Object],
    ) {
        let read: Read<ParentSpec> = reader.read(gateway);
        let spec = &read.spec;
        self.note_flaws(gateway, &read.flaws);
        // The field may restrict who reaches the address, so the Gateway gets no load balancer.
        let has_address = check_address_fields(&read).is_ok();
        let reference = spec.infrastructure.parameters_ref.as_ref();
        let config_map = parameters::target(reader, &gateway.id, reference);
        let parameters = match &config_map {
            Ok(Some(id)) => parameters::read(reader, id),
            _ => Ok(BTreeMap::new()),
        };
        let mut parent = self.check_gateway(reader, builder, gateway, class, &read);
        parent.parameters = parameters.clone().map(drop);
        parent.accepted = parent
            .accepted
            .and(config_map.clone().map(drop))
            .and(check_addresses(
                &spec.addresses,
                &reader.settings.gateway.mode,
            ));
        let mut ports = BTreeMap::new();
        let mut translate = |object: &Object, read: &Read<ParentSpec>, accepted: &Checked| {
            let flaw = |index| {
                read.check("UnsupportedValue", |flaw| {
                    flaw.index_in("listeners") == Some(index)
                })
            };
            let context = listeners::Context {
                gateway: &gateway.id,
                frontend: &spec.tls.frontend,
                parent: object,
                is_accepted: accepted.is_ok(),
            };
            let listeners = builder.build(&context, &read.spec.listeners, flaw);
            let binding = |listener: &Listener| Some((listener.port, listener.bind_port?));
            ports.extend(listeners.iter().filter_map(binding));
            listeners
        };
        parent.listeners = translate(gateway, &read, &parent.accepted);
        let of_gateway = parent.attach_policies(reader, gateway, None);
        for set in sets {
            let mut child = Parent {
                id: set.id.clone(),
                generation: set.metadata.generation,
                listeners: Vec::new(),
                sets: 0,
                ..parent.clone()
            };
            if !spec
                .allowed_listeners
                .admits(reader, &gateway.id, &set.id, "None")
            {
                child.accepted = Err(Fault::new(
                    "NotAllowed",
                    "the Gateway's `allowedListeners` do not include this namespace",
                ));
            } else {
                let of_set: Read<ParentSpec> = reader.read(set);
                self.note_flaws(set, &of_set.flaws);
                child.accepted = child
                    .accepted
                    .map_err(|fault| Fault::new("ParentNotAccepted", fault.message))
                    .and(of_set.check("Invalid", is_outside_listeners));
                child.listeners = translate(set, &of_set, &child.accepted);
                child.attach_policies(reader, set, Some(&of_gateway));
            }
            parent.sets += usize::from(child.listeners.iter().any(|own| own.resource.is_some()));
            self.parents.insert(set.id.clone(), child);
        }
        let mut ports = self.claim_ports(reader, (gateway, &parent), sets, ports);
        ports.retain(|_| has_address);
        match config_map.and(parameters) {
            Ok(parameters) => self.infrastructure.extend(services::of(
                reader,
                gateway,
                &spec.infrastructure,
                &parent.addresses,
                &ports,
                &parameters,
            )),
            // The parameters may restrict who reaches the Service.
            Err(_) if has_address => {
                let service = services::service_id(&gateway.id);
                self.frozen
                    .extend(["IPv4", "IPv6"].map(|it| services::slice_id(&service, it)));
                self.frozen.insert(service);
                builder.claims.keep(&gateway.id);
            }
            Err(_) => {}
        }
        if let Err(fault) = parent.parameters.clone().and(parent.policies.clone()) {
            self.flawed
                .entry(gateway.id.clone())
                .or_insert(fault.message);
        }
        self.parents.insert(gateway.id.clone(), parent);
    }

    /// Checks the fields of a Gateway outside its listeners.
    fn check_gateway(
        &self,
        reader: &Reader<'_>,
        builder: &mut listeners::Builder<'_>,
        gateway: &Object,
        class: &Id,
        read: &Read<ParentSpec>,
    ) -> Parent {
        let spec = &read.spec;
        let of_class = self.flawed.get(class);
        let of_class = of_class.map(|flaw| Fault::new("Invalid", format!("{class}: {flaw}")));
        let to_backends = spec.tls.backend.client_certificate_ref.as_ref();
        let client_certificate = to_backends.map(|secret| {
            let reason = "InvalidClientCertificateRef";
            builder
                .sealed
                .certificate(reader, &gateway.id, secret, reason)
        });
        Parent {
            parameters: Ok(()),
            policies: Ok(()),
            id: gateway.id.clone(),
            generation: gateway.metadata.generation,
            gateway: gateway.id.clone(),
            accepted: check_address_fields(read)
                .and(read.check("Invalid", is_outside_listeners))
                .and(of_class.map_or(Ok(()), Err)),
            listeners: Vec::new(),
            client_certificate: client_certificate
                .clone()
                .map(|found| found.map(|(name, _)| name)),
            client_secret: client_certificate.map_or(Ok(()), |found| found?.1),
            addresses: spec
                .addresses
                .iter()
                .filter_map(|address| address.value.clone())
                .collect(),
            is_insecure: spec.tls.frontend.is_insecure(),
            sets: 0,
        }
    }

    /// Lets the listeners of a Gateway and its sets keep their hosts, and returns the ports for its Service.
    fn claim_ports(
        &self,
        reader: &Reader<'_>,
        (gateway, parent): (&Object, &Parent),
        sets: &[&Object],
        ports: BTreeMap<u16, u16>,
    ) -> Vec<services::Port> {
        let of_sets = sets
            .iter()
            .filter_map(|set| Some((*set, self.parents.get(&set.id)?)));
        let owners = [(gateway, parent)].into_iter().chain(of_sets);
        let all =
            owners.flat_map(|(owner, parent)| parent.listeners.iter().map(move |own| (owner, own)));
        let all = Vec::from_iter(all);
        listeners::keep_hosts(reader, &all);
        let protocols = |port| {
            let served = all
                .iter()
                .filter(move |(_, own)| own.port == port && own.accepted.is_ok());
            served.map(|(_, own)| own.protocol.as_str())
        };
        let has_http3 = reader.settings.gateway.front.http3;
        Vec::from_iter(ports.into_iter().map(|(number, target)| {
            services::Port {
                number,
                target,
                has_tcp: protocols(number).any(|protocol| protocol != "UDP")
                    || protocols(number).next().is_none(),
                has_udp: protocols(number)
                    .any(|protocol| protocol == "UDP" || (has_http3 && protocol == "HTTPS")),
            }
        }))
    }
}

impl Parent {
    /// Gives each listener its policies, and those of the whole Gateway if this is a ListenerSet.
    fn attach_policies(
        &mut self,
        reader: &Reader<'_>,
        object: &Object,
        of_gateway: Option<&Attachments>,
    ) -> Attachments {
        let sections = Vec::from_iter(self.listeners.iter().map(|it| it.name.as_str()));
        let own = Attachments::of(reader, object, &sections);
        self.policies = own.resolved.clone();
        for listener in &mut self.listeners {
            listener.policies = own.including(&listener.name);
            listener
                .policies
                .extend(of_gateway.iter().flat_map(|it| it.only(None)).cloned());
            let (_, fits) = attachments::apply(reader, listener.policies.iter());
            self.policies = self.policies.clone().and(fits);
        }
        own
    }
}

fn check_address_fields(read: &Read<ParentSpec>) -> Checked {
    read.check("UnsupportedAddress", |flaw| {
        flaw.index_in("addresses").is_some()
    })
}

fn check_addresses(addresses: &[Address], mode: &GatewayMode) -> Checked {
    let is_supported = |it: &&Address| match it.r#type.as_deref().unwrap_or("IPAddress") {
        "IPAddress" => it
            .value
            .as_ref()
            .is_none_or(|it| it.parse::<IpAddr>().is_ok()),
        other => other == "Hostname" && matches!(mode, GatewayMode::Shared(_)),
    };
    match addresses.iter().find(|it| !is_supported(it)) {
        Some(_) => Err(Fault::new(
            "UnsupportedAddress",
            "`addresses` may contain only IP addresses",
        )),
        None => Ok(()),
    }
}
