//! The accounts that may use the admin API, and their tokens.
//!
//! Accounts are replicated next to the resources but outside the revisions, so that no upload or
//! rollback can change them. The state contains only the hashes of tokens. A write carries the
//! [`Credential`] that its node authenticated, and [`Access::check`] tests it again when the write
//! is applied. A revocation therefore takes effect at its position in the log, even if the
//! receiving node lags.

mod change;
mod patterns;
mod scope;
mod spec;
#[cfg(test)]
mod tests;
mod token;

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::change::{AccessChange, AccessEvent, AccessEventKind};
pub use self::patterns::matches_pattern;
pub(crate) use self::scope::SCRIPTS;
pub use self::scope::{Scope, ScopeError, ScopeLimits, change_past_guards};
pub use self::spec::deserialize;
pub use self::spec::{AccountSpec, Role, account_name};
pub use self::token::{
    LIFETIME_DEFAULT, NewToken, Token, is_token_id, parse_lifetime, parse_sha256, sha256, token_id,
};
use super::digest::{Digest, PartsHasher, SetHash};
use super::ids::Timestamp;
use super::limits::{ACCOUNTS_MAX, TOKENS_PER_ACCOUNT_MAX};
use super::resource::Name;

/// The actor of the writes to an admin API that requires no credentials.
pub const ANONYMOUS: &str = "anonymous";

/// The proof with which the author of a command was admitted. Append new variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    /// None, because the node's admin API was open.
    Anonymous,
    /// The node itself, or a token or certificate that its configuration accepts.
    Node,
    /// An account.
    Account {
        /// The account's name.
        name: Name,
        /// The version of the account whose rights the node checked.
        version: u64,
        /// The hash of the account's token, unless the client used another proof.
        token: Option<Digest>,
    },
}

/// The reason why a credential or a change of accounts is refused. Append new variants, because a
/// variant's position is its number on disk and between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum AccessRefusal {
    #[error("the admin API requires credentials now: pass --token or set RAFTGATE_TOKEN")]
    Closed,
    #[error("the token was revoked, or its account was deleted")]
    Revoked,
    #[error("the account's rights changed during the call; retry it")]
    AccountChanged,
    #[error("the cluster has no accounts yet: run `raftgate access init` first")]
    NotInitialized,
    #[error("the cluster already has accounts: use `raftgate token create` for another token")]
    AlreadyInitialized,
    #[error("the account does not exist")]
    NoSuchAccount,
    #[error("the account has no token with this ID")]
    NoSuchToken,
    #[error("another token has this ID")]
    TokenIdInUse,
    #[error("a cluster can have at most {ACCOUNTS_MAX} accounts; delete one first")]
    TooManyAccounts,
    #[error("an account can have at most {TOKENS_PER_ACCOUNT_MAX} tokens; revoke one first")]
    TooManyTokens,
    #[error("this is the only account with the role admin; create another one first")]
    LastAdmin,
    #[error("the account is not at the expected version")]
    WrongVersion,
}

impl AccessRefusal {
    /// All variants, each at the index of its number.
    pub const ALL: [AccessRefusal; 12] = [
        AccessRefusal::Closed,
        AccessRefusal::Revoked,
        AccessRefusal::AccountChanged,
        AccessRefusal::NotInitialized,
        AccessRefusal::AlreadyInitialized,
        AccessRefusal::NoSuchAccount,
        AccessRefusal::NoSuchToken,
        AccessRefusal::TokenIdInUse,
        AccessRefusal::TooManyAccounts,
        AccessRefusal::TooManyTokens,
        AccessRefusal::LastAdmin,
        AccessRefusal::WrongVersion,
    ];
}

/// An account as it is stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Account {
    /// The account's name.
    pub name: Name,
    /// The version of [`Access`] that last changed the document.
    pub version: u64,
    /// The [`AccountSpec`] as canonical JSON.
    document: Bytes,
    /// The tokens, oldest first.
    pub tokens: Vec<Token>,
    #[serde(skip)]
    spec: OnceLock<Option<AccountSpec>>,
}

impl PartialEq for Account {
    fn eq(&self, other: &Account) -> bool {
        self.digest() == other.digest()
    }
}

impl Eq for Account {}

impl Account {
    /// Returns the account's rights, or `None` if this version cannot read them.
    pub fn spec(&self) -> Option<&AccountSpec> {
        let read = || serde_json::from_slice(&self.document).ok();
        self.spec.get_or_init(read).as_ref()
    }

    /// Returns true if the account has the role `admin`.
    pub(crate) fn is_admin(&self) -> bool {
        self.spec().is_some_and(|spec| spec.role == Role::Admin)
    }

    /// Returns true if the account has a token that is valid at `now`.
    pub fn has_token(&self, now: Timestamp) -> bool {
        self.tokens.iter().any(|token| !token.is_expired(now))
    }

    /// Returns the token with this ID.
    pub fn token(&self, id: &str) -> Option<&Token> {
        self.tokens.iter().find(|token| token.id == id)
    }

    fn digest(&self) -> Digest {
        let mut parts = PartsHasher::default();
        parts.add(self.name.as_str().as_bytes());
        parts.add(&self.version.to_le_bytes());
        parts.add(&self.document);
        for token in &self.tokens {
            parts.add(token.id.as_bytes());
            parts.add(&token.sha256.0);
            parts.add(&token.expires_at.unwrap_or_default().0.to_le_bytes());
        }
        parts.digest()
    }
}

/// All accounts, and their latest changes.
///
/// Invariants: `owners` has the tokens of `accounts`, and `hash` covers `accounts` and `events`.
#[derive(Debug, Clone, Default)]
pub struct Access {
    accounts: OrdMap<Name, Arc<Account>>,
    /// The account of each token ID.
    owners: OrdMap<String, Name>,
    /// Oldest first.
    events: Vector<Arc<AccessEvent>>,
    hash: SetHash,
}

impl Access {
    /// Returns true if the first account has been created. No admin API is open after that.
    pub fn is_initialized(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the account with this name.
    pub fn get(&self, name: &Name) -> Option<&Account> {
        self.accounts.get(name).map(AsRef::as_ref)
    }

    /// Returns the scope of the account with this name, if it has one.
    pub fn scope_of(&self, name: &str) -> Option<&Scope> {
        self.get(&Name::new(name).ok()?)?.spec()?.scope.as_ref()
    }

    /// Returns the accounts whose names sort after `after`, ordered by name.
    pub fn accounts_after(&self, after: Option<Name>) -> impl Iterator<Item = &Account> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.accounts.range((start, Bound::Unbounded));
        range.map(|(_, account)| account.as_ref())
    }

    /// Returns the accounts that have the role `admin`, ordered by name.
    pub fn admins(&self) -> impl Iterator<Item = &Account> {
        self.accounts_after(None).filter(|it| it.is_admin())
    }

    /// Returns the token with this ID, and its account.
    pub fn token(&self, id: &str) -> Option<(&Account, &Token)> {
        let account = self.get(self.owners.get(id)?)?;
        Some((account, account.token(id)?))
    }

    /// Returns the latest changes, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &AccessEvent> {
        self.events.iter().map(AsRef::as_ref)
    }

    /// Checks that a credential still has the rights with which it was admitted.
    pub fn check(&self, credential: &Credential) -> Result<(), AccessRefusal> {
        match credential {
            Credential::Anonymous if self.is_initialized() => Err(AccessRefusal::Closed),
            Credential::Anonymous | Credential::Node => Ok(()),
            Credential::Account {
                name,
                version,
                token,
            } => {
                let account = self.get(name).ok_or(AccessRefusal::Revoked)?;
                let is_listed = |hash| account.tokens.iter().any(|token| token.sha256 == hash);
                if !token.is_none_or(is_listed) {
                    return Err(AccessRefusal::Revoked);
                }
                let is_current = account.version == *version;
                is_current
                    .then_some(())
                    .ok_or(AccessRefusal::AccountChanged)
            }
        }
    }

    /// Returns a copy without tokens, so that restoring a backup cannot undo a revocation.
    pub(super) fn without_tokens(&self) -> Access {
        let mut copy = self.clone();
        for account in self.accounts_after(None) {
            copy.insert(Account {
                tokens: Vec::new(),
                ..account.clone()
            });
        }
        copy
    }

    pub(super) fn digest(&self) -> Digest {
        self.hash.digest()
    }

    /// Adds or replaces an account.
    pub(super) fn insert(&mut self, account: Account) {
        self.remove(&account.name);
        self.hash.insert(account.digest());
        for token in &account.tokens {
            self.owners.insert(token.id.clone(), account.name.clone());
        }
        self.accounts
            .insert(account.name.clone(), Arc::new(account));
    }

    fn remove(&mut self, name: &Name) {
        let Some(account) = self.accounts.remove(name) else {
            return;
        };
        self.hash.remove(account.digest());
        for token in &account.tokens {
            self.owners.remove(&token.id);
        }
    }
}
