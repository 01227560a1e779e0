//! The status documents of logins: the key of the session cookies, and the logouts.
//!
//! Backups omit them, so a restored cluster accepts no earlier session.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Stored;
use super::acme::SealedCopies;
use super::{Digest, Name, Status, Timestamp};

/// The ID of the only [`LoginKey`].
pub const KEY_ID: &str = "key";
/// The path to which a provider returns the browser.
pub const CALLBACK_PATH: &str = "/.raftgate/callback";
/// The claims with which the subject of a logout is compared.
pub const SUBJECT_CLAIMS: [&str; 3] = ["sub", "email", "preferred_username"];

/// The time for which a logout is kept: a day more than the longest `sessionLifetime`.
const LOGOUT_KEPT_MILLIS: u64 = 31 * 24 * 3_600_000;
/// The maximum number of outdated logouts that one logout removes.
const REMOVALS_MAX: usize = 1_000;
/// The part of an ID that stands for all users.
const ALL: &str = "all";

/// The secret from which the keys of login cookies are derived.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoginKey {
    /// The encrypted secret.
    pub copies: SealedCopies,
}

impl Stored for LoginKey {
    const PREFIX: &'static str = "transient/login/";
}

/// The end of the sessions of one user, or of all users, of a policy.
///
/// Its ID ends with the status version before the logout. A session records the version of the node
/// that created it, so the comparison needs no clock.
#[derive(Debug, Serialize, Deserialize)]
pub struct Logout {
    at: Timestamp,
}

impl Stored for Logout {
    const PREFIX: &'static str = "transient/logout/";
}

/// Returns the start of the IDs of a user's logouts. `None` stands for all users.
fn id_prefix(policy: &Name, user: Option<&str>) -> String {
    let user = user.map(|it| Digest::of_parts([it.to_lowercase().as_bytes()]).to_string());
    format!("{policy}/{}/", user.as_deref().unwrap_or(ALL))
}

/// Splits a logout's ID into its policy, user and version.
fn parts(id: &str) -> Option<(&str, &str, u64)> {
    let (policy, rest) = id.split_once('/')?;
    let (user, version) = rest.split_once('/')?;
    Some((policy, user, version.parse().ok()?))
}

impl Logout {
    /// Returns the changes that end the user's sessions, and that remove some outdated logouts.
    ///
    /// Outdated logouts become one logout of all their policy's users, up to the newest one's version. It
    /// affects only sessions that have expired, unless a clock was wrong. No session is ever revived.
    pub fn changes(
        status: &Status,
        policy: &Name,
        user: Option<&str>,
        now: Timestamp,
    ) -> Vec<(String, Option<Bytes>)> {
        let prefix = id_prefix(policy, user);
        let mut changes = Vec::new();
        let mut floors = BTreeMap::<&str, u64>::new();
        for (id, logout) in Logout::all(status) {
            let Some((owner, user, version)) = parts(id) else {
                continue;
            };
            let is_outdated = user != ALL && logout.at.plus_millis(LOGOUT_KEPT_MILLIS) < now;
            if id.starts_with(&prefix) {
                changes.push(Logout::remove(id));
            } else if is_outdated && changes.len() < REMOVALS_MAX {
                changes.push(Logout::remove(id));
                let floor = floors.entry(owner).or_default();
                *floor = version.max(*floor);
            }
        }
        for (owner, mut floor) in floors {
            let all = format!("{owner}/{ALL}/");
            for (version, _) in status.under(&Logout::key(&all)) {
                floor = floor.max(version.parse().unwrap_or(0));
                changes.push(Logout::remove(&format!("{all}{version}")));
            }
            changes.push(Logout { at: now }.put(&format!("{all}{floor}")));
        }
        changes.push(Logout { at: now }.put(&format!("{prefix}{}", status.version())));
        changes
    }

    /// Returns true if a logout has ended a session that was created at status `version`. `names` are
    /// the user's [`SUBJECT_CLAIMS`].
    pub fn has_ended<'a>(
        status: &Status,
        policy: &Name,
        names: impl Iterator<Item = &'a str>,
        version: u64,
    ) -> bool {
        let has_any = status.under(Logout::PREFIX).next().is_some();
        has_any
            && names.map(Some).chain([None]).any(|user| {
                let prefix = Logout::key(&id_prefix(policy, user));
                let mut logouts = status.under(&prefix);
                logouts.any(|(before, _)| before.parse().is_ok_and(|before: u64| before >= version))
            })
    }
}
