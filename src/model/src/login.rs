//! The status documents of logins: the key of the session cookies, and the logouts.
//!
//! Backups omit them, so a restored cluster accepts no earlier session.

use std::collections::BTreeMap;
use std::time::Duration;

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
/// The maximum number of providers' logouts that are kept for one policy.
pub const PROVIDER_LOGOUTS_MAX: usize = 10_000;
/// The time for which a provider's logout is kept after its sessions have expired.
const PROVIDER_LOGOUT_MARGIN: Duration = Duration::from_secs(3600);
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
    /// The `iat` of the provider's token, unless an admin has requested the logout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issued: Option<u64>,
    /// The time from which a provider's logout is outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<Timestamp>,
}

/// A verified logout that a provider has sent (OpenID Connect Back-Channel Logout).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderLogout {
    /// The policy whose sessions end.
    pub policy: Name,
    /// The sessions that end, as [`ProviderLogout::user`] names them.
    pub user: String,
    /// The token's `iat`.
    pub issued: u64,
    /// The policy's `sessionLifetime`.
    pub session_lifetime: Duration,
}

impl ProviderLogout {
    /// Returns the name for the sessions whose `claim` has this value. No person's name starts like it.
    pub fn user(claim: &str, value: &str) -> String {
        format!("\0{claim} {value}")
    }

    /// Returns true if this logout or a later one is stored. Writing it again would end newer sessions.
    pub fn is_recorded(&self, status: &Status) -> bool {
        let prefix = Logout::key(&id_prefix(&self.policy, Some(&self.user)));
        let mut known =
            (status.under(&prefix)).filter_map(|(_, it)| serde_json::from_slice::<Logout>(it).ok());
        known.any(|it| it.issued >= Some(self.issued))
    }

    /// Returns the changes that end the sessions, like [`Logout::changes`].
    pub fn changes(&self, status: &Status, now: Timestamp) -> Vec<(String, Option<Bytes>)> {
        let kept = self.session_lifetime + PROVIDER_LOGOUT_MARGIN;
        let logout = Logout {
            at: now,
            issued: Some(self.issued),
            until: Some(now.plus_millis(kept.as_secs() * 1000)),
        };
        logout.changes_for(status, &self.policy, Some(&self.user))
    }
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
    /// affects only sessions that have expired, unless a clock was wrong or there were more than
    /// [`PROVIDER_LOGOUTS_MAX`]. No session is ever revived.
    pub fn changes(
        status: &Status,
        policy: &Name,
        user: Option<&str>,
        now: Timestamp,
    ) -> Vec<(String, Option<Bytes>)> {
        Logout::at(now).changes_for(status, policy, user)
    }

    fn at(at: Timestamp) -> Logout {
        Logout {
            at,
            issued: None,
            until: None,
        }
    }

    fn changes_for(
        self,
        status: &Status,
        policy: &Name,
        user: Option<&str>,
    ) -> Vec<(String, Option<Bytes>)> {
        let prefix = id_prefix(policy, user);
        let mut changes = Vec::new();
        let mut outdated = Vec::new();
        let mut of_provider = Vec::new();
        for (id, logout) in Logout::all(status) {
            let Some((owner, user, version)) = parts(id) else {
                continue;
            };
            let until = logout
                .until
                .unwrap_or(logout.at.plus_millis(LOGOUT_KEPT_MILLIS));
            if id.starts_with(&prefix) {
                changes.push(Logout::remove(id));
            } else if user != ALL && until < self.at {
                outdated.push((version, owner, id));
            } else if logout.issued.is_some() && owner == policy.as_str() {
                of_provider.push((version, owner, id));
            }
        }
        outdated.truncate(REMOVALS_MAX);
        of_provider.sort_unstable();
        let excess = (of_provider.len() + 1).saturating_sub(PROVIDER_LOGOUTS_MAX);
        outdated.extend(of_provider.into_iter().take(excess.min(REMOVALS_MAX)));
        let mut floors = BTreeMap::<&str, u64>::new();
        for (version, owner, id) in outdated {
            changes.push(Logout::remove(id));
            let floor = floors.entry(owner).or_default();
            *floor = version.max(*floor);
        }
        for (owner, mut floor) in floors {
            let all = format!("{owner}/{ALL}/");
            for (version, _) in status.under(&Logout::key(&all)) {
                floor = floor.max(version.parse().unwrap_or(0));
                changes.push(Logout::remove(&format!("{all}{version}")));
            }
            changes.push(Logout::at(self.at).put(&format!("{all}{floor}")));
        }
        changes.push(self.put(&format!("{prefix}{}", status.version())));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandBody, State, StatusChanges};

    #[test]
    fn the_providers_logouts_are_bounded_and_none_is_forgotten() {
        let policy = Name::new("staff").unwrap();
        let logout = |number: usize| ProviderLogout {
            policy: policy.clone(),
            user: ProviderLogout::user("sid", &number.to_string()),
            issued: 1,
            session_lifetime: Duration::from_secs(3600),
        };
        let mut state = State::default();
        let write = |state: &mut State, documents| {
            let body = CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents,
            });
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: String::new(),
                body,
            });
        };
        for first in (0..PROVIDER_LOGOUTS_MAX).step_by(1000) {
            let changes = (first..first + 1000)
                .flat_map(|it| logout(it).changes(&Status::default(), Timestamp(1)));
            write(&mut state, changes.collect());
        }
        for (now, kept) in [
            (1, PROVIDER_LOGOUTS_MAX + 1),
            (3 * 3_600_000, PROVIDER_LOGOUTS_MAX + 2 - REMOVALS_MAX),
        ] {
            let changes = logout(now + 100_000).changes(state.status(), Timestamp(now as u64));
            write(&mut state, changes);
            assert_eq!(Logout::all(state.status()).count(), kept);
            let has_ended = |user: &str, version| {
                Logout::has_ended(state.status(), &policy, [user].into_iter(), version)
            };
            assert!((0..PROVIDER_LOGOUTS_MAX).all(|it| has_ended(&logout(it).user, 0)));
            assert!(!has_ended("a later session", state.status().version()));
        }
    }
}
