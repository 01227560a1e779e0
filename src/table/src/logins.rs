//! The key of the login cookies in a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use raftgate_identity::secrets::{CookieKey, Keyring};
use raftgate_model::Stored as _;
use raftgate_model::login::{KEY_ID, LoginKey};
use raftgate_model::spec::Login;
use raftgate_model::{Name, Status};

use super::acme::open_copies;
use super::snapshot::Snapshot;

/// The decrypted key, and the status document that contains it.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenLoginKey(Option<(Bytes, Arc<CookieKey>)>);

impl OpenLoginKey {
    pub(super) fn follow(&mut self, status: &Status, keyring: &Keyring) {
        let key = LoginKey::key(KEY_ID);
        let document = status.get(&key);
        if document == self.0.as_ref().map(|(document, _)| document) {
            return;
        }
        self.0 = document.and_then(|document| {
            let secret =
                open_copies(keyring, &key, &LoginKey::read(status, KEY_ID)?.copies).ok()?;
            Some((document.clone(), Arc::new(CookieKey::new(&secret))))
        });
    }
}

impl Snapshot {
    /// Returns the key of the login cookies, if it exists and this node can decrypt it.
    pub fn login_key(&self) -> Option<&CookieKey> {
        self.login_key.0.as_ref().map(|(_, key)| &**key)
    }

    /// Returns true if any policy has a login.
    pub fn has_logins(&self) -> bool {
        !self.policies.logins.is_empty()
    }

    /// Returns the login of a policy.
    pub fn login(&self, policy: &Name) -> Option<&Login> {
        self.policy_spec(policy)?.login.as_deref()
    }

    /// Returns the policies that have a login.
    pub fn logins(&self) -> impl Iterator<Item = (&Name, &Login)> {
        let names = self.policies.logins.iter();
        names.filter_map(|name| Some((name, self.login(name)?)))
    }
}
