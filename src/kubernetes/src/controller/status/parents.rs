//! The status of GatewayClasses, Gateways and ListenerSets.

use std::net::IpAddr;

use raftgate_model::spec::GatewayMode;
use serde_json::{Value, json};

use super::conditions::{Conditions, elements};
use super::{View, policies};
use crate::endpoints::service_addresses;
use crate::server::{GATEWAY_GROUP, Id, ObjectKind};
use crate::translation::{CLUSTER_LABEL, Checked, Fault, Listener, Parent, service_id};

/// The features whose conformance tests pass, sorted as Gateway API requires.
const FEATURES: &str = include_str!("features.txt");
/// The features that need a Service for each Gateway.
const OF_SERVICES: [&str; 2] = ["GatewayInfrastructure", "GatewayStaticAddresses"];
/// The maximum number of addresses in a status.
const ADDRESSES_MAX: usize = 16;

pub(super) fn class(view: &View<'_>, id: &Id, stored: &Value) -> Option<Value> {
    let (generation, accepted) = view.translation.gateways.classes.get(id)?;
    let mut conditions = Conditions::new(stored, *generation);
    conditions.check("Accepted", accepted);
    let is_shared = matches!(
        view.translation.settings.gateway.mode,
        GatewayMode::Shared(_)
    );
    let features = FEATURES
        .lines()
        .filter(|it| !is_shared || !OF_SERVICES.contains(it));
    Some(json!({"conditions": conditions.finish(),
            "supportedFeatures": features.map(|name| json!({"name": name})).collect::<Value>()}))
}

pub(super) fn parent(
    view: &View<'_>,
    id: &Id,
    stored: &Value,
    pending: Option<&Fault>,
) -> Option<Value> {
    let Some(parent) = view.translation.gateways.parents.get(id) else {
        return without_class(view, id, stored);
    };
    let is_gateway = id.kind == ObjectKind::Gateway;
    let invalid = parent.listeners.iter().find_map(|listener| {
        let fault = validity(listener).err()?;
        let message = format!("listener {}: {}", listener.name, fault.message);
        Some(Fault::new("ListenersNotValid", message))
    });
    let has_valid = parent.sets > 0 || parent.listeners.iter().any(|own| own.resource.is_some());
    let accepted = parent
        .accepted
        .clone()
        .and(
            parent
                .parameters
                .clone()
                .or_else(|fault| if is_gateway { Err(fault) } else { Ok(()) }),
        )
        .and(invalid.clone().filter(|_| !has_valid).map_or(Ok(()), Err));
    let mut conditions = Conditions::new(stored, parent.generation);
    match (&accepted, invalid) {
        (Ok(()), Some(invalid)) => {
            conditions.set("Accepted", "True", invalid.reason, &invalid.message)
        }
        _ => conditions.check("Accepted", &accepted),
    }
    let (addresses, assigned) = addresses(view, parent);
    let bound = parent
        .listeners
        .iter()
        .try_for_each(|own| binding(view, own));
    let programmed = match accepted {
        Err(fault) if is_gateway => Err(Fault::new("Invalid", fault.message)),
        Err(fault) => Err(fault),
        Ok(()) if is_gateway => {
            assigned.and(bound.map_err(|fault| Fault::new("NoResources", fault.message)))
        }
        Ok(()) => assigned
            .and(bound)
            .map_err(|fault| Fault::new("Pending", fault.message)),
    };
    conditions.check_served("Programmed", &programmed, pending);
    policies::flag_affected(view, id, pending, &mut conditions);
    let of_policies = parent.policies.clone().and(policies::check_valid(view, id));
    let listeners = parent
        .listeners
        .iter()
        .map(|own| listener(view, parent, own, stored, pending));
    let mut status = json!({"listeners": non_empty(listeners.collect())});
    if is_gateway {
        let mut listeners = parent.listeners.iter();
        let of_listeners = listeners
            .try_for_each(|listener| listener.resolved.clone())
            .map_err(|fault| Fault::new("ListenersNotResolved", fault.message));
        conditions.check(
            "ResolvedRefs",
            &parent
                .client_secret
                .clone()
                .and(of_listeners)
                .and(of_policies),
        );
        let insecure = parent.is_insecure.then(|| {
            Fault::new(
                "ConfigurationChanged",
                "clients with invalid certificates are admitted",
            )
        });
        conditions.flag("InsecureFrontendValidationMode", insecure.as_ref());
        let address = |text: &String| {
            json!({"type": if text.parse::<IpAddr>()
            .is_ok() { "IPAddress" } else { "Hostname" }, "value": text})
        };
        status["addresses"] =
            non_empty(addresses.iter().take(ADDRESSES_MAX).map(address).collect());
        status["attachedListenerSets"] = parent.sets.into();
    } else {
        conditions.warn("ResolvedRefs", &of_policies);
    }
    status["conditions"] = conditions.finish();
    Some(status)
}

/// Returns the status of a Gateway whose class has been deleted, which no other controller corrects.
fn without_class(view: &View<'_>, id: &Id, stored: &Value) -> Option<Value> {
    let gateway = view.store.get(view.translation.dropped.get(id)?)?;
    let class = Id::new(
        ObjectKind::GatewayClass,
        "",
        gateway.spec::<Value>()["gatewayClassName"].as_str()?,
    );
    let mut conditions = Conditions::new(stored, gateway.metadata.generation);
    for name in ["Accepted", "Programmed"] {
        conditions.set(name, "False", "Pending", &format!("{class} does not exist"));
    }
    let status = json!({"conditions": conditions.finish(), "addresses": null, "listeners": null});
    view.store.get(&class).is_none().then_some(status)
}

/// Returns null for an empty list, which removes the field.
fn non_empty(list: Vec<Value>) -> Value {
    if list.is_empty() {
        Value::Null
    } else {
        list.into()
    }
}

/// Returns the reason why a listener has no resource.
fn validity(listener: &Listener) -> Checked {
    if listener.resource.is_some() {
        return Ok(());
    }
    listener
        .accepted
        .clone()
        .and(listener.resolved.clone())
        .and(Err(Fault::new("Invalid", "its Gateway is not accepted")))
}

fn binding(view: &View<'_>, listener: &Listener) -> Checked {
    let failure = listener
        .resource
        .as_ref()
        .and_then(|it| view.served.failures.get(it.name.as_str()));
    failure.map_or(Ok(()), |reason| Err(Fault::new("PortUnavailable", reason)))
}

fn listener(
    view: &View<'_>,
    parent: &Parent,
    listener: &Listener,
    stored: &Value,
    pending: Option<&Fault>,
) -> Value {
    let stored = elements(&stored["listeners"])
        .iter()
        .find(|entry| entry["name"] == listener.name);
    let mut conditions = Conditions::new(stored.unwrap_or(&Value::Null), parent.generation);
    let conflict = listener.conflict();
    let bound = binding(view, listener);
    let reason = conflict.map_or("Invalid", |conflict| conflict.reason);
    let programmed = validity(listener).and(bound.clone());
    let programmed = programmed.map_err(|fault| Fault { reason, ..fault });
    conditions.check("Accepted", &listener.accepted.clone().and(bound));
    conditions.check("ResolvedRefs", &listener.resolved);
    conditions.check_served("Programmed", &programmed, pending);
    match conflict {
        Some(conflict) => conditions.flag("Conflicted", Some(conflict)),
        None => conditions.set("Conflicted", "False", "NoConflicts", ""),
    }
    json!({
        "name": listener.name,
        "supportedKinds": listener.kinds.iter().map(|kind| json!({"group": GATEWAY_GROUP,
            "kind": kind.to_string()})).collect::<Value>(),
        "attachedRoutes": view.translation.attached(&parent.id, &listener.name),
        "conditions": conditions.finish(),
    })
}

/// Returns the addresses of a Gateway, and whether they are those that it needs.
fn addresses(view: &View<'_>, parent: &Parent) -> (Vec<String>, Checked) {
    let settings = &view.translation.settings;
    let assigned = match &settings.gateway.mode {
        GatewayMode::Shared(addresses) => Ok(addresses.clone()),
        GatewayMode::Service { .. } => {
            let id = service_id(&parent.gateway);
            let problem =
                |text: &str| Err(Fault::new("AddressNotAssigned", format!("{id} {text}")));
            match (view.store.get(&id), view.errors.get(&id)) {
                (Some(service), _) if service.label(CLUSTER_LABEL).is_none() => {
                    problem("already exists; delete it, or choose another name for the Gateway")
                }
                (None, Some(error)) => problem(&format!("cannot be written: {error}")),
                (None, None) => problem("does not exist yet"),
                (Some(_), _) if view.store.slices_of(&id).next().is_none() => {
                    problem("has no endpoints yet")
                }
                (Some(service), _) => Some(service_addresses(service))
                    .filter(|it| !it.is_empty())
                    .map_or_else(|| problem("has no load balancer yet"), Ok),
            }
        }
    };
    let unusable = parent
        .addresses
        .iter()
        .find(|wanted| assigned.as_ref().is_ok_and(|it| !it.contains(wanted)));
    match unusable {
        Some(address) => (
            Vec::new(),
            Err(Fault::new(
                "AddressNotUsable",
                format!(
                    "{address} has not been assigned; a Gateway can request one address of its \
                     load balancer"
                ),
            )),
        ),
        None => {
            let checked = assigned.clone().and_then(|_| check_current(view, parent));
            (assigned.unwrap_or_default(), checked)
        }
    }
}

/// Fails if the Gateway's Service could not be changed, so that it may lack a port.
fn check_current(view: &View<'_>, parent: &Parent) -> Checked {
    let id = service_id(&parent.gateway);
    let Some(error) = view.errors.get(&id).map(ToString::to_string) else {
        return Ok(());
    };
    let remedy = match error.contains("loadBalancerClass") {
        true => "; delete the Service to apply the new class, which changes its address",
        false => "",
    };
    Err(Fault::new(
        "Pending",
        format!("{id} cannot be changed: {error}{remedy}"),
    ))
}
