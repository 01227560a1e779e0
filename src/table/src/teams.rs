//! The scopes of the accounts, so that the proxy can keep teams apart.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use raftgate_model::access::{Access, AccountSpec, Role, Scope};
use raftgate_model::spec::Files;
use raftgate_model::{Kind, Name};

use super::snapshot::Snapshot;

/// The accounts that have a scope.
#[derive(Debug, Default)]
pub(super) struct Teams {
    /// The version of the accounts.
    version: u64,
    all: Vec<Team>,
    /// The indexes of the teams that have each prefix.
    by_prefix: HashMap<String, Vec<usize>>,
    prefix_lengths: BTreeSet<usize>,
}

#[derive(Debug)]
struct Team {
    name: Name,
    scope: Scope,
    is_editor: bool,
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
            let Some(AccountSpec {
                role,
                scope: Some(scope),
                ..
            }) = account.spec()
            else {
                continue;
            };
            for prefix in &scope.prefixes {
                teams.prefix_lengths.insert(prefix.len());
                let indexes = teams.by_prefix.entry(prefix.clone()).or_default();
                indexes.push(teams.all.len());
            }
            teams.all.push(Team {
                name: account.name.clone(),
                scope: scope.clone(),
                is_editor: *role == Role::Editor,
            });
        }
        Arc::new(teams)
    }

    /// Returns true if a team may write a route for all or a part of `host`.
    pub(super) fn have_host(&self, host: &str) -> bool {
        self.all.iter().any(|team| {
            team.is_editor && (team.scope.overlaps_host(host) || team.scope.takes_free_hosts())
        })
    }

    /// Returns the teams that have a prefix of `name`.
    fn owners<'a>(&'a self, name: &Name) -> impl Iterator<Item = &'a Team> + Clone {
        let lengths = self.prefix_lengths.iter();
        let prefixes = lengths.filter_map(|length| name.as_str().get(..*length));
        let indexes = prefixes.filter_map(|prefix| self.by_prefix.get(prefix));
        indexes.flatten().map(|index| &self.all[*index])
    }
}

impl Snapshot {
    /// Returns true if `host` is in use outside `scope`: by a route, a certificate, an issuer or another team.
    pub fn is_host_taken(&self, host: &str, scope: &Scope) -> bool {
        let is_foreign = |name: &Name| !scope.owns(name.as_str());
        let wildcards = host
            .match_indices('.')
            .map(|(start, _)| format!("*{}", &host[start..]));
        let is_used = |pattern: String| {
            self.has_route_for(&pattern, is_foreign)
                || self
                    .stream_claimants(Kind::TlsRoute, &pattern)
                    .any(|other| is_foreign(&other.route))
                || self.resources_listing(&pattern).next().is_some()
        };
        let targets = self
            .acme_issuers()
            .flat_map(|issuer| &issuer.spec.points_to);
        wildcards.chain([host.to_owned()]).any(is_used)
            || targets
                .flat_map(|target| &target.names)
                .any(|name| name == host)
            || self
                .teams
                .all
                .iter()
                .any(|team| team.is_editor && team.scope.overlaps_host(host))
    }

    /// Returns the account or the namespace that owns the resources with this name.
    pub fn team_of(&self, name: &Name) -> Option<&Name> {
        let owner = self.teams.owners(name).min_by_key(|team| !team.is_editor);
        let namespace = || Some(self.policies.namespaces.of(name)?.1);
        owner.map(|team| &team.name).or_else(namespace)
    }

    /// Returns the account of the team that owns `route`, if it does not also own `service`.
    #[inline]
    pub fn foreign_team(&self, route: &Name, service: &Name) -> Option<&Name> {
        if self.teams.all.is_empty() && self.policies.namespaces.is_empty() {
            return None;
        }
        self.find_foreign_team(route, service)
    }

    fn find_foreign_team(&self, route: &Name, service: &Name) -> Option<&Name> {
        let mut owners = self.teams.owners(route);
        // Other roles count only without an editor, as after an admin has demoted the team.
        let has_editor = owners.clone().any(|team| team.is_editor);
        let foreign =
            owners.find(|team| team.is_editor == has_editor && !team.scope.owns(service.as_str()));
        foreign.map(|team| &team.name).or_else(|| {
            let (prefix, team) = self.policies.namespaces.of(route)?;
            (!service.as_str().starts_with(prefix)).then_some(team)
        })
    }

    /// Returns the start of a service's `files.path` that its links must not leave. That is the grant
    /// of the team that owns the service, or the path's first directory if the grant is gone.
    pub fn confinement<'f>(&self, service: &Name, files: &'f Files) -> &'f str {
        let owners = self.teams.owners(service);
        let granted = |team: &Team| {
            team.scope
                .granted_directory(files.root.as_str(), &files.path)
        };
        let first = || {
            owners
                .clone()
                .next()
                .map_or(0, |_| files.path.find('/').unwrap_or(files.path.len()))
        };
        let length = owners
            .clone()
            .filter_map(granted)
            .max()
            .unwrap_or_else(first);
        files.path.get(..length).unwrap_or(&files.path)
    }

    /// Returns the account of a team that can write `route`, but may not use `listener`.
    pub fn team_without(&self, listener: &str, route: &Name) -> Option<&Name> {
        let mut owners = self
            .teams
            .all
            .iter()
            .filter(|it| it.is_editor && it.scope.owns(route.as_str()));
        owners
            .find(|it| it.scope.check_listener(listener).is_err())
            .map(|it| &it.name)
    }

    /// Returns the version of the accounts from which this snapshot was built.
    pub fn access_version(&self) -> u64 {
        self.teams.version
    }
}
