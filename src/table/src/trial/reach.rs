//! Decides whether a trial affects a request. Busy routes that it does not affect would otherwise
//! hide a small route that it breaks.

use std::collections::{BTreeMap, BTreeSet};

use memchr::memmem;
use raftgate_model::schema::walk::references_in;
use raftgate_model::{Kind, Name, ResourceKey, State};

use super::TrialTable;
use crate::attachments::references;
use crate::{CompiledRule, Snapshot};

/// The services and policies that a trial changes, or that use one that it changes.
#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) services: BTreeSet<Name>,
    policies: BTreeSet<Name>,
    /// Whether a changed route has sessions.
    has_sessions: bool,
}

impl Reach {
    pub(super) fn of(changed: &[ResourceKey], candidate: &State) -> Reach {
        let mut users: BTreeMap<ResourceKey, Vec<&ResourceKey>> = BTreeMap::new();
        if changed.iter().any(|key| !key.kind.is_route()) {
            let kinds = [Kind::Service, Kind::Policy].into_iter();
            for user in kinds.flat_map(|kind| candidate.resources_after(kind, None)) {
                for reference in references_in(user.key.kind, &user.spec) {
                    users.entry(reference.target).or_default().push(&user.key);
                }
            }
        }
        let mut written = changed.iter().filter_map(|key| candidate.get(key));
        let mut reach = Reach {
            has_sessions: written.any(|it| memmem::find(&it.spec, b"sessionPersistence").is_some()),
            ..Reach::default()
        };
        let mut pending = Vec::from_iter(changed);
        while let Some(key) = pending.pop() {
            match key.kind {
                Kind::Service => reach.services.insert(key.name.clone()),
                Kind::Policy => reach.policies.insert(key.name.clone()),
                _ => continue,
            };
            pending.extend(users.remove(key).unwrap_or_default());
        }
        reach
    }
}

impl TrialTable {
    /// Returns true if the trial may add sessions to a request.
    pub fn has_sessions(&self) -> bool {
        self.reach.has_sessions
    }

    /// Returns true if a request's rule, services or policies differ. `rules` has its rule in
    /// `current`, and that in the trial's table.
    pub fn affects(
        &self,
        current: &Snapshot,
        rules: [Option<&CompiledRule>; 2],
        listener: &str,
    ) -> bool {
        let Reach {
            services, policies, ..
        } = &*self.reach;
        let rule = match rules {
            [None, None] => return false,
            [Some(old), Some(new)] if is_same(old, new) => old,
            _ => return true,
        };
        let mut backends = rule.rule.backend_refs.iter();
        let has_policy = || {
            let of_listener = [current, &*self.table].into_iter();
            let of_listener = of_listener.flat_map(|table| table.listener_policies(listener));
            let of_rule = references(rule).map(|(_, reference)| &reference.name);
            let mut names = of_rule.chain(of_listener.map(|policy| &policy.name));
            names.any(|name| policies.contains(name))
        };
        backends.any(|backend| services.contains(&backend.name))
            || (!policies.is_empty() && has_policy())
    }
}

/// Returns true if two rules treat a request that matches both in the same way.
fn is_same(old: &CompiledRule, new: &CompiledRule) -> bool {
    std::ptr::eq(old, new)
        || (old.route == new.route && old.rule == new.rule && old.unservable() == new.unservable())
}
