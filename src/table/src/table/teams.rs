//! The scopes of the accounts that write routes, so that the proxy can keep teams apart.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::snapshot::Snapshot;
use crate::model::Name;
use crate::model::access::{Access, Role, Scope};

/// The editors that have a scope.
#[derive(Debug, Default)]
pub(super) struct Teams {
    /// The version of the accounts.
    version: u64,
    all: Vec<(Name, Scope)>,
    /// The indexes of the teams that have each prefix.
    by_prefix: HashMap<String, Vec<usize>>,
    prefix_lengths: BTreeSet<usize>,
}

impl Teams {
    /// Returns the teams of `access`, which are these if it has not changed.
    pub(super) fn following(self: Arc<Teams>, access: &Access) -> Arc<Teams> {
        if self.version == access.version() {
            return self;
        }
        let mut teams = Teams {
            version: access.version(),
            ..Teams::default()
        };
        for account in access.accounts_after(None) {
            let spec = account.spec().filter(|spec| spec.role == Role::Editor);
            let Some(scope) = spec.and_then(|spec| spec.scope.as_ref()) else {
                continue;
            };
            for prefix in &scope.prefixes {
                teams.prefix_lengths.insert(prefix.len());
                let indexes = teams.by_prefix.entry(prefix.clone()).or_default();
                indexes.push(teams.all.len());
            }
            teams.all.push((account.name.clone(), scope.clone()));
        }
        Arc::new(teams)
    }

    /// Returns true if a team may write a route for all or a part of `host`.
    pub(super) fn have_host(&self, host: &str) -> bool {
        self.all.iter().any(|(_, scope)| scope.overlaps_host(host))
    }
}

impl Snapshot {
    /// Returns the account of the team that owns `route`, if it does not also own `service`.
    #[doc(hidden)]
    pub fn guest(&self, route: &Name, service: &Name) -> Option<&Name> {
        let teams = &*self.teams;
        let lengths = teams.prefix_lengths.iter();
        let prefixes = lengths.filter_map(|length| route.as_str().get(..*length));
        let indexes = prefixes.filter_map(|prefix| teams.by_prefix.get(prefix));
        let mut owners = indexes.flatten().map(|index| &teams.all[*index]);
        let guest = owners.find(|(_, scope)| !scope.owns(service.as_str()));
        guest.map(|(name, _)| name)
    }

    /// Returns the version of the accounts from which this snapshot was built.
    #[doc(hidden)]
    pub fn access_version(&self) -> u64 {
        self.teams.version
    }
}
