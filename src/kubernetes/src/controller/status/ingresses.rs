//! The status of an Ingress, which has only its address.

use std::net::IpAddr;

use raftgate_model::spec::{IngressSettings, StatusWrites};
use serde_json::{Value, json};

use super::View;
use super::conditions::elements;
use crate::endpoints::service_addresses;
use crate::server::{Id, ObjectKind};
use crate::translation::class_id;

fn service_id(settings: &IngressSettings) -> Option<Id> {
    let (namespace, name) = settings.service.as_ref()?;
    Some(Id::new(ObjectKind::Service, namespace, name))
}

/// Returns true if the status of all Ingresses depends on the object.
pub(crate) fn affects_ingresses(settings: &IngressSettings, id: &Id) -> bool {
    *id == class_id(settings) || service_id(settings).as_ref() == Some(id)
}

pub(super) fn status(view: &View<'_>, id: &Id, stored: &Value) -> Option<Value> {
    let settings = view.translation.settings.ingress.as_ref()?;
    // DNS may follow the status, so that of another controller's class stays by default.
    let is_own_class = || {
        let class: Value = view.store.get(&class_id(settings))?.spec();
        Some(
            class["controller"]
                .as_str()?
                .starts_with("raftgate.internal/"),
        )
    };
    let may_write = match settings.status {
        StatusWrites::Auto => is_own_class() == Some(true),
        other => other == StatusWrites::Always,
    };
    if !may_write || !view.translation.ingresses.contains(id) {
        return None;
    }
    let addresses = match &settings.addresses[..] {
        [] => service_addresses(view.store.get(&service_id(settings)?)?),
        configured => configured.to_vec(),
    };
    let entry = |it: &String| {
        if it.parse::<IpAddr>().is_ok() {
            json!({"ip": it})
        } else {
            json!({"hostname": it})
        }
    };
    let entries: Vec<Value> = addresses.iter().map(entry).collect();
    let is_new = !entries.is_empty() && entries != elements(&stored["loadBalancer"]["ingress"]);
    is_new.then(|| json!({"loadBalancer": {"ingress": entries}}))
}
