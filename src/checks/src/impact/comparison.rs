//! Compares how two tables treat a shape.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::witness::Gate;
use itertools::Itertools as _;
use raftgate_model::hostname::intersect;
use raftgate_model::spec::{AddressRules, PathMatch, Place, PolicySpec};
use raftgate_model::{Kind, Name, ResourceKey};

use super::effect::Effect;
use super::forecast::{Branch, Forecaster, id, is_revoked};
use super::lookup::{
    Found, depends_on_hidden, find, gains_precedent, is_identifier, tests_identifiers,
};
use raftgate_table::samples::{ResponseOrigin, RouteId, Shape, Transport};
use raftgate_table::{AttachedPolicy, CompiledRule, Snapshot};

/// The number of new paths with identifiers that each masked shape is compared with.
const PATHS_MAX: usize = 1_000;

/// The table before a change, and the table after it.
#[derive(Debug)]
pub struct Comparison<'t> {
    pub(super) old: &'t Arc<Snapshot>,
    new: &'t Arc<Snapshot>,
    forecasters: [Forecaster<'t>; 2],
    /// Whether a consumer loses a credential or a group.
    revokes: bool,
    /// The changed places with a path that a placeholder may hide.
    doubtful_places: Vec<&'t Place>,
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

impl<'t> Comparison<'t> {
    /// Prepares a comparison. `changed` lists the resources that differ. If it is empty, a new path
    /// that names a masked identifier is taken not to match, instead of being unknown.
    pub fn new(
        old: &'t Arc<Snapshot>,
        new: &'t Arc<Snapshot>,
        changed: &[ResourceKey],
    ) -> Comparison<'t> {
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
        let policies = changed.iter().filter(|key| key.kind == Kind::Policy);
        let places = policies
            .flat_map(|key| [old.place_of(&key.name), new.place_of(&key.name)])
            .flatten();
        let has_identifier = |place: &&Place| {
            place
                .paths
                .iter()
                .chain(&place.except_paths)
                .any(|path| path.split('/').any(is_identifier))
        };
        Comparison {
            old,
            new,
            forecasters: [Forecaster::new(old), Forecaster::new(new)],
            revokes: changed
                .iter()
                .any(|key| key.kind == Kind::Consumer && is_revoked(old, new, &key.name)),
            doubtful_places: places.filter(has_identifier).collect(),
            doubtful_paths,
        }
    }

    pub(super) fn difference(&self, shape: &Shape) -> Difference {
        let (before, after) = (find(self.old, shape), find(self.new, shape));
        let mut difference = Difference {
            old_route: before.rule().map(|rule| id(shape, rule)),
            new_route: after.rule().map(|rule| id(shape, rule)),
            effects: Vec::new(),
        };
        difference.effects = if let Some(effect) = self
            .lost_entrance(shape)
            .filter(|_| before.rule().is_some())
        {
            difference.new_route = None;
            vec![(effect, 1.0)]
        } else if let Some(doubt) = self.doubt(shape, &before, &after) {
            difference.new_route.clone_from(&difference.old_route);
            vec![(doubt, 1.0)]
        } else {
            self.effects_at_any_size(shape, &before, &after)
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
            key.is_ok_and(|key| {
                let rules = self.old.rules_of(&key);
                let chains = |table: &Snapshot| {
                    Some(table.policy_chains(rules?.get(shape.rule as usize)?, &shape.listener))
                };
                rules != self.new.rules_of(&key) || chains(self.old) != chains(self.new)
            })
        };
        let is_affected = !difference.effects.is_empty()
            || shape.route.as_ref().is_some_and(has_changed)
            || gains_precedent(self.old, self.new, shape);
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
        let mut rivals = before.rivals.iter().chain(&after.rivals);
        if let Some(rule) = after.rule()
            && (before.is_misread(shape)
                || (before.rivals != after.rivals && rivals.any(|(_, guard)| guard.is_some())))
        {
            return Some(Effect::Unknown(
                id(shape, rule),
                "a value of the request, for another spelling of its path".to_owned(),
            ));
        }
        if let Some(rule) = after.rule().filter(|_| shape.is_masked)
            && self
                .doubtful_places
                .iter()
                .any(|place| place.has_host(&shape.host))
        {
            return Some(Effect::Unknown(
                id(shape, rule),
                "an identifier in the path, through `appliesTo`".to_owned(),
            ));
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

    /// Returns the effects, unless they differ within the range of sizes that the shape stands for.
    fn effects_at_any_size(
        &self,
        shape: &Shape,
        old: &Found<'_>,
        new: &Found<'_>,
    ) -> Vec<(Effect, f64)> {
        let effects = self.effects(shape, old, new, shape.body_bytes);
        if let Some(rule) = new.rule().filter(|_| shape.body_bytes > 2)
            && effects != self.effects(shape, old, new, shape.body_bytes / 2 + 1)
        {
            return vec![(
                Effect::Unknown(id(shape, rule), "the exact size of the body".to_owned()),
                1.0,
            )];
        }
        effects
    }

    fn effects(
        &self,
        shape: &Shape,
        old: &Found<'_>,
        new: &Found<'_>,
        body_bytes: u64,
    ) -> Vec<(Effect, f64)> {
        let before = self.forecasters[0].branches(shape, old.matched.as_ref(), body_bytes);
        let after = self.forecasters[1].branches(shape, new.matched.as_ref(), body_bytes);
        let old = old.rule();
        let route = new.rule().map(|rule| id(shape, rule));
        let old_chain = Vec::from_iter(before.iter().flat_map(|branch| branch.chain.clone()));
        let mut effects = changes_of_responses(&before, &after, route.as_ref());
        if let Some((Effect::NoRoute { is_deleted }, _)) = effects.first_mut() {
            *is_deleted = old.is_some_and(|rule| !self.exists(&id(shape, rule), &rule.route));
        }
        if let Some(route) = route {
            let has_succeeded = responding(&before, is_error).count() < before.len();
            for branch in &after {
                let same = before
                    .iter()
                    .find(|former| former.service == branch.service);
                let former = same.map_or(&old_chain, |former| &former.chain);
                let mut changes = Vec::new();
                if has_succeeded && !branch.response.as_ref().is_some_and(is_error) {
                    // A fixed response has kept the request from the later guards.
                    let is_first_time =
                        served(&before).next().is_none() && branch.response.is_none();
                    let passed = if is_first_time { &[][..] } else { former };
                    changes = self.new_guards(passed, &branch.chain);
                    if changes.is_empty() {
                        changes = self.guards_of_former_fallback(&before, branch);
                    }
                }
                let tests_address = |attached: &AttachedPolicy| {
                    attached.spec().is_some_and(|spec| spec.addresses.is_some())
                };
                if let Some(Effect::Responded(name, _)) = &branch.response
                    && !branch.chain.iter().any(tests_address)
                {
                    changes.retain(|effect| *effect != Effect::Guarded(name.clone()));
                }
                if branch.response.is_none() {
                    if self.revokes
                        && shape.status != 401
                        && self.forecasters[0].may_be_consumer(shape, former)
                    {
                        changes.push(Effect::Unknown(
                            route.clone(),
                            "the caller's credential".to_owned(),
                        ));
                    }
                    let old = Gate {
                        table: self.old,
                        policies: former,
                    };
                    let new = Gate {
                        table: self.new,
                        policies: &branch.chain,
                    };
                    let lost = old
                        .lost(new, &shape.method.parse().unwrap_or_default(), &|| true)
                        .into_iter()
                        .unique();
                    changes.extend(lost.map(|name| Effect::Unguarded(name.to_string())));
                    if served(&before).next().is_some()
                        && served(&before).all(|former| former.url != branch.url)
                    {
                        changes.push(Effect::Rewritten(route.clone()));
                    }
                }
                if change_depends_on_file(&before, branch) {
                    changes.push(Effect::Unknown(
                        route.clone(),
                        "whether the file exists".to_owned(),
                    ));
                }
                effects.extend(changes.into_iter().map(|effect| (effect, branch.share)));
            }
            effects.extend(moved(&before, &after, &route));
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
        chain: &[AttachedPolicy],
    ) -> bool {
        let is_unrelated = || match &shape.source {
            ResponseOrigin::Backend => true,
            ResponseOrigin::Gateway => false,
            ResponseOrigin::Policy(name) => chain.iter().any(|attached| {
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

    /// Returns the guards that the request now always meets, and formerly met only at a fallback.
    fn guards_of_former_fallback(&self, before: &[Branch], after: &Branch) -> Vec<Effect> {
        let certain = before.iter().flat_map(|branch| branch.first_chain.clone());
        let mut effects = self.new_guards(&certain.collect_vec(), &after.first_chain);
        effects.retain(|effect| matches!(effect, Effect::Guarded(_)));
        effects
    }

    /// Returns the guards that the request gains, and a new cache.
    fn new_guards(&self, old: &[AttachedPolicy], new: &[AttachedPolicy]) -> Vec<Effect> {
        let former = |name: &Name| old.iter().find(|attached| attached.name == *name);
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
        let was_cached = self.old.cache_of(old).is_some();
        let cache = self.new.cache_of(new).filter(|_| !was_cached);
        effects.extend(cache.map(|(index, _)| Effect::Cached(new[index].name.to_string())));
        effects
    }

    fn guards_alike(&self, before: &AttachedPolicy, after: &AttachedPolicy) -> bool {
        let both = before.spec().zip(after.spec());
        both.is_some_and(|(old, new)| old.guards_like(new))
    }
}

fn is_error(response: &Effect) -> bool {
    response.is_harm() && !is_redirect(response)
}

fn is_redirect(response: &Effect) -> bool {
    matches!(response, Effect::Redirected(..))
}

/// Returns the branches in which the gateway's own response passes `test`.
fn responding(branches: &[Branch], test: fn(&Effect) -> bool) -> impl Iterator<Item = &Branch> {
    branches
        .iter()
        .filter(move |branch| branch.response.as_ref().is_some_and(test))
}

fn served(branches: &[Branch]) -> impl Iterator<Item = &Branch> {
    branches.iter().filter(|branch| branch.response.is_none())
}

/// Returns true if the way has changed, and its former or new response is another one for a missing file.
fn change_depends_on_file(before: &[Branch], after: &Branch) -> bool {
    let depends = |branch: &Branch| branch.has_fallback && branch.if_missing != branch.response;
    let is_same = |former: &Branch| {
        former.service == after.service
            && former.url == after.url
            && former.response == after.response
            && former.if_missing == after.if_missing
    };
    before.iter().chain([after]).any(depends) && !before.iter().any(is_same)
}

/// Returns the changes of the gateway's own responses, each with its share.
fn changes_of_responses(
    before: &[Branch],
    after: &[Branch],
    route: Option<&RouteId>,
) -> Vec<(Effect, f64)> {
    let share = |branches, test| {
        responding(branches, test)
            .map(|branch| branch.share)
            .sum::<f64>()
    };
    let gain = |test| share(after, test) - share(before, test);
    let first = |test| responding(after, test).find_map(|branch| branch.response.clone());
    let is_success: fn(&Effect) -> bool = |response| !response.is_harm();
    let errors = gain(is_error);
    let mut effects = vec![
        (first(is_error), errors),
        (first(is_redirect), gain(Effect::is_harm) - errors.max(0.0)),
        (first(is_success), gain(is_success)),
        (
            route.cloned().map(Effect::Served),
            (-gain(|_| true)).max(-errors - gain(is_success)),
        ),
    ];
    let former = Vec::from_iter(responding(before, is_redirect).map(|branch| &branch.url));
    for branch in responding(after, is_redirect)
        .filter(|branch| !former.is_empty() && !former.contains(&&branch.url))
    {
        let origin = branch
            .url
            .splitn(4, '/')
            .take(if branch.url.starts_with('/') { 2 } else { 3 })
            .join("/");
        effects.push((
            route.map(|route| Effect::Retargeted(route.clone(), origin)),
            branch.share.min(share(before, is_redirect)),
        ));
    }
    let real = effects.into_iter().filter(|(_, share)| *share > 1e-9);
    real.filter_map(|(effect, share)| Some((effect?, share)))
        .collect()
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
        spec.respond
            .iter()
            .any(|response| !response.status_code.is_success())
            || methods
                .is_some_and(|methods| !methods.anonymous && !methods.exempt_addresses.is_empty())
    };
    allows_fewer
        || (after.is_some_and(denies_all) && !before.is_some_and(denies_all))
        || (exempts_some(new) && !old.is_some_and(exempts_some))
}

/// Returns the move from the service that loses the most requests to the one that gains the most.
fn moved(before: &[Branch], after: &[Branch], route: &RouteId) -> Option<(Effect, f64)> {
    let mut gains: BTreeMap<&Name, f64> = BTreeMap::new();
    for (branches, sign) in [(before, -1.0), (after, 1.0)] {
        for branch in served(branches) {
            *gains.entry(branch.service.as_ref()?).or_default() += sign * branch.share;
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
