//! The status documents of logins: the key of the session cookies, and the logouts.
//!
//! Backups omit them, so a restored cluster accepts no earlier session.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Stored;
use super::acme::SealedCopies;
use super::{CommandBody, Digest, Kind, Name, ResourceKey, State, Status, Timestamp};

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
pub(crate) const PROVIDER_LOGOUTS_MAX: usize = 10_000;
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
    /// A digest of that token's `jti`, which tells two logouts of one second apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The time from which a provider's logout is outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<Timestamp>,
}

/// A verified logout that a provider has sent (OpenID Connect Back-Channel Logout).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderLogout {
    policy: String,
    /// The digests of the names of the sessions that end. The first is the one that the token means.
    users: [Option<String>; 2],
    /// The token's `iat`.
    issued: u64,
    token: Option<String>,
    /// The policy's `sessionLifetime` in seconds.
    lifetime: u64,
}

/// The key of the document with which an ephemeral node asks the leader to write a logout.
const REQUEST_KEY: &str = "request/logout";
/// The claim in the name of a user's sessions for which the provider has sent no `sid`.
pub const WITHOUT_SID: &str = "sub without sid";

impl ProviderLogout {
    /// Returns the logout that the verified claims of a logout token describe.
    pub fn of(policy: &Name, session_lifetime: Duration, claims: &Value) -> ProviderLogout {
        let text = |claim| claims[claim].as_str().filter(|it: &&str| !it.is_empty());
        let user = |claim, value: Option<&str>| Some(user_id(&ProviderLogout::user(claim, value?)));
        ProviderLogout {
            policy: policy.to_string(),
            users: match text("sid") {
                None => [user("sub", text("sub")), None],
                sid => [user("sid", sid), user(WITHOUT_SID, text("sub"))],
            },
            issued: claims["iat"].as_f64().unwrap_or_default() as u64,
            token: text("jti")
                .map(|it| format!("{:.16}", Digest::of_parts([it.as_bytes()]).to_string())),
            lifetime: session_lifetime.as_secs(),
        }
    }

    /// Returns the policy whose sessions end.
    pub fn policy(&self) -> Option<Name> {
        Name::in_effect(&self.policy).ok()
    }

    /// Returns the document with which an ephemeral node, which cannot write, passes the logout to the leader.
    pub fn request(&self) -> (String, Option<Bytes>) {
        (
            REQUEST_KEY.to_owned(),
            serde_json::to_vec(self).ok().map(Bytes::from),
        )
    }

    /// Returns the logout that `body` requests, if it can do no more than end sessions of a policy that
    /// accepts logouts.
    pub fn requested(body: &CommandBody, state: &State, now: Timestamp) -> Option<ProviderLogout> {
        let CommandBody::ChangeStatus(changes) = body else {
            return None;
        };
        let [(key, Some(document))] = &changes.documents[..] else {
            return None;
        };
        let mut logout: ProviderLogout = serde_json::from_slice(document)
            .ok()
            .filter(|_| key == REQUEST_KEY)?;
        // A time in the future would make later logouts count as repeated.
        logout.issued = logout.issued.min(now.0 / 1000 + 60);
        logout.lifetime = logout.lifetime.min(LOGOUT_KEPT_MILLIS / 1000);
        let policy = state.get(&ResourceKey::new(Kind::Policy, logout.policy()?))?;
        let spec: Value = serde_json::from_slice(&policy.spec).ok()?;
        let is_digest = |it: &String| it.len() <= 64 && it.bytes().all(|it| it.is_ascii_hexdigit());
        let is_valid = logout.users[0].is_some()
            && logout
                .users
                .iter()
                .chain([&logout.token])
                .flatten()
                .all(is_digest);
        (is_valid && spec["authentication"]["oidc"]["backChannelLogout"] == true).then_some(logout)
    }

    fn prefixes(&self) -> Vec<String> {
        let users = self.users.iter().flatten();
        users
            .map(|user| format!("{}/{user}/", self.policy))
            .collect()
    }

    /// Returns the name for the sessions whose `claim` has this value. No person's name starts like it.
    pub fn user(claim: &str, value: &str) -> String {
        format!("\0{claim} {value}")
    }

    /// Returns true if this logout or a later one is stored. Writing it again would end newer sessions.
    pub fn is_recorded(&self, status: &Status) -> bool {
        let prefix = Logout::key(&self.prefixes().into_iter().next().unwrap_or_default());
        let mut known =
            (status.under(&prefix)).filter_map(|(_, it)| serde_json::from_slice::<Logout>(it).ok());
        known.any(|it| {
            it.issued > Some(self.issued)
                || (it.issued == Some(self.issued) && it.token == self.token)
        })
    }

    /// Returns the changes that end the sessions, like [`Logout::changes`].
    pub fn changes(&self, status: &Status, now: Timestamp) -> Vec<(String, Option<Bytes>)> {
        let kept = Duration::from_secs(self.lifetime) + PROVIDER_LOGOUT_MARGIN;
        let logout = Logout {
            at: now,
            issued: Some(self.issued),
            token: self.token.clone(),
            until: Some(now.plus_millis(kept.as_secs() * 1000)),
        };
        logout.changes_for(status, &self.policy, &self.prefixes())
    }
}

impl Stored for Logout {
    const PREFIX: &'static str = "transient/logout/";
}

fn user_id(name: &str) -> String {
    Digest::of_parts([name.to_lowercase().as_bytes()]).to_string()
}

/// Returns the start of the IDs of a user's logouts. `None` stands for all users.
fn id_prefix(policy: &Name, user: Option<&str>) -> String {
    let user = user.map(user_id);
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
        Logout::at(now).changes_for(status, policy.as_str(), &[id_prefix(policy, user)])
    }

    fn at(at: Timestamp) -> Logout {
        Logout {
            at,
            issued: None,
            token: None,
            until: None,
        }
    }

    /// Returns the changes that store this logout under each of the starts of IDs in `prefixes`.
    fn changes_for(
        self,
        status: &Status,
        policy: &str,
        prefixes: &[String],
    ) -> Vec<(String, Option<Bytes>)> {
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
            if prefixes.iter().any(|it| id.starts_with(it)) {
                changes.push(Logout::remove(id));
            } else if user != ALL && until < self.at {
                outdated.push((version, owner, id));
            } else if logout.issued.is_some() && owner == policy {
                of_provider.push((version, owner, id));
            }
        }
        outdated.truncate(REMOVALS_MAX);
        of_provider.sort_unstable();
        let excess = (of_provider.len() + prefixes.len()).saturating_sub(PROVIDER_LOGOUTS_MAX);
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
        changes.extend(
            prefixes
                .iter()
                .map(|it| self.put(&format!("{it}{}", status.version()))),
        );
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
    use crate::{Command, StatusChanges};

    #[test]
    fn the_providers_logouts_are_bounded_and_none_is_forgotten() {
        let policy = Name::new("staff").unwrap();
        let logout = |number: usize| {
            let claims = serde_json::json!({"sid": number.to_string(), "iat": 1});
            ProviderLogout::of(&policy, Duration::from_secs(3600), &claims)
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
            assert!(
                (0..PROVIDER_LOGOUTS_MAX)
                    .all(|it| has_ended(&ProviderLogout::user("sid", &it.to_string()), 0))
            );
            assert!(!has_ended("a later session", state.status().version()));
        }
    }
}
