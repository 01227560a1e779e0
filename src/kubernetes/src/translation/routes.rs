//! Attaches a route of any kind to listeners, and plans its resources.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::backends::{Backends, PolicyReport};
use super::gateways::{Gateways, Parent};
use super::listeners::Listener;
use super::objects::Reference;
use super::reader::{Checked, Fault, Input, Reader, digest};
use super::rules::{self, Rules};
use crate::model::{Kind, Name, ResourceKey, hostname};
use crate::server::{Id, Object, ObjectKind};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RouteSpec {
    parent_refs: Vec<Value>,
    hostnames: Vec<String>,
    rules: Vec<Value>,
}

/// The facts for the status of a route, and for that of the objects that it uses.
pub(crate) struct RouteReport {
    pub(crate) generation: u64,
    /// Each reference to one of our parents as JSON, and whether the route attaches.
    pub(crate) parents: Vec<(String, Checked)>,
    pub(crate) resolved: Checked,
    /// The problem, if only some of the rules are invalid.
    pub(crate) partial: Option<String>,
    /// The listeners that the route attaches to, by parent and name.
    pub(crate) listeners: Vec<(Id, String)>,
    /// The Gateways of those listeners, if the route uses policies.
    pub(super) gateways: Vec<Id>,
    pub(super) policies: BTreeMap<Id, PolicyReport>,
    pub(super) patterns: usize,
}

/// The served listeners from which the backends look the same.
struct Group<'a> {
    client_certificate: Option<&'a Checked<Name>>,
    terminates: bool,
    listeners: BTreeSet<&'a Name>,
}

/// Translates a route, or returns `None` if it names none of our parents.
pub(super) fn translate(
    reader: &Reader<'_>,
    route: &Object,
    gateways: &Gateways,
    room: usize,
) -> Option<RouteReport> {
    let kind = route.id.kind.route()?;
    let mut spec: RouteSpec = route.spec();
    let mut parents = Vec::new();
    let mut attached = BTreeMap::new();
    for raw in &spec.parent_refs {
        let reference = Reference::deserialize(raw).unwrap_or_default();
        let kinds = [ObjectKind::Gateway, ObjectKind::ListenerSet];
        let Some(id) = kinds
            .into_iter()
            .find(|it| reference.is(*it, ObjectKind::Gateway))
            .map(|it| reference.id(it, &route.id))
        else {
            continue;
        };
        reader.note(Input::Parent(id.clone()));
        if let Some(parent) = gateways.parents.get(&id) {
            let listeners = attach(
                reader,
                (&route.id, &spec.hostnames),
                (&id, parent),
                &reference,
            );
            attached.extend(
                listeners
                    .iter()
                    .flatten()
                    .map(|it| ((id.clone(), it.name.clone()), (parent, *it))),
            );
            parents.push((raw.to_string(), listeners.map(drop)));
        }
    }
    if parents.is_empty() {
        return None;
    }
    let mut report = RouteReport {
        generation: route.metadata.generation,
        parents,
        resolved: Ok(()),
        partial: None,
        listeners: attached.keys().cloned().collect(),
        gateways: Vec::new(),
        policies: BTreeMap::new(),
        patterns: 0,
    };
    if spec.rules.is_empty() {
        spec.rules.push(json!({}));
    }
    let groups = groups(attached.values().copied(), kind);
    if let Err(fault) = report.plan(reader, route, &spec, groups, room) {
        for (_, accepted) in &mut report.parents {
            *accepted = accepted.clone().and(Err(fault.clone()));
        }
    }
    if !report.policies.is_empty() {
        report.gateways = attached
            .values()
            .map(|(parent, _)| parent.gateway.clone())
            .collect();
    }
    Some(report)
}

/// Returns the listeners of `parent` that a reference attaches the route to.
fn attach<'p>(
    reader: &Reader<'_>,
    (route, hostnames): (&Id, &[String]),
    (id, parent): (&Id, &'p Parent),
    reference: &Reference,
) -> Checked<Vec<&'p Listener>> {
    let mut listeners: Vec<&Listener> = parent.listeners.iter().collect();
    let mut narrow = |is_kept: &dyn Fn(&Listener) -> bool, reason, problem: &str| {
        listeners.retain(|it| is_kept(it));
        if listeners.is_empty() {
            Err(Fault::new(reason, format!("no listener of {id} {problem}")))
        } else {
            Ok(())
        }
    };
    narrow(
        &|it| {
            reference
                .section_name
                .as_ref()
                .is_none_or(|name| *name == it.name)
                && reference.port.is_none_or(|port| port == it.port)
        },
        "NoMatchingParent",
        "has this `sectionName` and `port`",
    )?;
    narrow(
        &|it| it.kinds.contains(&route.kind) && it.allowed.admits(reader, id, route, "Same"),
        "NotAllowedByListeners",
        "allows routes of this kind and namespace",
    )?;
    narrow(
        &|it| {
            it.hostname.as_ref().is_none_or(|own| {
                hostnames.is_empty() || hostnames.iter().any(|it| hostname::intersect(own, it))
            })
        },
        "NoMatchingListenerHostname",
        "accepts one of the route's `hostnames`",
    )?;
    Ok(listeners)
}

/// Groups the listeners. There is always one group, so that the references are checked.
fn groups<'a>(
    attached: impl Iterator<Item = (&'a Parent, &'a Listener)>,
    kind: Kind,
) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'a>> = Vec::new();
    for (parent, listener) in attached {
        let client_certificate = parent.client_certificate.as_ref();
        let terminates = kind == Kind::TLS_ROUTE && listener.terminates;
        let served = listener.resource.iter().map(|it| &it.name);
        match groups
            .iter_mut()
            .find(|it| (it.client_certificate, it.terminates) == (client_certificate, terminates))
        {
            Some(group) => group.listeners.extend(served),
            None => groups.push(Group {
                client_certificate,
                terminates,
                listeners: served.collect(),
            }),
        }
    }
    if groups.is_empty() {
        groups.push(Group {
            client_certificate: None,
            terminates: false,
            listeners: BTreeSet::new(),
        });
    }
    groups
}

impl RouteReport {
    /// Plans one resource for each distinct translation of the rules.
    fn plan(
        &mut self,
        reader: &Reader<'_>,
        route: &Object,
        spec: &RouteSpec,
        groups: Vec<Group<'_>>,
        room: usize,
    ) -> Checked {
        let Some(kind) = route.id.kind.route() else {
            return Ok(());
        };
        let mut variants: Vec<(Rules, BTreeSet<&Name>)> = Vec::new();
        let room = room / groups.len();
        for Group {
            client_certificate,
            terminates,
            listeners,
        } in groups
        {
            let mut backends = Backends {
                reader,
                route: &route.id,
                client_certificate,
                terminates,
                policies: &mut self.policies,
            };
            let rules = rules::translate(&mut backends, kind, &spec.rules, room);
            self.resolved = self.resolved.clone().and(rules.resolved.clone());
            match variants.iter_mut().find(|(other, _)| *other == rules) {
                Some((_, all)) => all.extend(listeners),
                None => variants.push((rules, listeners)),
            }
        }
        let mut result = Ok(());
        for (index, (rules, listeners)) in variants.into_iter().enumerate() {
            match rules.problems.first() {
                Some(problem) if rules.problems.len() == spec.rules.len() => {
                    result = Err(Fault::new("UnsupportedValue", problem))
                }
                problem => self.partial = problem.map(|it| format!("Dropped Rule: {it}")),
            }
            // A resource without `listeners` would be served everywhere.
            let Some(first) = listeners.first().filter(|_| !rules.rules.is_empty()) else {
                continue;
            };
            let suffix = if index == 0 {
                String::new()
            } else {
                format!("_{}", digest(first.as_str()))
            };
            let key: ResourceKey = reader.key(kind, &route.id, &suffix)?;
            let mut resource = json!({"listeners": listeners, "rules": rules.rules, "managedBy": reader.owner(route)});
            if !spec.hostnames.is_empty() {
                resource["hostnames"] = json!(spec.hostnames);
            }
            reader.plan(&key, resource)?;
            self.patterns += rules.patterns;
        }
        if self.listeners.is_empty() || result.is_err() {
            self.partial = None;
        }
        result
    }
}
