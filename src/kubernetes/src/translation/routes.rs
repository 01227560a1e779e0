//! Attaches a route of any kind to listeners, and plans its resources.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::refusal::{Unserved, pattern_count, routes_of};
use raftgate_model::{Kind, Name, hostname};
use serde::Deserialize;
use serde_json::{Value, json};

use super::attachments::{self, Attached, Attachments};
use super::backends::{Backends, PolicyReport};
use super::fields::Read;
use super::gateways::{Gateways, Parent};
use super::listeners::Listener;
use super::objects::Reference;
use super::reader::{Checked, Fault, Input, Reader, digest, validated};
use super::rules::{self, Rules, Surroundings, Written};
use crate::server::{Id, Object, ObjectKind};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RouteSpec {
    parent_refs: Vec<Value>,
    hostnames: Vec<String>,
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
    /// The problem of the first rule that is not served, if the route has a listener.
    pub(super) unserved: Option<String>,
}

/// The reason of a policy whose route has lost a listener.
pub(crate) const DETACHED: &str = "TargetDetached";

/// The rules of a route on some listeners, the names of its policies there, and whether it is detached.
type Variant = (Rules, Vec<String>, bool);

/// The served listeners that have the same policies, and from which the backends look the same.
#[derive(Default)]
struct Group<'a> {
    policies: Vec<&'a Attached>,
    client_certificate: Option<&'a Checked<Name>>,
    terminates: bool,
    /// Whether the route only keeps its guards on these listeners, and serves no request there.
    is_detached: bool,
    listeners: BTreeSet<&'a Name>,
}

/// Translates a route, or returns `None` if it names none of our parents.
pub(super) fn translate(
    reader: &Reader<'_>,
    route: &Object,
    gateways: &Gateways,
) -> Option<RouteReport> {
    let kind = route.id.kind.route()?;
    let read: Read<RouteSpec> = reader.read(route);
    let spec = &read.spec;
    let mut parents = Vec::new();
    let mut attached = BTreeMap::new();
    let mut lost = Vec::new();
    for raw in &spec.parent_refs {
        let reference = Reference::deserialize(raw).unwrap_or_default();
        let kinds = [ObjectKind::Gateway, ObjectKind::ListenerSet];
        let is_target = |kind: &ObjectKind| reference.is(*kind, ObjectKind::Gateway);
        let Some(parent_kind) = kinds.into_iter().find(is_target) else {
            continue;
        };
        let id = reference.id(parent_kind, &route.id);
        reader.note(Input::Parent(id.clone()));
        if let Some(parent) = gateways.parents.get(&id) {
            let listeners = attach(reader, &route.id, &spec.hostnames, parent, &reference);
            for listener in listeners.iter().flatten() {
                attached.insert((id.clone(), listener.name.clone()), (parent, *listener));
            }
            match &listeners {
                Err(fault) => lost.push((parent, fault.message.clone())),
                Ok(all) if all.iter().all(|listener| listener.resource.is_none()) => {
                    lost.push((parent, format!("its listeners of {id} are not valid")))
                }
                Ok(_) => {}
            }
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
        unserved: None,
    };
    let mut groups = groups(attached.values().copied(), kind);
    if !lost.is_empty() && kind.is_route() && has_own_policies(reader, route, &read.written) {
        let parents = lost.iter().map(|(parent, _)| *parent);
        groups.push(detached_group(reader, &route.id, parents, &groups));
    }
    if let Err(fault) = report.plan(reader, route, &read, groups) {
        report.unserved = Some(fault.message.clone());
        for (_, accepted) in &mut report.parents {
            *accepted = accepted.clone().and(Err(fault.clone()));
        }
    }
    if let Some((_, problem)) = lost.first() {
        let message = format!(
            "{} is detached, so its requests do not pass the policy: {problem}",
            route.id
        );
        reader.note_fault(&route.id, &Fault::new(DETACHED, message));
    }
    report.unserved.take_if(|_| attached.is_empty());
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
    route: &Id,
    hostnames: &[String],
    parent: &'p Parent,
    reference: &Reference,
) -> Checked<Vec<&'p Listener>> {
    let id = &parent.id;
    let mut listeners: Vec<&Listener> = parent.listeners.iter().collect();
    let mut narrow = |is_kept: &dyn Fn(&Listener) -> bool, reason, problem: &str| {
        listeners.retain(|listener| is_kept(listener));
        if listeners.is_empty() {
            Err(Fault::new(reason, format!("no listener of {id} {problem}")))
        } else {
            Ok(())
        }
    };
    let is_named = |listener: &Listener| {
        let section = reference.section_name.as_ref();
        section.is_none_or(|name| *name == listener.name)
            && reference.port.is_none_or(|port| port == listener.port)
    };
    let is_allowed = |listener: &Listener| {
        listener.kinds.contains(&route.kind) && listener.allowed.admits(reader, id, route, "Same")
    };
    let shares_host = |listener: &Listener| {
        let own = listener.hostname.as_ref().filter(|_| !hostnames.is_empty());
        own.is_none_or(|own| hostnames.iter().any(|host| hostname::intersect(own, host)))
    };
    let problem = "has this `sectionName` and `port`";
    narrow(&is_named, "NoMatchingParent", problem)?;
    let problem = "allows routes of this kind and namespace";
    narrow(&is_allowed, "NotAllowedByListeners", problem)?;
    let problem = "accepts one of the route's `hostnames`";
    narrow(&shares_host, "NoMatchingListenerHostname", problem)?;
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
        let terminates = kind == Kind::TlsRoute && listener.terminates;
        let served = listener.resource.iter().map(|it| &it.name);
        let policies = Vec::from_iter(&listener.policies);
        let is_same = |it: &&mut Group<'a>| {
            (it.client_certificate, it.terminates, &it.policies)
                == (client_certificate, terminates, &policies)
        };
        match groups.iter_mut().find(is_same) {
            Some(group) => group.listeners.extend(served),
            None => groups.push(Group {
                policies,
                client_certificate,
                terminates,
                is_detached: false,
                listeners: served.collect(),
            }),
        }
    }
    if groups.is_empty() {
        groups.push(Group::default());
    }
    groups
}

/// Returns true if a route or one of its rules has a policy.
fn has_own_policies(reader: &Reader<'_>, route: &Object, spec: &Value) -> bool {
    let rules = spec["rules"].as_array().into_iter().flatten();
    let mut filters = rules
        .filter_map(|rule| rule["filters"].as_array())
        .flatten();
    attachments::exist(reader, route)
        || filters
            .any(|filter| filter["type"] == "ExtensionRef" || filter["type"] == "ExternalAuth")
}

/// Returns the listeners on which a route keeps its guards, although it does not attach to `parents`.
/// A namespace that no listener admits must not affect the requests of others.
fn detached_group<'a>(
    reader: &Reader<'_>,
    route: &Id,
    parents: impl Iterator<Item = &'a Parent>,
    served: &[Group<'_>],
) -> Group<'a> {
    let admits = |parent: &&Parent| {
        parent
            .listeners
            .iter()
            .any(|listener| listener.allowed.admits(reader, &parent.id, route, "Same"))
    };
    let listeners = parents.filter(admits).flat_map(|parent| &parent.listeners);
    let names = listeners
        .flat_map(|listener| &listener.resource)
        .map(|key| &key.name);
    Group {
        is_detached: true,
        listeners: names
            .filter(|name| served.iter().all(|group| !group.listeners.contains(name)))
            .collect(),
        ..Group::default()
    }
}

/// Returns the rules of a route. A flaw outside the rules concerns all of them.
fn written_rules<'a>(
    read: &'a Read<RouteSpec>,
    default: &'a Value,
    of_route: Option<&String>,
) -> Vec<Written<'a>> {
    let rules = match &read.written["rules"] {
        Value::Array(rules) if !rules.is_empty() => rules.as_slice(),
        Value::Array(_) | Value::Null => std::slice::from_ref(default),
        unreadable => std::slice::from_ref(unreadable),
    };
    let written = rules.iter().enumerate().map(|(index, rule)| {
        let own = read
            .flaws
            .iter()
            .find(|it| it.index_in("rules").is_none_or(|at| at == index));
        Written {
            rule,
            flaw: own.map(|it| it.message()).or(of_route.cloned()),
        }
    });
    written.collect()
}

/// Returns the suffix for the part of a route with this index. The names keep the order of the rules,
/// and sort before those of other objects whose names start with the route's.
fn part_suffix(index: usize) -> String {
    if index == 0 {
        String::new()
    } else {
        format!("--_{index:04}")
    }
}

impl RouteReport {
    /// Plans one resource for each distinct translation of the rules, or more if that is too large.
    fn plan(
        &mut self,
        reader: &Reader<'_>,
        route: &Object,
        read: &Read<RouteSpec>,
        groups: Vec<Group<'_>>,
    ) -> Checked {
        let Some(kind) = route.id.kind.route() else {
            return Ok(());
        };
        // A request cannot have a host that is not valid, so only the others need a refusal.
        let is_valid =
            |host: &&String| validated(Kind::Route, json!({"hostnames": [host]})).is_ok();
        let (hostnames, invalid): (Vec<_>, Vec<_>) = read.spec.hostnames.iter().partition(is_valid);
        let bad_host = invalid
            .first()
            .map(|it| format!("`hostnames` has {it:?}, which is not a valid host"));
        if let Some(problem) = bad_host.as_ref().filter(|_| hostnames.is_empty()) {
            return Err(Fault::unsupported(problem));
        }
        let conflict = reader.key(kind, &route.id, "").err();
        let of_route = conflict
            .as_ref()
            .map(|it| &it.message)
            .or(bad_host.as_ref());
        let default = json!({});
        let written = written_rules(read, &default, of_route);
        let variants = self.variants(reader, route, kind, &written, groups);
        let mut result = conflict.map_or(Ok(()), Err);
        for (index, ((rules, policies, is_detached), listeners)) in variants.into_iter().enumerate()
        {
            self.unserved = self.unserved.take().or(rules.problems.first().cloned());
            if let Some(problem) = rules
                .problems
                .first()
                .filter(|_| rules.problems.len() == written.len())
            {
                result = result.and(Err(Fault::unsupported(problem)));
            }
            // A resource without `listeners` would be served everywhere.
            let Some(first) = listeners.first() else {
                continue;
            };
            let suffix = if is_detached {
                "--_detached".to_owned()
            } else if index == 0 {
                String::new()
            } else {
                format!("_{}", digest(first.as_str()))
            };
            let mut outline = json!({"listeners": listeners, "managedBy": reader.owner(route)});
            if is_detached {
                outline["managedBy"]["detached"] = true.into();
            }
            if !hostnames.is_empty() {
                outline["hostnames"] = json!(hostnames);
            }
            if !policies.is_empty() {
                outline["policies"] = policies.into();
            }
            for (part, rules) in routes_of(rules.rules).into_iter().enumerate() {
                let suffix = format!("{suffix}{}", part_suffix(part));
                let mut spec = outline.clone();
                spec["rules"] = rules.into();
                result = result.and(plan_part(reader, kind, &route.id, &suffix, spec));
            }
        }
        let is_partial = result.is_ok() && !self.listeners.is_empty();
        self.partial = self
            .unserved
            .as_ref()
            .filter(|_| is_partial)
            .map(|it| format!("Dropped Rule: {it}"));
        result
    }

    /// Translates the rules for each group of listeners, and merges the groups whose results are equal.
    fn variants<'g>(
        &mut self,
        reader: &Reader<'_>,
        route: &Object,
        kind: Kind,
        written: &[rules::Written<'_>],
        groups: Vec<Group<'g>>,
    ) -> Vec<(Variant, BTreeSet<&'g Name>)> {
        let served = groups.iter().filter(|it| !it.listeners.is_empty()).count();
        let wanted: usize = written.iter().map(|it| pattern_count(it.rule)).sum();
        let room = reader
            .room(&route.id, wanted * served)
            .checked_div(served)
            .unwrap_or(wanted);

        let sections = Vec::from_iter(written.iter().filter_map(|it| it.rule["name"].as_str()));
        let attached = Attachments::of(reader, route, &sections);
        self.resolved = attached.resolved.clone();
        let of_only_rule = sections.iter().filter(|_| kind.is_stream_route());
        let own = of_only_rule
            .flat_map(|it| attached.only(Some(it)))
            .chain(attached.only(None));

        let mut variants: Vec<(Variant, BTreeSet<&Name>)> = Vec::new();
        for group in groups {
            let all = own.clone().chain(group.policies.iter().copied());
            let chosen = all
                .clone()
                .filter(|it| it.usage.target.namespace == route.id.namespace);
            let surroundings = Surroundings {
                attachments: &attached,
                chosen: chosen.map(|it| it.name.clone()).collect(),
            };
            let (policies, fits) = attachments::apply(reader, all);
            let mut backends = Backends {
                kind: route.id.kind,
                client_certificate: group.client_certificate,
                terminates: group.terminates,
                ..Backends::of_calls(reader, &route.id, &mut self.policies)
            };
            let rules = rules::translate(&mut backends, kind, written, &surroundings, room);
            self.resolved = self.resolved.clone().and(fits).and(rules.resolved.clone());
            let variant = (rules, policies, group.is_detached);
            match variants.iter_mut().find(|(other, _)| *other == variant) {
                Some((_, all)) => all.extend(group.listeners),
                None => variants.push((variant, group.listeners)),
            }
        }
        variants
    }
}

/// Plans one resource. If that fails, it plans refusals of its requests.
fn plan_part(
    reader: &Reader<'_>,
    kind: Kind,
    route: &Id,
    suffix: &str,
    mut spec: Value,
) -> Checked {
    let Err(fault) = reader
        .key(kind, route, suffix)
        .and_then(|key| reader.plan(&key, spec.clone()))
    else {
        return Ok(());
    };
    let unserved = Unserved {
        kind,
        is_guarded: true,
        has_room: true,
    };
    let rules = spec["rules"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|rule| unserved.rules(rule));
    for (index, rules) in routes_of(rules.collect()).into_iter().enumerate() {
        // A route for whole connections has only one rule.
        spec["rules"] = rules
            .into_iter()
            .take(if kind.is_route() { usize::MAX } else { 1 })
            .collect();
        reader.plan(
            &reader.key(kind, route, &format!("{suffix}--_refused{index:04}"))?,
            spec.clone(),
        )?;
    }
    Err(fault)
}
