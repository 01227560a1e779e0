//! Consumers, indexed by their credentials.

use std::sync::{Arc, LazyLock};

use imbl::{OrdMap, OrdSet};
use raftgate_model::spec::{CertificateName, ConsumerSpec, Expiries, SigningKey, TokenSubject};
use raftgate_model::{Name, Revision, Timestamp};

/// A known client, as of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumer {
    /// The consumer's name.
    pub name: Name,
    /// The revision that created the consumer.
    pub created_revision: Revision,
    /// The consumer's credentials and settings.
    pub spec: ConsumerSpec,
}

/// A credential that a client presents.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Credential {
    /// The SHA-256 of an API key, in hexadecimal.
    ApiKey(Box<str>),
    /// A username. The password must still be checked.
    Username(Box<str>),
    /// A name in a certificate.
    Certificate(CertificateName),
    /// The subject of a token.
    Token(TokenSubject),
}

/// All consumers of a snapshot. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct Consumers {
    by_name: OrdMap<Name, Arc<Consumer>>,
    /// The owners of each credential, oldest first. There is almost always only one.
    by_credential: OrdMap<Credential, Arc<[Arc<Consumer>]>>,
    /// The credentials that have several owners.
    shared: OrdSet<Credential>,
    /// The consumers of each Kubernetes namespace, by the namespace's prefix.
    namespaces: OrdMap<Arc<str>, Arc<Consumers>>,
    /// The namespace of each of those consumers.
    confined: OrdMap<Name, Arc<str>>,
    expiries: OrdMap<Name, Arc<Expiries>>,
}

/// The policies that can find a consumer by its credentials.
#[derive(Debug)]
pub(super) enum FoundBy {
    /// The policies that are not from a namespace.
    Cluster,
    /// The policies that name it. A tenant chooses the users of an Ingress, who must not pass others.
    Name,
    /// The policies of the namespace with this prefix.
    Namespace(Arc<str>),
}

impl Consumers {
    /// Returns the oldest consumer that has `credential`.
    pub fn find(&self, credential: &Credential) -> Option<&Arc<Consumer>> {
        self.by_credential.get(credential)?.first()
    }

    /// Returns all consumers that have `credential`, oldest first.
    pub fn owners(&self, credential: &Credential) -> &[Arc<Consumer>] {
        self.by_credential.get(credential).map_or(&[], |all| all)
    }

    /// Returns the credentials that have several owners.
    pub fn shared(&self) -> impl Iterator<Item = &Credential> {
        self.shared.iter()
    }

    /// Returns the consumer with the given name.
    pub fn get(&self, name: &Name) -> Option<&Arc<Consumer>> {
        self.by_name.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Works like [`Consumers::get`], except for the consumers of namespaces.
    pub(crate) fn get_unconfined(&self, name: &Name) -> Option<&Arc<Consumer>> {
        self.get(name).filter(|_| !self.confined.contains_key(name))
    }

    /// Returns the enabled consumers, except for those of namespaces.
    pub fn enabled(&self) -> impl Iterator<Item = &Arc<Consumer>> {
        self.by_name
            .values()
            .filter(|consumer| consumer.spec.enabled && !self.confined.contains_key(&consumer.name))
    }

    /// Returns the consumers of the namespace with this prefix.
    pub fn of_namespace(&self, prefix: &str) -> &Consumers {
        static NONE: LazyLock<Consumers> = LazyLock::new(Consumers::default);
        self.namespaces.get(prefix).map_or(&*NONE, |it| it)
    }

    /// Returns each consumer of a namespace that loses a credential, with the consumer that gets it.
    pub fn shadowed(&self) -> impl Iterator<Item = (&Name, &Name)> {
        let namespaces = self.namespaces.values();
        let shared =
            namespaces.flat_map(|own| own.shared.iter().filter_map(|it| own.by_credential.get(it)));
        let owners = shared.filter_map(|it| it.split_first());
        owners.flat_map(|(first, rest)| rest.iter().map(|it| (&it.name, &first.name)))
    }

    pub(super) fn insert(&mut self, consumer: Arc<Consumer>, found_by: FoundBy) {
        if let FoundBy::Namespace(prefix) = &found_by {
            let own = Arc::make_mut(self.namespaces.entry(Arc::clone(prefix)).or_default());
            own.insert(Arc::clone(&consumer), FoundBy::Cluster);
            self.confined
                .insert(consumer.name.clone(), Arc::clone(prefix));
        }
        let is_indexed = matches!(found_by, FoundBy::Cluster);
        for credential in credentials(&consumer.spec).filter(|_| is_indexed) {
            let present = self.by_credential.get(&credential);
            let mut owners: Vec<_> = present
                .into_iter()
                .flat_map(|owners| owners.iter())
                .cloned()
                .collect();
            owners.push(Arc::clone(&consumer));
            owners.sort_by(|one, other| {
                (one.created_revision, &one.name).cmp(&(other.created_revision, &other.name))
            });
            owners.dedup_by(|one, other| one.name == other.name);
            self.shared
                .extend((owners.len() > 1).then(|| credential.clone()));
            self.by_credential.insert(credential, owners.into());
        }
        self.by_name.insert(consumer.name.clone(), consumer);
    }

    pub(super) fn set_expiries(&mut self, consumer: &Name, expiries: Expiries) {
        if !expiries.is_empty() {
            self.expiries.insert(consumer.clone(), Arc::new(expiries));
        }
    }

    /// Returns a consumer's signing keys.
    pub fn signing_keys(&self, consumer: &Name) -> &[SigningKey] {
        self.by_name
            .get(consumer)
            .map_or(&[], |own| &own.spec.signing_keys)
    }

    /// Returns a consumer's signing key with this issuer.
    pub(crate) fn signing_key(&self, consumer: &Name, issuer: &str) -> Option<&SigningKey> {
        self.signing_keys(consumer)
            .iter()
            .find(|key| *key.issuer == *issuer)
    }

    /// Returns each credential that expires, with its consumer and its end.
    pub fn expiries(&self) -> impl Iterator<Item = (&Name, &str, Timestamp)> {
        self.expiries.iter().flat_map(|(name, own)| {
            own.iter()
                .map(move |(credential, end)| (name, credential.as_str(), *end))
        })
    }

    /// Returns true if the credential with this description is past its `expiresAt`.
    pub(crate) fn has_expired(&self, consumer: &Name, credential: &str) -> bool {
        self.expiries.get(consumer).is_some_and(|all| {
            all.iter()
                .any(|(own, end)| own == credential && *end <= raftgate_base::clock::now())
        })
    }

    pub(super) fn remove(&mut self, name: &Name) {
        self.expiries.remove(name);

        let Some(consumer) = self.by_name.remove(name) else {
            return;
        };
        if let Some(prefix) = self.confined.remove(name)
            && let Some(mut own) = self.namespaces.remove(&prefix)
        {
            Arc::make_mut(&mut own).remove(name);
            self.namespaces
                .extend((own.len() > 0).then_some((prefix, own)));
        }
        for credential in credentials(&consumer.spec) {
            let Some(owners) = self.by_credential.get(&credential) else {
                continue;
            };
            let rest: Vec<_> = owners
                .iter()
                .filter(|owner| owner.name != *name)
                .cloned()
                .collect();
            if rest.len() < 2 {
                self.shared.remove(&credential);
            }
            if rest.is_empty() {
                self.by_credential.remove(&credential);
            } else {
                self.by_credential.insert(credential, rest.into());
            }
        }
    }
}

/// Returns a consumer's credentials. API keys are included only in their stored, hashed form, so
/// the table never contains a plaintext secret.
pub fn credentials(spec: &ConsumerSpec) -> impl Iterator<Item = Credential> {
    let keys = spec
        .api_keys
        .iter()
        .filter_map(|key| Some(Credential::ApiKey(key.key.hash()?.into())));
    let passwords = spec
        .passwords
        .iter()
        .map(|password| Credential::Username(password.username.clone()));
    let certificates = spec
        .certificates
        .iter()
        .cloned()
        .map(Credential::Certificate);
    keys.chain(passwords)
        .chain(certificates)
        .chain(spec.subjects.iter().cloned().map(Credential::Token))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Snapshot;
    use crate::tests::documents::{apply, put};
    use raftgate_model::{Kind, Operation, ResourceKey, State};

    #[test]
    fn a_shared_credential_belongs_to_the_older_consumer() {
        let consumer = |keys: &[&str]| {
            let keys = keys
                .iter()
                .map(|key| json!({"name": key, "key": {"hash": key, "secretDigest": "d"}}));
            json!({"apiKeys": keys.collect::<Vec<_>>(), "certificates": [{"dns": "a.example"}]})
        };
        let mut state = State::default();
        let empty = Snapshot::build(&state);
        apply(
            &mut state,
            vec![put(Kind::Consumer, "b", &consumer(&["k1", "k2"]))],
        );
        apply(
            &mut state,
            vec![put(Kind::Consumer, "a", &consumer(&["k2", "k3"]))],
        );
        let both = empty.updated(&State::default(), &state);
        let owner = |table: &Snapshot, key: &str| {
            table
                .consumers()
                .find(&Credential::ApiKey(key.into()))
                .map(|consumer| consumer.name.to_string())
        };
        let owners = |table: &Snapshot| ["k1", "k2", "k3"].map(|key| owner(table, key));
        let of = |names: [&str; 3]| {
            names.map(|name| Some(name.to_owned()).filter(|name| !name.is_empty()))
        };
        assert_eq!(owners(&both), of(["b", "b", "a"]));
        assert_eq!(both.check(&state, None, 100), Ok(None));
        let before = state.clone();
        let key = ResourceKey::new(Kind::Consumer, Name::new("b").unwrap());
        apply(&mut state, vec![Operation::Delete { key }]);
        let one = both.updated(&before, &state);
        assert_eq!(owners(&one), of(["", "a", "a"]));
        let host = Credential::Certificate(CertificateName::Dns("a.example".into()));
        assert_eq!(
            one.consumers()
                .find(&host)
                .map(|consumer| consumer.name.as_str()),
            Some("a")
        );
        assert_eq!(one.check(&state, None, 100), Ok(None));
    }
}
