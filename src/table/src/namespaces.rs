//! The Kubernetes namespaces that have policies. Each counts as a team, and its identities and
//! issuers are confined.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use parking_lot::Mutex;
use raftgate_model::Name;
use raftgate_model::spec::{AllowedHosts, KeySource};

use super::snapshot::Snapshot;

/// Each namespace by its prefix, with its name as a team and the number of its policies.
#[derive(Debug, Clone, Default)]
pub(super) struct Namespaces(OrdMap<Arc<str>, (Name, usize)>);

impl Namespaces {
    pub(super) fn add_policy(&mut self, prefix: &Arc<str>, policy: &Name) {
        let team = Name::new(prefix.trim_end_matches('_')).unwrap_or_else(|_| policy.clone());
        self.0.entry(Arc::clone(prefix)).or_insert((team, 0)).1 += 1;
    }

    pub(super) fn remove_policy(&mut self, prefix: &Arc<str>) {
        if let Some((team, count @ 2..)) = self.0.remove(prefix) {
            self.0.insert(Arc::clone(prefix), (team, count - 1));
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the prefix and the team of the namespace that a resource belongs to.
    #[inline]
    pub(super) fn of(&self, name: &Name) -> Option<(&str, &Name)> {
        if self.is_empty() {
            return None;
        }
        let mut earlier = self
            .0
            .range::<_, str>((Bound::Unbounded, Bound::Included(name.as_str())));
        let (prefix, (team, _)) = earlier.next_back()?;
        name.as_str()
            .starts_with(&**prefix)
            .then_some((&**prefix, team))
    }
}

impl Snapshot {
    /// Returns the prefix of the namespace to which a policy's callers are confined.
    #[inline]
    pub fn namespace_of(&self, policy: &Name) -> Option<&Arc<str>> {
        if self.policies.namespaces.0.is_empty() {
            return None;
        }
        self.policy_spec(policy)?.namespace.as_ref()
    }

    /// Returns the issuers whose hosts are limited, each with its policy and those hosts.
    pub fn limited_issuers(&self) -> impl Iterator<Item = (&KeySource, &Name, &AllowedHosts)> {
        let listed = self.policies.listed.values();
        let limited = listed.filter_map(|policy| {
            Some((
                &policy.name,
                &policy.spec,
                policy.spec.allowed_hosts.as_ref()?,
            ))
        });
        limited.flat_map(move |(name, spec, hosts)| {
            let methods = spec.authentication.as_ref();
            let login = spec.login.iter().map(|it| &it.tokens);
            let issuers = methods.into_iter().flat_map(|it| &it.jwt).chain(login);
            issuers.map(move |issuer| (&issuer.keys, name, hosts))
        })
    }
}

/// The reason why a node cannot use an issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IssuerProblem {
    /// The first fetch has not ended.
    Pending,
    /// The issuer has named this host, which its policy does not allow.
    RefusedHost(String),
    /// The node has no keys, and the last fetch has failed for this reason.
    NoKeys(String),
}

/// The result of this node's last fetch from each issuer.
#[derive(Debug, Default)]
pub struct IssuerResults(Mutex<BTreeMap<KeySource, Option<IssuerProblem>>>);

impl IssuerResults {
    /// Records the result of a fetch of an issuer's keys.
    pub fn note(&self, source: &KeySource, problem: Option<IssuerProblem>) {
        self.0.lock().insert(source.clone(), problem);
    }

    /// Forgets the issuers that are no longer fetched.
    pub fn retain(&self, is_wanted: impl Fn(&KeySource) -> bool) {
        self.0.lock().retain(|source, _| is_wanted(source));
    }

    /// Returns a problem for each policy of `table` that has limited hosts, and cannot use an issuer.
    pub fn by_policy(&self, table: &Snapshot) -> BTreeMap<Name, IssuerProblem> {
        let all = self.0.lock();
        let fetched = table.limited_issuers().filter(|it| it.0.url().is_some());
        let problems = fetched.filter_map(|(source, policy, _)| {
            let problem = all
                .get(source)
                .map_or(Some(IssuerProblem::Pending), Clone::clone);
            Some((policy.clone(), problem?))
        });
        problems.collect()
    }
}
