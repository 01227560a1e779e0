//! The status documents of logins: the key of the session cookies, and the logouts.
//!
//! Backups omit them, so a restored cluster accepts no earlier session.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::acme::{SealedCopies, Stored};
use super::{Digest, Name, Status, Timestamp};

/// The ID of the only [`LoginKey`].
pub const KEY_ID: &str = "key";
/// The path to which a provider returns the browser.
pub const CALLBACK_PATH: &str = "/.raftgate/callback";
/// The claims with which the subject of a logout is compared.
pub const SUBJECT_CLAIMS: [&str; 3] = ["sub", "email", "preferred_username"];

/// The time for which a logout is kept: a day more than the longest `sessionLifetime`.
const LOGOUT_KEPT_MILLIS: u64 = 31 * 24 * 3_600_000;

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
    format!("{policy}/{}/", user.as_deref().unwrap_or("all"))
}

impl Logout {
    /// Returns the changes that end the user's sessions, and that remove some outdated logouts.
    pub fn changes(
        status: &Status,
        policy: &Name,
        user: Option<&str>,
        now: Timestamp,
    ) -> Vec<(String, Option<Bytes>)> {
        let prefix = id_prefix(policy, user);
        let outdated = Logout::all(status).filter(|(id, it)| {
            id.starts_with(&prefix) || it.at.plus_millis(LOGOUT_KEPT_MILLIS) < now
        });
        let mut changes: Vec<_> = outdated
            .take(1_000)
            .map(|(id, _)| Logout::remove(id))
            .collect();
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
