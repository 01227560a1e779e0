//! Finds the credentials that several consumers have. Removing one from a consumer would not end it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use itertools::Itertools as _;
use raftgate_model::intent::Intent;
use raftgate_model::spec::SigningKey;
use raftgate_model::{Kind, Name, ResourceKey, State};
use raftgate_table::{Credential, Snapshot, credentials};

use super::generated;
use crate::change::Change;
use crate::findings::Findings;
use crate::site::Site;
use crate::{Finding, codes};

/// A written consumer.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) name: Name,
    pub(crate) credentials: Vec<Credential>,
    /// Whether it states that it is meant to share credentials.
    pub(crate) may_share: bool,
    /// The prefix of its Kubernetes namespace, outside which its credentials do not count.
    pub(crate) namespace: Option<Arc<str>>,
}

fn finding(consumer: &Name, other: &Name, credential: &Credential) -> Finding {
    let noun = match credential {
        Credential::ApiKey(_) => "API key",
        Credential::Username(_) => "username",
        Credential::Certificate(_) => "certificate",
        Credential::Token(subject) if SigningKey::is_subject(subject) => "signing key's issuer",
        Credential::Token(_) => "token subject",
    };
    codes::shared_credential((Kind::Consumer, consumer), (Kind::Consumer, other), noun)
}

fn may_share(state: &State, consumer: &Name) -> bool {
    let stored = state.get(&ResourceKey::new(Kind::Consumer, consumer.clone()));
    stored.is_some_and(|stored| Intent::SharedCredential.is_stated_in(&stored.spec))
}

/// Returns the findings about a credential whose `owners` are sorted by age, each with its consumer.
fn among<'a>(
    state: &State,
    credential: &Credential,
    owners: impl Iterator<Item = &'a Name>,
) -> Vec<(&'a Name, Finding)> {
    let mut unstated = owners.filter(|owner| !may_share(state, owner));
    let first = unstated.next();
    let found = unstated.filter_map(|later| Some((later, finding(later, first?, credential))));
    found.collect()
}

/// Returns the shared credentials of a configuration.
pub(super) fn all(site: &Site<'_>) -> Vec<Finding> {
    let consumers = site.table.consumers();
    let of_cluster = consumers.shared().flat_map(|credential| {
        let owners = consumers.owners(credential).iter();
        among(site.state, credential, owners.map(|owner| &owner.name))
    });
    let all = of_cluster.chain(in_namespaces(site.state, site.table));
    all.map(|(_, finding)| finding).collect()
}

/// Returns the credentials that the Consumers of one Kubernetes namespace share, each with the younger consumer.
pub fn in_namespaces<'a>(state: &State, table: &'a Snapshot) -> Vec<(&'a Name, Finding)> {
    let consumers = table.consumers();
    let names = consumers.shadowed().flat_map(<[_; 2]>::from).unique();
    let sharing = names
        .filter_map(|name| consumers.get(name))
        .sorted_by_key(|consumer| (consumer.created_revision, &consumer.name));
    let mut owners: BTreeMap<_, Vec<&Name>> = BTreeMap::new();
    for consumer in sharing {
        let source = generated::source(state, Kind::Consumer, consumer.name.as_str());
        let namespace = source.and_then(|source| source.confinement());
        for credential in credentials(&consumer.spec).unique() {
            let key = (namespace.clone(), credential);
            owners.entry(key).or_default().push(&consumer.name);
        }
    }
    owners
        .into_iter()
        .flat_map(|((_, credential), names)| among(state, &credential, names.into_iter()))
        .collect()
}

/// Reports the credentials that a write gives to a second consumer. It needs no table of the result, and so also
/// covers a write of any size.
pub(super) fn new(change: &Change, found: &mut Findings) -> Option<()> {
    let written = Some(&change.written.consumers).filter(|all| !all.is_empty())?;
    let table = if change.place.is_frozen {
        change.live.clone()
    } else {
        change.live.of_revision(&change.state)
    };
    let removed = change.effect.removed.iter().flatten();
    let replaced: HashSet<&Name> = removed
        .filter(|key| key.kind == Kind::Consumer)
        .map(|key| &key.name)
        .chain(written.iter().map(|owner| &owner.name))
        .collect();
    let stays = |name: &&Name| change.effect.removed.is_some() && !replaced.contains(name);
    let mut first_owners: HashMap<_, &Name> = HashMap::new();
    for Owner {
        name,
        credentials,
        namespace,
        ..
    } in written.iter().filter(|owner| !owner.may_share)
    {
        for credential in credentials {
            let former = table.consumers().owners(credential);
            let had_it = |name: &Name| former.iter().any(|owner| owner.name == *name);
            let other = former
                .iter()
                .map(|owner| &owner.name)
                .filter(|other| namespace.is_none() && stays(other))
                .filter(|other| !may_share(&change.state, other))
                .chain([*first_owners.entry((namespace, credential)).or_insert(name)])
                .find(|other| *other != name && !(had_it(name) && had_it(other)));
            found.add(other.map(|other| finding(name, other, credential)));
        }
    }
    Some(())
}
