//! Compares how two tables treat a shape.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::effect::Effect;
use super::lookup::{Found, depends_on_hidden, find, tests_identifiers};
use super::shape::{RouteId, Shape, Source, Transport};
use crate::model::hostname::intersect;
use crate::model::spec::{AddressRules, Authentication, Filter, PathMatch, PolicySpec, Rule};
use crate::model::{Kind, Name, ResourceKey};
use crate::policy::section_for_requests;
use crate::{AttachedPolicy, CompiledRule, Snapshot};

/// The number of new paths with identifiers that each masked shape is compared with.
const PATHS_MAX: usize = 1_000;

/// The table before a change, and the table after it.
#[derive(Debug)]
pub struct Comparison<'t> {
    pub(super) old: &'t Snapshot,
    new: &'t Snapshot,
    /// The new paths that may test what a placeholder hides.
    doubtful_paths: Vec<(&'t CompiledRule, &'t PathMatch)>,
}

/// The routes of a shape in both tables, and each effect with its share of the shape's requests.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub(super) old_route: Option<RouteId>,
    pub(super) new_route: Option<RouteId>,
    pub(super) effects: Vec<(Effect, f64)>,
}

/// The way of a part of a shape's requests through one table.
struct Branch<'t> {
    share: f64,
    service: Option<&'t Name>,
    /// The policies that apply.
    chain: Vec<AttachedPolicy>,
    /// The gateway's own response, if it is certain.
    refusal: Option<Effect>,
}

impl<'t> Comparison<'t> {
    /// Prepares a comparison. `changed` lists the resources that differ. If it is empty, a new path
    /// that names a masked identifier is taken not to match, instead of being unknown.
    pub fn new(old: &'t Snapshot, new: &'t Snapshot, changed: &[ResourceKey]) -> Comparison<'t> {
        let paths = |table: &'t Snapshot, key: &ResourceKey| {
            let rules = table.rules_of(key).unwrap_or_default().iter();
            rules.flat_map(|rule| {
                rule.rule
                    .matches
                    .iter()
                    .map(move |found| (&**rule, &found.path))
            })
        };
        let mut doubtful_paths = Vec::new();
        for key in changed.iter().filter(|key| key.kind.is_route()) {
            let is_new = |rule: &CompiledRule, path: &PathMatch| {
                !paths(old, key).any(|(former, other)| {
                    other == path && former.scope.hostnames == rule.scope.hostnames
                })
            };
            doubtful_paths.extend(
                paths(new, key)
                    .filter(|(rule, path)| tests_identifiers(path) && is_new(rule, path)),
            );
        }
        Comparison {
            old,
            new,
            doubtful_paths,
        }
    }

    /// Returns true if both tables treat the shape alike.
    pub fn is_unaffected(&self, shape: &Shape) -> bool {
        self.difference(shape).effects.is_empty()
    }

    pub(super) fn difference(&self, shape: &Shape) -> Difference {
        let (before, after) = (find(self.old, shape), find(self.new, shape));
        let mut difference = Difference {
            old_route: before.rule.map(|rule| id(shape, rule)),
            new_route: after.rule.map(|rule| id(shape, rule)),
            effects: Vec::new(),
        };
        difference.effects =
            if let Some(effect) = self.lost_entrance(shape).filter(|_| before.rule.is_some()) {
                difference.new_route = None;
                vec![(effect, 1.0)]
            } else if let Some(doubt) = self.doubt(shape, &before, &after) {
                difference.new_route.clone_from(&difference.old_route);
                vec![(doubt, 1.0)]
            } else {
                self.effects(shape, before.rule, after.rule)
            };
        if shape.is_opaque {
            self.blur(shape, &mut difference);
        }
        difference
    }

    /// Replaces the result for a shape that does not show which rule its request finds.
    fn blur(&self, shape: &Shape, difference: &mut Difference) {
        let has_changed = |route: &RouteId| {
            let key = Name::in_effect(&route.name).map(|name| ResourceKey::new(route.kind, name));
            key.is_ok_and(|key| self.old.rules_of(&key) != self.new.rules_of(&key))
        };
        let is_affected =
            !difference.effects.is_empty() || shape.route.as_ref().is_some_and(has_changed);
        let route = [&shape.route, &difference.new_route, &difference.old_route]
            .into_iter()
            .flatten()
            .next();
        let unknown = |route: &RouteId| {
            (
                Effect::Unknown(
                    route.clone(),
                    "a part of the request that is not kept".to_owned(),
                ),
                1.0,
            )
        };
        *difference = Difference {
            effects: Vec::from_iter(route.filter(|_| is_affected).map(unknown)),
            old_route: shape.route.clone(),
            new_route: shape.route.clone(),
        };
    }

    /// Returns the effect if the client can no longer connect.
    fn lost_entrance(&self, shape: &Shape) -> Option<Effect> {
        let name = Name::new(&shape.listener).ok()?;
        let (old, new) = (self.old.listeners.get(&name), self.new.listeners.get(&name));
        if let Some(old) = old.map(|old| &old.spec)
            && new.map(|new| &new.spec).is_none_or(|new| {
                (new.bind_port, new.tls.is_some(), new.role.stream)
                    != (old.bind_port, old.tls.is_some(), old.role.stream)
                    || (new.hostname != old.hostname
                        && new
                            .hostname
                            .as_ref()
                            .is_some_and(|host| !intersect(host, &shape.host)))
            })
        {
            return Some(Effect::NoListener(shape.listener.clone()));
        }
        let is_covered = |table: &Snapshot| {
            let names = table
                .listeners
                .get(&name)
                .map_or(&[][..], |listener| &listener.spec.role.certificates);
            let certificate = table.certificate_among(names, Some(&shape.host));
            certificate.map(|certificate| {
                certificate
                    .hosts
                    .iter()
                    .any(|host| intersect(host, &shape.host))
            })
        };
        let is_secured = matches!(shape.transport, Transport::Https | Transport::MutualHttps);
        (is_secured && is_covered(self.new) < is_covered(self.old)).then_some(Effect::NoCertificate)
    }

    /// Returns the effect if the new table tests something that the shape lacks.
    fn doubt(&self, shape: &Shape, before: &Found<'_>, after: &Found<'_>) -> Option<Effect> {
        // The request has failed the conditions that precede its rule in the old table.
        let mut doubts = after.doubts.iter().filter(|(candidate, _)| {
            !before
                .doubts
                .iter()
                .any(|(old, _)| old.route_match() == candidate.route_match())
        });
        if let Some((candidate, value)) = doubts.next() {
            return Some(Effect::Unknown(id(shape, &candidate.rule), value.clone()));
        }
        let mut paths = self.doubtful_paths.iter().enumerate();
        let (_, (rule, _)) = shape.is_masked.then(|| {
            paths.find(|(index, (rule, path))| {
                *index >= PATHS_MAX || depends_on_hidden(shape, rule, path)
            })
        })??;
        Some(Effect::Unknown(
            id(shape, rule),
            "an identifier in the path".to_owned(),
        ))
    }

    fn effects(
        &self,
        shape: &Shape,
        old: Option<&'t CompiledRule>,
        new: Option<&'t CompiledRule>,
    ) -> Vec<(Effect, f64)> {
        let (before, after) = (
            branches(self.old, shape, old),
            branches(self.new, shape, new),
        );
        let refused = |all: &[Branch<'_>]| -> f64 {
            all.iter()
                .filter(|branch| branch.refusal.is_some())
                .map(|branch| branch.share)
                .sum()
        };
        let harmed = refused(&after) - refused(&before);
        let old_chain = Vec::from_iter(before.iter().flat_map(|branch| &branch.chain));
        let mut effects = Vec::new();
        if let Some(refusal) = after
            .iter()
            .find_map(|branch| branch.refusal.clone())
            .filter(|_| harmed > 1e-9)
        {
            let is_deleted = old.is_some_and(|rule| !self.exists(&id(shape, rule), &rule.route));
            effects.push(match refusal {
                Effect::NoRoute { .. } => (Effect::NoRoute { is_deleted }, harmed),
                refusal => (refusal, harmed),
            });
        }
        if let Some(new) = new {
            let route = id(shape, new);
            if harmed < -1e-9 {
                effects.push((Effect::Served(route.clone()), -harmed));
            }
            let was_served = refused(&before) < 1.0 - 1e-9;
            for branch in after.iter().filter(|branch| branch.refusal.is_none()) {
                let changes = self
                    .changes_of_policies(&old_chain, &branch.chain)
                    .into_iter();
                let changes =
                    changes.filter(|effect| was_served || matches!(effect, Effect::Unguarded(_)));
                effects.extend(changes.map(|effect| (effect, branch.share)));
            }
            effects.extend(moved(&before, &after, &route));
            if was_served
                && harmed < 1.0
                && old.is_some_and(|old| rewrite(&old.rule) != rewrite(&new.rule))
            {
                effects.push((Effect::Rewritten(route), 1.0));
            }
        }
        if self.was_refused_anyway(shape, old, &old_chain) {
            effects.retain(|(effect, _)| !effect.is_harm());
        }
        effects
    }

    fn exists(&self, route: &RouteId, name: &Name) -> bool {
        let key = ResourceKey::new(route.kind, name.clone());
        self.new.rules_of(&key).is_some() || self.new.streams.all.contains_key(&key)
    }

    /// Returns true if the request got 4xx for a reason that the change has not touched.
    fn was_refused_anyway(
        &self,
        shape: &Shape,
        rule: Option<&CompiledRule>,
        chain: &[&AttachedPolicy],
    ) -> bool {
        let is_unrelated = || match &shape.source {
            Source::Backend => true,
            Source::Gateway => false,
            Source::Policy(name) => chain.iter().any(|attached| {
                attached.name.as_str() == name
                    && self
                        .new
                        .policy(&attached.name)
                        .is_none_or(|new| Some(new) == attached.policy.as_ref())
            }),
        };
        (400..500).contains(&shape.status)
            && shape.route == rule.map(|rule| id(shape, rule))
            && is_unrelated()
    }

    /// Returns the guards that the request gains and loses, and a new cache.
    fn changes_of_policies(&self, old: &[&AttachedPolicy], new: &[AttachedPolicy]) -> Vec<Effect> {
        let former = |name: &Name| old.iter().copied().find(|attached| attached.name == *name);
        let mut effects = Vec::new();
        for attached in new {
            let (name, before) = (attached.name.to_string(), former(&attached.name));
            let Some(spec) = attached.spec() else {
                continue;
            };
            if restricts(before.and_then(AttachedPolicy::spec), spec)
                && !effects.iter().any(Effect::is_harm)
            {
                effects.push(Effect::Restricted(name));
            } else if self.new.can_refuse(attached)
                && before.is_none_or(|before| !self.guards_alike(before, attached))
            {
                effects.push(Effect::Guarded(name));
            }
        }
        for attached in old {
            let kinds = guard_kinds(self.old, attached).into_iter().enumerate();
            // A policy that is new here replaces the same kind of guard, as after a renaming.
            let is_kept = |kind: usize| {
                let mut heirs = new
                    .iter()
                    .filter(|heir| heir.name == attached.name || former(&heir.name).is_none());
                heirs.any(|heir| guard_kinds(self.new, heir)[kind])
            };
            let lost = Effect::Unguarded(attached.name.to_string());
            if kinds.into_iter().any(|(kind, had)| had && !is_kept(kind))
                && !effects.contains(&lost)
            {
                effects.push(lost);
            }
        }
        let was_cached = old
            .iter()
            .any(|attached| self.old.cache_of(std::slice::from_ref(attached)).is_some());
        let cache = self.new.cache_of(new).filter(|_| !was_cached);
        effects.extend(cache.map(|(index, _)| Effect::Cached(new[index].name.to_string())));
        effects
    }

    fn guards_alike(&self, before: &AttachedPolicy, after: &AttachedPolicy) -> bool {
        let (Some(old), Some(new)) = (before.spec(), after.spec()) else {
            return false;
        };
        (
            &old.addresses,
            &old.respond,
            &old.rate_limit,
            &old.authentication,
            &old.external_auth,
            &old.access,
        ) == (
            &new.addresses,
            &new.respond,
            &new.rate_limit,
            &new.authentication,
            &new.external_auth,
            &new.access,
        ) && self.old.script_of(before) == self.new.script_of(after)
            && self.old.login(&before.name) == self.new.login(&after.name)
    }
}

fn id(shape: &Shape, rule: &CompiledRule) -> RouteId {
    let kind = shape.transport.stream_kind().unwrap_or(rule.kind());
    RouteId {
        kind,
        name: rule.route.to_string(),
    }
}

fn rewrite(rule: &Rule) -> Option<&Filter> {
    rule.filters
        .iter()
        .find(|filter| matches!(filter, Filter::UrlRewrite(_)))
}

/// Returns the ways through `rule`, one for each backend with a weight.
fn branches<'t>(
    table: &'t Snapshot,
    shape: &Shape,
    rule: Option<&'t CompiledRule>,
) -> Vec<Branch<'t>> {
    let only = |refusal| {
        vec![Branch {
            share: 1.0,
            service: None,
            chain: Vec::new(),
            refusal: Some(refusal),
        }]
    };
    let Some(rule) = rule.filter(|rule| !rule.is_not_found()) else {
        return only(Effect::NoRoute { is_deleted: false });
    };
    let route = id(shape, rule);
    let redirect = |filters: &[Filter]| {
        filters.iter().find_map(|filter| match filter {
            Filter::RequestRedirect(redirect) => Some(Effect::Redirected(
                route.clone(),
                redirect.status_code.as_u16(),
            )),
            _ => None,
        })
    };
    let total: f64 = rule
        .rule
        .backend_refs
        .iter()
        .map(|backend| f64::from(backend.weight))
        .sum();
    let is_served = table.unservable_on(rule, &shape.listener).is_none();
    match redirect(&rule.rule.filters) {
        Some(redirect) if is_served => return only(redirect),
        _ if total == 0.0 || !is_served => {
            return only(Effect::Fails(route.kind, route.name));
        }
        _ => {}
    }
    let weighted = rule
        .rule
        .backend_refs
        .iter()
        .filter(|backend| backend.weight > 0);
    let branches = weighted.map(|backend| {
        let service = table.service(&backend.name).map(|service| &**service);
        let chain = table.policy_chain(rule, &shape.listener, service);
        let missing = || {
            service
                .is_none()
                .then(|| Effect::Fails(Kind::Service, backend.name.to_string()))
        };
        let refusal = chain
            .iter()
            .find_map(|attached| refusal(table, shape, attached));
        Branch {
            share: f64::from(backend.weight) / total,
            service: Some(&backend.name),
            refusal: refusal
                .or_else(missing)
                .or_else(|| redirect(&backend.filters)),
            chain,
        }
    });
    branches.collect()
}

/// Returns the effect if a policy refuses every request with this shape.
fn refusal(table: &Snapshot, shape: &Shape, attached: &AttachedPolicy) -> Option<Effect> {
    let name = || attached.name.to_string();
    if attached.is_missing() {
        return Some(Effect::Fails(Kind::Policy, name()));
    }
    let spec = attached.spec()?;
    if shape.transport.stream_kind().is_some()
        && (section_for_requests(spec).is_some() || table.script_of(attached).is_some())
    {
        return Some(Effect::Refused(name(), 403));
    }
    if let Some(response) = spec
        .respond
        .as_ref()
        .filter(|response| response.exempt_addresses.is_empty())
    {
        return Some(Effect::Refused(name(), response.status_code.as_u16()));
    }
    let methods = spec
        .authentication
        .as_ref()
        .filter(|methods| !methods.anonymous)?;
    let may_have_session = table.login(&attached.name).is_some() && shape.may_have(true, "cookie");
    let may_pass = may_have_session
        || may_have_credential(shape, methods)
        || !methods.exempt_addresses.is_empty();
    (!may_pass).then(|| Effect::Refused(name(), 401))
}

fn may_have_credential(shape: &Shape, methods: &Authentication) -> bool {
    let has = |header: &str, parameter: &Option<Box<str>>| {
        shape.may_have(true, header)
            || parameter
                .as_ref()
                .is_some_and(|name| shape.may_have(false, name))
    };
    methods
        .api_key
        .iter()
        .any(|key| has(key.header.as_str(), &key.query_param))
        || (methods.basic.is_some() && has("authorization", &None))
        || methods.jwt.iter().any(|jwt| {
            has(jwt.header.as_str(), &jwt.query_param)
                || (jwt.cookie.is_some() && has("cookie", &None))
        })
        || (methods.certificate && shape.transport == Transport::MutualHttps)
}

/// Returns true if `new` refuses all but some addresses, and `old` has admitted others.
fn restricts(old: Option<&PolicySpec>, new: &PolicySpec) -> bool {
    let denies_all = |rules: &AddressRules| {
        [[0; 4], [255; 4]]
            .into_iter()
            .all(|address| rules.deny.contains(IpAddr::from(address)))
    };
    let (before, after) = (
        old.and_then(|old| old.addresses.as_deref()),
        new.addresses.as_deref(),
    );
    let allows_fewer = after
        .and_then(|rules| rules.allow.as_ref())
        .is_some_and(|allowed| {
            before
                .and_then(|rules| rules.allow.as_ref())
                .is_none_or(|former| !allowed.covers(former))
        });
    let exempts_some = |spec: &PolicySpec| {
        let methods = spec.authentication.as_ref();
        spec.respond.is_some()
            || methods
                .is_some_and(|methods| !methods.anonymous && !methods.exempt_addresses.is_empty())
    };
    allows_fewer
        || (after.is_some_and(denies_all) && !before.is_some_and(denies_all))
        || (exempts_some(new) && !old.is_some_and(exempts_some))
}

/// Returns which kinds of guards a policy applies. A fixed response is none, because it protects
/// nothing.
fn guard_kinds(table: &Snapshot, attached: &AttachedPolicy) -> [bool; 6] {
    attached.spec().map_or([false; 6], |spec| {
        [
            spec.addresses.is_some(),
            spec.rate_limit.is_some(),
            spec.authentication
                .as_ref()
                .is_some_and(|methods| !methods.anonymous),
            spec.external_auth.is_some(),
            spec.access.is_some(),
            table.script_of(attached).is_some(),
        ]
    })
}

/// Returns the move from the service that loses the most requests to the one that gains the most.
fn moved(before: &[Branch<'_>], after: &[Branch<'_>], route: &RouteId) -> Option<(Effect, f64)> {
    let mut gains: BTreeMap<&Name, f64> = BTreeMap::new();
    for (branches, sign) in [(before, -1.0), (after, 1.0)] {
        for branch in branches.iter().filter(|branch| branch.refusal.is_none()) {
            *gains.entry(branch.service?).or_default() += sign * branch.share;
        }
    }
    let part = |sign: f64| -> f64 { gains.values().map(|gain| (sign * gain).max(0.0)).sum() };
    let share = part(1.0).min(part(-1.0));
    let (from, _) = gains.iter().min_by(|one, other| one.1.total_cmp(other.1))?;
    let (to, _) = gains.iter().max_by(|one, other| one.1.total_cmp(other.1))?;
    let effect = Effect::Moved {
        from: from.to_string(),
        to: to.to_string(),
        route: route.clone(),
    };
    (share > 1e-9).then_some((effect, share))
}
