//! Selects the claims that a session keeps, and explains why they do not pass `access`.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_model::Digest;
use raftgate_model::login::SUBJECT_CLAIMS;
use raftgate_model::spec::{AccessRule, ClaimPath, PolicySpec};
use serde_json::{Map, Value};

use super::{Session, SessionError, Sessions, denies_email};

/// The claims that describe a token rather than its user.
const OF_TOKEN: [&str; 16] = [
    "allowed-origins",
    "acr",
    "amr",
    "at_hash",
    "aud",
    "auth_time",
    "azp",
    "exp",
    "iat",
    "iss",
    "jti",
    "nbf",
    "nonce",
    "sid",
    "sub",
    "typ",
];
/// The number of present and former names that a session keeps for logouts.
const NAMES_MAX: usize = 4;
/// The maximum length of a list of names in an explanation.
const LIST_BYTES_MAX: usize = 80;

/// The policies whose groups a session keeps. If those exceed a cookie too, fewer policies count, so
/// that no team can lock users out.
#[derive(Debug, Clone, Copy)]
pub(super) enum Namers {
    All,
    Admins,
    Own,
}

/// A provider's description of a user.
#[derive(Debug, Default)]
pub struct User {
    /// The verified claims of the ID token and of UserInfo.
    pub claims: Map<String, Value>,
    /// The names of the access token's claims, which only explain a refusal.
    pub of_access_token: Vec<String>,
    /// Whether UserInfo has failed, so that claims may be missing.
    pub is_partial: bool,
}

fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let text = names.into_iter().join(", ");
    match text.len() > LIST_BYTES_MAX {
        true => format!("{}…", &text[..text.floor_char_boundary(LIST_BYTES_MAX)]),
        false => text,
    }
}

/// Removes the groups for which `is_kept` returns false.
fn retain_groups(claims: &mut Value, path: &ClaimPath, is_kept: impl Fn(&str) -> bool) {
    let groups = match &*path.0 {
        pointer if pointer.starts_with('/') => claims.pointer_mut(pointer),
        name => claims.get_mut(name),
    };
    if let Some(Value::Array(groups)) = groups {
        groups.retain(|group| group.as_str().is_some_and(&is_kept));
    }
}

/// Returns the groups that a policy names. `claim` lists the groups of a session.
fn groups_of<'a>(spec: &'a PolicySpec, claim: &'a ClaimPath) -> impl Iterator<Item = &'a str> {
    let of_access = spec.access.iter().flatten().flat_map(move |rule| {
        let by_claim = rule.claims.iter().filter(move |it| it.claim == *claim);
        rule.groups.iter().chain(by_claim.flat_map(|it| &it.values))
    });
    of_access.map(|it| &**it).chain(spec.groups_with_settings())
}

fn digest(groups: &BTreeSet<&str>) -> String {
    let digest = Digest::of_parts(groups.iter().map(|it| it.as_bytes())).to_string();
    format!("{digest:.12}")
}

impl<'a> Sessions<'a> {
    fn named_groups(self, namers: Namers) -> BTreeSet<&'a str> {
        let claim = &self.login.tokens.groups_claim;
        let policies = self.table.all_policies().filter(|it| match namers {
            _ if it.name == *self.policy => true,
            Namers::All => true,
            Namers::Admins => self.table.team_of(&it.name).is_none(),
            Namers::Own => false,
        });
        policies
            .flat_map(|policy| {
                let of_quota = self
                    .table
                    .quotas()
                    .get(&policy.name)
                    .into_iter()
                    .flat_map(|quota| &quota.groups);
                groups_of(&policy.spec, claim).chain(of_quota.map(|(name, _)| &**name))
            })
            .collect()
    }

    /// Returns true if a user's claims lack one that a policy uses.
    pub fn lacks_needed_claim(self, claims: &Map<String, Value>) -> bool {
        let login = self.login;
        let of_domains = ["email", "email_verified"].into_iter();
        let of_domains = of_domains.filter(|_| !login.email_domains.is_empty());
        let mut needed = login
            .needed_claims
            .iter()
            .map(String::as_str)
            .chain(of_domains);
        if needed.any(|name| !claims.contains_key(name)) {
            return true;
        }
        // A policy without `authentication` judges the callers of other policies.
        let claim = &login.tokens.groups_claim;
        let mut others = self.table.all_policies().filter(|it| {
            it.spec.authentication.is_none() && self.table.team_of(&it.name).is_none()
        });
        claim.of(&Value::Object(claims.clone())).is_none()
            && others.any(|it| groups_of(&it.spec, claim).next().is_some())
    }

    /// Replaces the session's claims with those of `user` that the policy keeps.
    pub(super) fn store_claims(
        self,
        session: &mut Session,
        user: User,
    ) -> Result<(), SessionError> {
        let login = self.login;
        self.check_domain(&user.claims)?;
        session.note = self.lacks_needed_claim(&user.claims).then(|| note(&user));
        let mut claims = user.claims;
        let names = SUBJECT_CLAIMS.map(|name| Some(claims.get(name)?.as_str()?.to_owned()));
        if denies_email(&claims) && !login.allows_unverified_email {
            if login.needs_verified_email {
                return Err(SessionError::UnverifiedEmail);
            }
            claims.remove("email");
        }
        claims.retain(|name, _| login.claims.contains(name));
        // A logout must still find the session if the provider stops sending a name.
        let is_kept = |text: &String| {
            SUBJECT_CLAIMS
                .iter()
                .any(|name| claims.get(*name).is_some_and(|own| own == text))
        };
        let names = names.into_iter().flatten().chain(session.user_names());
        session.names = names
            .filter(|text| !is_kept(text))
            .unique()
            .take(NAMES_MAX)
            .collect();
        session.claims = Value::Object(claims);
        session.named_groups.take_if(|_| !user.is_partial);
        if !login.groups.is_empty() {
            let is_kept = |group: &str| login.groups.iter().any(|kept| **kept == *group);
            retain_groups(&mut session.claims, &login.tokens.groups_claim, is_kept);
        }
        Ok(())
    }

    /// Checks `emailDomains`. Silence is no verification, because Entra ID lets a tenant's admin enter
    /// any address, and sends no `email_verified`.
    fn check_domain(self, claims: &Map<String, Value>) -> Result<(), SessionError> {
        let domains = &self.login.email_domains;
        let email = claims.get("email").and_then(Value::as_str);
        let domain = email
            .and_then(|it| it.split_once('@'))
            .unwrap_or_default()
            .1;
        if domains.is_empty() {
            Ok(())
        } else if !claims.contains_key("email_verified") || denies_email(claims) {
            Err(SessionError::UnconfirmedEmail)
        } else if domains.iter().any(|it| it.eq_ignore_ascii_case(domain)) {
            Ok(())
        } else {
            Err(SessionError::OtherDomain)
        }
    }

    /// Removes the groups that none of `namers` names.
    pub(super) fn keep_named_groups(self, session: &mut Session, namers: Namers) {
        let named = self.named_groups(namers);
        let claim = &self.login.tokens.groups_claim;
        retain_groups(&mut session.claims, claim, |group| named.contains(group));
        session.named_groups = Some(digest(&self.named_groups(Namers::All)));
    }

    /// Returns true if the session may have dropped a group that a policy has named since.
    pub fn may_lack_named_group(self, session: &Session) -> bool {
        let named = session.named_groups.as_ref();
        named.is_some_and(|it| *it != digest(&self.named_groups(Namers::All)))
    }

    /// Names the first claim that `rules` expect in vain, and what the provider has sent instead.
    pub fn mismatch(self, session: &Session, rules: &[AccessRule]) -> Option<String> {
        let login = self.login;
        let groups_claim = &login.tokens.groups_claim;
        let mut expectations = rules.iter().flat_map(|rule| {
            let groups = (!rule.groups.is_empty()).then_some((groups_claim, &rule.groups));
            groups
                .into_iter()
                .chain(rule.claims.iter().map(|it| (&it.claim, &it.values)))
        });
        let claims = &session.claims;
        let (claim, values) =
            expectations.find(|(claim, values)| !values.iter().any(|it| claim.has(claims, it)))?;
        let top = claim.0.trim_start_matches('/');
        let is_kept = login.claims.iter().any(|it| top.starts_with(it.as_str()));
        let is_filtered =
            claim == groups_claim && (!login.groups.is_empty() || session.has_dropped_groups());
        let found = match (claim.of(claims), &session.note) {
            (Some(value), _) if is_filtered => format!(
                "the groups that the session keeps are {}",
                listed([&*value.to_string()])
            ),
            (Some(value), _) => format!("the token has {}", listed([&*value.to_string()])),
            (None, _) if !is_kept => {
                "the session does not keep it; list it in `oidc.claims`".to_owned()
            }
            (None, Some(note)) => format!("the ID token lacks it; {note}"),
            (None, None) => "the ID token lacks it".to_owned(),
        };
        let values = listed(values.iter().map(|it| &**it));
        Some(format!(
            "`access` expects {values} in the claim `{}`, but {found}",
            claim.0
        ))
    }
}

/// Describes the claims that a user has.
fn note(user: &User) -> String {
    let is_of_user = |name: &&str| !OF_TOKEN.contains(name);
    let own = user.claims.keys().map(String::as_str).filter(is_of_user);
    let elsewhere = user
        .of_access_token
        .iter()
        .map(String::as_str)
        .filter(is_of_user);
    let elsewhere = listed(elsewhere.filter(|name| !user.claims.contains_key(*name)));
    let own = listed(["sub"].into_iter().chain(own));
    match elsewhere.is_empty() {
        true => format!("it has {own}"),
        false => format!("only the access token has {elsewhere}; the ID token has {own}"),
    }
}
