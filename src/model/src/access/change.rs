//! Changes of accounts and tokens, and their record.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Access, AccessRefusal, Account, Token};
use crate::limits::{ACCESS_EVENTS_MAX, ACCOUNTS_MAX, TOKENS_PER_ACCOUNT_MAX};
use crate::{Command, Digest, Name, Timestamp};

/// The document of the first account.
const FIRST_ACCOUNT: &[u8] = br#"{"role":"admin"}"#;

/// A change to one account. Append new variants and never reorder them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates the first account, with the role `admin` and this token.
    Initialize(Token),
    /// Creates the account, or replaces its document and keeps its tokens.
    Put {
        /// The account's spec as canonical JSON.
        document: Bytes,
        /// The version that the account must have, or 0 if it must not exist.
        expected: Option<u64>,
    },
    /// Deletes the account and its tokens.
    Delete,
    /// Adds a token. A token that the account already has is left as it is.
    AddToken(Token),
    /// Removes the token with this ID.
    RevokeToken(String),
}

/// The record of a change that was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessEvent {
    /// The number of changes up to and including this one.
    pub version: u64,
    /// The proposer's wall-clock time.
    pub at: Timestamp,
    /// The author of the change.
    pub actor: String,
    /// The author's reason.
    pub message: Option<String>,
    /// The changed account.
    pub account: Name,
    /// The change.
    pub kind: AccessEventKind,
}

/// The effect of a change, without any hash. Append new variants and never reorder them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessEventKind {
    /// The account was created with this document.
    Created(Bytes),
    /// The account got this document.
    Updated(Bytes),
    /// The account was deleted.
    Deleted,
    /// The token with this ID was added.
    TokenAdded(String),
    /// The token with this ID was revoked.
    TokenRevoked(String),
}

impl AccessEvent {
    fn digest(&self) -> Digest {
        // The accounts' own digests cover the effect.
        Digest::of_parts([
            self.version.to_le_bytes().as_slice(),
            self.at.0.to_le_bytes().as_slice(),
            self.actor.as_bytes(),
            self.account.as_str().as_bytes(),
        ])
    }
}

impl Access {
    /// Applies a change of the account `name`, which is part of `command`. Returns false if the
    /// change had no effect.
    pub(crate) fn apply(
        &mut self,
        name: &Name,
        change: &AccessChange,
        command: &Command,
    ) -> Result<bool, AccessRefusal> {
        let before = self.version();
        let record = |access: &mut Access, kind: Option<AccessEventKind>| {
            let event = kind.map(|kind| AccessEvent {
                version: access.version() + 1,
                at: command.proposed_at,
                actor: command.actor.clone(),
                message: command.message().map(str::to_owned),
                account: name.clone(),
                kind,
            });
            event.into_iter().for_each(|event| access.push(event));
        };
        let kind = match change {
            AccessChange::Initialize(token) if self.is_initialized() => {
                let is_repeated = self.get(name).and_then(|it| it.token(&token.id)).is_some();
                if !is_repeated {
                    return Err(AccessRefusal::AlreadyInitialized);
                }
                self.add_token(name, token)?
            }
            AccessChange::Initialize(token) => {
                let created = self.put(name, &Bytes::from_static(FIRST_ACCOUNT), None)?;
                record(self, created);
                self.add_token(name, token)?
            }
            _ if !self.is_initialized() => return Err(AccessRefusal::NotInitialized),
            AccessChange::Put { document, expected } => self.put(name, document, *expected)?,
            AccessChange::Delete => {
                self.get(name).ok_or(AccessRefusal::NoSuchAccount)?;
                self.check_other_admin(name)?;
                self.remove(name);
                Some(AccessEventKind::Deleted)
            }
            AccessChange::AddToken(token) => self.add_token(name, token)?,
            AccessChange::RevokeToken(id) => {
                let mut account = self.get(name).ok_or(AccessRefusal::NoSuchAccount)?.clone();
                account.token(id).ok_or(AccessRefusal::NoSuchToken)?;
                account.tokens.retain(|token| token.id != *id);
                self.insert(account);
                Some(AccessEventKind::TokenRevoked(id.clone()))
            }
        };
        record(self, kind);
        Ok(self.version() > before)
    }

    /// Returns the number of changes so far.
    pub fn version(&self) -> u64 {
        self.events.back().map_or(0, |event| event.version)
    }

    /// Adds the newest event, and drops the oldest one if there are too many.
    pub(crate) fn push(&mut self, event: AccessEvent) {
        self.hash.insert(event.digest());
        self.events.push_back(Arc::new(event));
        if self.events.len() > ACCESS_EVENTS_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.hash.remove(oldest.digest());
        }
    }

    fn put(
        &mut self,
        name: &Name,
        document: &Bytes,
        expected: Option<u64>,
    ) -> Result<Option<AccessEventKind>, AccessRefusal> {
        let present = self.get(name);
        if expected.is_some_and(|version| version != present.map_or(0, |it| it.version)) {
            return Err(AccessRefusal::WrongVersion);
        }
        let kind = match present {
            Some(present) if present.document == *document => return Ok(None),
            Some(_) => AccessEventKind::Updated(document.clone()),
            None if self.accounts.len() >= ACCOUNTS_MAX => {
                return Err(AccessRefusal::TooManyAccounts);
            }
            None => AccessEventKind::Created(document.clone()),
        };
        let account = Account {
            name: name.clone(),
            version: self.version() + 1,
            document: document.clone(),
            tokens: present.map(|it| it.tokens.clone()).unwrap_or_default(),
            spec: OnceLock::new(),
        };
        if !account.is_admin() {
            self.check_other_admin(name)?;
        }
        self.insert(account);
        Ok(Some(kind))
    }

    /// Checks that an admin remains if the account `name` stops being one.
    fn check_other_admin(&self, name: &Name) -> Result<(), AccessRefusal> {
        let is_admin = self.get(name).is_some_and(Account::is_admin);
        if is_admin && self.admins().all(|admin| admin.name == *name) {
            return Err(AccessRefusal::LastAdmin);
        }
        Ok(())
    }

    fn add_token(
        &mut self,
        name: &Name,
        token: &Token,
    ) -> Result<Option<AccessEventKind>, AccessRefusal> {
        let mut account = self.get(name).ok_or(AccessRefusal::NoSuchAccount)?.clone();
        if let Some((owner, present)) = self.token(&token.id) {
            let is_repeated = owner.name == *name && present.sha256 == token.sha256;
            return is_repeated
                .then_some(None)
                .ok_or(AccessRefusal::TokenIdInUse);
        }
        // Expired tokens stay until their place is needed, so that their users learn the reason.
        if account.tokens.len() >= TOKENS_PER_ACCOUNT_MAX {
            let mut tokens = account.tokens.iter();
            let expired = tokens.position(|old| old.is_expired(token.created_at));
            account
                .tokens
                .remove(expired.ok_or(AccessRefusal::TooManyTokens)?);
        }
        account.tokens.push(token.clone());
        self.insert(account);
        Ok(Some(AccessEventKind::TokenAdded(token.id.clone())))
    }
}
