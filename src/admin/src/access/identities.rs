//! Chooses the account of an OpenID user or a certificate that several accounts list.

use std::collections::BTreeSet;

use http::HeaderMap;
use parking_lot::Mutex;
use raftgate_model::access::{Access, Account, AccountSpec};

use super::{Principal, Proof};
use crate::protocol::problem::Problem;

/// The maximum number of overlaps that a node remembers.
const OVERLAPS_MAX: usize = 20;

/// Returns the account that a client chooses with `Raftgate-Account`.
pub(super) fn choice(headers: &HeaderMap) -> Option<String> {
    let value = headers.get("raftgate-account")?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// Returns the accounts that list an identity, followed by those that match it with a pattern. Each
/// part is ordered by name.
pub(super) fn accounts_of(
    access: &Access,
    lists: impl Fn(&AccountSpec) -> bool,
    matches_pattern: impl Fn(&AccountSpec) -> bool,
) -> Vec<&Account> {
    let mut accounts: Vec<&Account> = access
        .accounts_after(None)
        .filter(|account| {
            account
                .spec()
                .is_some_and(|it| lists(it) || matches_pattern(it))
        })
        .collect();
    accounts.sort_by_key(|account| !account.spec().is_some_and(&lists));
    accounts
}

/// Returns the index of the account to use, which is the first unless the client has a `choice`.
pub(super) fn choose(accounts: &[&Account], choice: Option<&str>) -> Result<usize, Problem> {
    let Some(name) = choice else {
        return Ok(0);
    };
    let index = accounts.iter().position(|it| it.name.as_str() == name);
    let index = index.ok_or_else(|| not_own(name))?;
    match index == 0 || accounts[index].spec().is_some_and(|it| it.selectable) {
        true => Ok(index),
        false => Err(Problem::forbidden(format!(
            "the account {name:?} cannot be chosen; an admin can allow it with `raftgate account \
             set {name} --selectable true`"
        ))),
    }
}

pub(super) fn not_own(name: &str) -> Problem {
    Problem::forbidden(format!(
        "header raftgate-account is {name:?}, but the credential does not belong to that account; \
         unset RAFTGATE_ACCOUNT"
    ))
}

/// The clients that matched several accounts and chose none, since the accounts last changed. Only
/// a login shows the groups of a user.
#[derive(Debug, Default)]
pub(crate) struct Overlaps(Mutex<(u64, BTreeSet<String>)>);

impl Overlaps {
    /// Remembers a `client` that matches several of the accounts in `access`.
    pub(super) fn note(&self, client: &Principal, access: &Access) {
        let identity = Proof::name(&client.proof, "");
        let warning = format!(
            "{identity:?} acts as the account {}, but also matches {}",
            client.name,
            client.other_accounts.join(", ")
        );
        let mut seen = self.0.lock();
        if seen.0 != access.version() {
            *seen = (access.version(), BTreeSet::new());
        }
        if seen.1.len() < OVERLAPS_MAX && seen.1.insert(warning.clone()) {
            tracing::warn!("{warning}");
        }
    }

    /// Returns a warning for each client.
    pub(crate) fn warnings(&self, access: &Access) -> Vec<String> {
        let seen = self.0.lock();
        let current = seen.1.iter().filter(|_| seen.0 == access.version());
        current.cloned().collect()
    }
}
