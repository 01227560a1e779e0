//! The credentials on which an exchange in flight relies, so that their revocation can end it.

use std::sync::Arc;

use raftgate_model::login::Logout;
use raftgate_model::revoked_keys;
use raftgate_model::spec::SigningKey;
use raftgate_model::{Digest, Name};

use super::authentication::names_of;
use super::{Caller, ClientCertificate, Session, Sessions};
use crate::{Consumer, Snapshot};

/// A credential that a policy has accepted.
#[derive(Debug)]
pub struct Grant(GrantBasis);

#[derive(Debug)]
enum GrantBasis {
    /// The consumer as it was then, and [`Caller::credential`].
    Consumer(Arc<Consumer>, Box<str>),
    /// The same for a signing key, with that key.
    SigningKey(Arc<Consumer>, Box<str>, Box<SigningKey>),
    Session(Box<OfSession>),
}

#[derive(Debug)]
struct OfSession {
    id: Digest,
    policy: Name,
    version: u64,
    names: Box<[String]>,
}

impl Grant {
    /// Returns the grant of a caller that `table` has identified as a consumer.
    pub fn of_caller(table: &Snapshot, caller: &Caller) -> Option<Grant> {
        let consumer = caller.consumer.clone()?;
        let credential = caller.credential.clone();
        let issuer = credential
            .strip_prefix(SigningKey::NOUN)
            .and_then(|rest| rest.strip_prefix(' '));
        Some(Grant(
            match issuer.and_then(|issuer| table.consumers().signing_key(&consumer.name, issuer)) {
                Some(key) => GrantBasis::SigningKey(consumer, credential, Box::new(key.clone())),
                None => GrantBasis::Consumer(consumer, credential),
            },
        ))
    }

    /// Returns the grant of a session.
    pub fn of_session(sessions: Sessions<'_>, session: &Session) -> Grant {
        Grant(GrantBasis::Session(Box::new(OfSession {
            id: sessions.id_of(session),
            policy: sessions.policy.clone(),
            version: session.version,
            names: sessions.names_of(session).into(),
        })))
    }

    /// Returns the session's ID, if the credential is a session.
    pub fn session(&self) -> Option<&Digest> {
        match &self.0 {
            GrantBasis::Session(session) => Some(&session.id),
            GrantBasis::Consumer(..) | GrantBasis::SigningKey(..) => None,
        }
    }

    /// Returns true if `table` no longer has the credential. `certificate` is that of the connection.
    pub fn is_revoked(&self, table: &Snapshot, certificate: Option<&ClientCertificate>) -> bool {
        match &self.0 {
            GrantBasis::Session(session) => Logout::has_ended(
                table.status(),
                &session.policy,
                session.names.iter().map(String::as_str),
                session.version,
            ),
            GrantBasis::SigningKey(former, credential, key) => {
                let consumers = table.consumers();
                !consumers
                    .get(&former.name)
                    .is_some_and(|consumer| consumer.spec.enabled)
                    || !consumers.signing_keys(&former.name).contains(key)
                    || consumers.has_expired(&former.name, credential)
            }
            GrantBasis::Consumer(former, credential) => {
                !keeps(table, former, credential, certificate)
            }
        }
    }
}

fn keeps(
    table: &Snapshot,
    former: &Consumer,
    credential: &str,
    certificate: Option<&ClientCertificate>,
) -> bool {
    let consumers = table.consumers();
    let Some(spec) = consumers
        .get(&former.name)
        .map(|consumer| &consumer.spec)
        .filter(|spec| spec.enabled)
    else {
        return false;
    };
    match credential.split_once(' ').unwrap_or_default() {
        // A key may have been renamed, and its name may have been given to another.
        ("key", name) => {
            let used = former.spec.api_keys.iter().find(|key| *key.name == *name);
            let same = used.and_then(|used| spec.api_keys.iter().find(|key| key.key == used.key));
            same.is_some_and(|key| {
                let hash = key.key.hash();
                !hash.is_some_and(|hash| revoked_keys::is_revoked(table.status(), hash))
                    && !consumers.has_expired(&former.name, &format!("key {}", key.name))
            })
        }
        ("user", name) => {
            let used = former
                .spec
                .passwords
                .iter()
                .find(|entry| *entry.username == *name);
            used.is_some_and(|used| spec.passwords.contains(used))
                && !consumers.has_expired(&former.name, credential)
        }
        ("certificate", _) => certificate
            .into_iter()
            .flat_map(names_of)
            .any(|name| spec.certificates.contains(&name)),
        (_, of_subject) => spec
            .subjects
            .iter()
            .any(|known| of_subject.strip_prefix("of ") == Some(&known.subject)),
    }
}
