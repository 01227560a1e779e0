//! A table, and the places at which its policies apply.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::witness::FileListener;
use itertools::iproduct;
use raftgate_model::spec::{AccessRule, Filter, Guard, Place, PolicySpec};
use raftgate_model::{Kind, Name, ResourceKey, State, hostname};
use raftgate_table::{AttachedPolicy, CompiledRule, Snapshot};

/// The claims in which all users of a provider have the same value.
const COMMON_CLAIMS: [&str; 4] = ["aud", "azp", "email_verified", "iss"];

/// A configuration that is examined.
#[derive(Debug)]
pub struct Site<'a> {
    pub(crate) state: &'a State,
    pub(crate) table: &'a Arc<Snapshot>,
    listeners: &'a [FileListener],
    pub(crate) is_of_write: bool,
    uses: OnceCell<Uses>,
    unnamed: OnceCell<BTreeSet<ResourceKey>>,
}

/// The result of one pass over all rules.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    /// The policies that apply to some request without any check of the caller's identity.
    pub(crate) unchecked: BTreeSet<Name>,
    /// A route with sessions for each service that has one.
    pub(crate) sticky: BTreeMap<Name, ResourceKey>,
}

impl<'a> Site<'a> {
    /// Describes `state`, whose table is served at these HTTP listeners. Without a node, there are none.
    pub fn new(
        state: &'a State,
        table: &'a Arc<Snapshot>,
        listeners: &'a [FileListener],
    ) -> Site<'a> {
        Site {
            state,
            table,
            listeners,
            is_of_write: false,
            uses: OnceCell::new(),
            unnamed: OnceCell::new(),
        }
    }

    /// Omits the hints about unused policies, because a policy is usually written before its routes.
    pub(crate) fn of_write(self) -> Site<'a> {
        Site {
            is_of_write: true,
            ..self
        }
    }

    /// Returns the policies that no resource names.
    pub(crate) fn unnamed(&self) -> &BTreeSet<ResourceKey> {
        self.unnamed.get_or_init(|| {
            let all = BTreeSet::from_iter(
                self.state
                    .resources_after(Kind::Policy, None)
                    .map(|policy| policy.key.clone()),
            );
            let named = self.table.users_of(&all, |_| false);
            all.iter()
                .filter(|policy| !named.contains_key(policy))
                .cloned()
                .collect()
        })
    }

    /// Returns the listeners of a rule that names none. The empty name stands for an unknown one.
    pub(crate) fn open_listeners(&self) -> BTreeSet<&str> {
        let open = self.listeners.iter().map(|listener| {
            (
                listener.open.name(),
                &listener.open.role,
                listener.redirects,
            )
        });
        let resources = self.table.listener_resources().iter();
        let resources = resources.map(|(name, listener)| {
            (
                name.as_str(),
                &listener.spec.role,
                listener.spec.redirect_to_https.is_some(),
            )
        });
        let serving = open
            .chain(resources)
            .filter(|(_, role, redirects)| role.stream.is_none() && !role.is_named && !redirects);
        let names = BTreeSet::from_iter(serving.map(|(name, ..)| name));
        if names.is_empty() { [""].into() } else { names }
    }

    pub(crate) fn uses(&self) -> &Uses {
        self.uses.get_or_init(|| {
            let table = self.table;
            let open = self.open_listeners();
            let mut uses = Uses::default();
            for policy in table.all_policies() {
                for listener in policy
                    .spec
                    .listeners
                    .iter()
                    .map(String::as_str)
                    .filter(|name| *name != "*")
                    .chain(open.clone())
                {
                    if policy.spec.holds_for_listener(listener) {
                        let chain = Vec::from_iter(
                            table.listener_policies(listener).map(|policy| &policy.name),
                        );
                        uses.unchecked.extend(
                            self.is_unchecked(&policy.name, &chain, None)
                                .then(|| policy.name.clone()),
                        );
                    }
                }
            }
            table
                .all_rules()
                .for_each(|rule| self.note_rule(rule, &open, &mut uses));
            uses
        })
    }

    /// Returns a rule's policies on each of its listeners. `open` has those of a rule that names none.
    pub(crate) fn chains_of<'s>(
        &'s self,
        rule: &'s CompiledRule,
        open: &'s BTreeSet<&str>,
    ) -> impl Iterator<Item = Vec<AttachedPolicy>> {
        let named = rule.listeners().iter().map(AsRef::as_ref);
        let listeners = named.chain(open.iter().copied().filter(|_| rule.listeners().is_empty()));
        listeners.flat_map(|listener| self.table.policy_chains(rule, listener))
    }

    fn note_rule(&self, rule: &CompiledRule, open: &BTreeSet<&str>, uses: &mut Uses) {
        let backends = || {
            rule.rule
                .backend_refs
                .iter()
                .map(|backend| backend.name.clone())
        };
        for filter in &rule.rule.filters {
            if matches!(filter, Filter::SessionPersistence(_)) {
                let route = ResourceKey::new(rule.kind(), rule.route.clone());
                uses.sticky
                    .extend(backends().map(|name| (name, route.clone())));
            }
        }
        if !self.table.may_have_own_guard(rule) {
            return;
        }
        for chain in self.chains_of(rule, open) {
            let names = Vec::from_iter(
                chain
                    .iter()
                    .filter(|policy| policy.spec().is_some())
                    .map(|policy| &policy.name),
            );
            for &name in &names {
                if !uses.unchecked.contains(name) && self.is_unchecked(name, &names, Some(rule)) {
                    uses.unchecked.insert(name.clone());
                }
            }
        }
    }

    /// Returns true if `policy` applies to a request of the rule, and no check in `chain` does. It tries
    /// the hosts and paths at which the rule or a place begins or ends.
    fn is_unchecked(&self, policy: &Name, chain: &[&Name], rule: Option<&CompiledRule>) -> bool {
        let table = self.table;
        let places = || chain.iter().filter_map(|name| table.place_of(name));
        let mut hosts = Vec::from_iter(rule.into_iter().flat_map(CompiledRule::hostnames));
        let inner = places()
            .flat_map(|place| &place.hostnames)
            .map(String::as_str)
            .chain(["invalid"]);
        hosts.extend(Vec::from_iter(inner.filter(|host| {
            hosts.is_empty()
                || hosts
                    .iter()
                    .any(|own| hostname::specificity(Some(own), host).is_some())
        })));
        let mut paths = rule.map_or(vec!["/"], |rule| {
            rule.rule
                .matches
                .iter()
                .map(|one| one.path.value.as_str())
                .collect()
        });
        let borders = places()
            .flat_map(|place| place.paths.iter().chain(&place.except_paths))
            .map(String::as_str);
        paths.extend(Vec::from_iter(
            borders.filter(|border| paths.iter().any(|own| border.starts_with(own))),
        ));
        iproduct!(&hosts, &paths).any(|(host, path)| {
            let covers = |place: &Place| place.has_host(host) && place.has_path(path);
            let applying = |name| {
                table
                    .policy_spec(name)
                    .filter(|own| own.enabled && table.place_of(name).is_none_or(covers))
            };
            let mut checks = iproduct!(
                chain.iter().copied().filter_map(applying),
                [Guard::Access, Guard::ExternalAuth, Guard::Script]
            );
            applying(policy).is_some()
                && !checks.any(|(spec, guard)| tells_users_apart(spec, guard))
        })
    }
}

/// Returns true if a section admits only some users. One rule of `access` that every user meets admits them all.
fn tells_users_apart(spec: &PolicySpec, guard: Guard) -> bool {
    let names_users = |rule: &AccessRule| {
        let mut claims = rule.claims.iter().map(|own| own.claim.0.trim_matches('/'));
        !(rule.groups.is_empty() && rule.consumers.is_empty())
            || claims.any(|claim| !COMMON_CLAIMS.contains(&claim))
    };
    let mut rules = spec.access.iter().flatten();
    spec.protects(guard) && (guard != Guard::Access || rules.all(names_users))
}
