//! The cookies of logins. An encrypted cookie is the whole session, so every node accepts it and a
//! login writes nothing.

use std::sync::Arc;

use http::header::{COOKIE, ORIGIN, SEC_WEBSOCKET_VERSION};
use http::{HeaderMap, HeaderValue};
use raftgate_base::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Claims, Question, cookie_values, denies_email};
use crate::model::login::{Logout, SUBJECT_CLAIMS};
use crate::model::redirect::ClientOrigin;
use crate::model::spec::Login;
use crate::model::{Digest, Name, Timestamp};
use crate::table::Snapshot;

/// The start of the names of all login cookies. Backends never get them.
pub const LOGIN_COOKIE_PREFIX: &str = "__Host-raftgate-login-";

/// The reason for refusing a valid session.
pub const CROSS_ORIGIN: &str = "the request has a session, but comes from a page of another origin";

/// The size of a cookie's name and value that browsers accept (RFC 6265 §6.1).
const COOKIE_BYTES_MAX: usize = 4096;

/// The reason why a user gets no session.
#[derive(Debug, Error)]
pub enum SessionError {
    /// The claims exceed a cookie.
    #[error(
        "the user's groups and claims exceed a cookie; list the necessary groups in `authentication.oidc.groups`"
    )]
    TooLarge,
    /// The policy relies on an address that anyone may have entered.
    #[error(
        "the provider has not verified the user's email address; verify it, or set `allowUnverifiedEmail`"
    )]
    UnverifiedEmail,
    /// The cookie cannot be encrypted.
    #[error("this node lacks the key for sessions")]
    NoKey,
}

#[derive(Serialize, Deserialize)]
struct Session {
    start: Timestamp,
    end: Timestamp,
    /// The status version of the node that created the session.
    version: u64,
    claims: Value,
    /// The user's names that `claims` lacks. They are not verified, so only a logout may use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names: Vec<String>,
}

/// The sessions of one policy on one host.
#[derive(Debug, Clone, Copy)]
pub struct Sessions<'a> {
    /// The table that has the policy.
    pub table: &'a Snapshot,
    /// The policy's name.
    pub policy: &'a Name,
    /// The policy's login.
    pub login: &'a Login,
    /// The requested host.
    pub host: &'a str,
}

/// Returns the names of a request's login cookies, each with the size of the whole cookie. Browsers
/// send the oldest first.
pub fn login_cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, usize)> {
    let lines = headers.get_all(COOKIE).into_iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let ours = cookies
        .map(<[u8]>::trim_ascii)
        .filter(|it| it.starts_with(LOGIN_COOKIE_PREFIX.as_bytes()));
    ours.filter_map(|cookie| {
        let name = cookie.split(|byte| *byte == b'=').next()?;
        Some((str::from_utf8(name.trim_ascii()).ok()?, cookie.len()))
    })
}

/// Returns the `Set-Cookie` value for a login cookie. A lifetime of 0 deletes it.
pub fn login_cookie(name: &str, value: &str, seconds: u64) -> Option<HeaderValue> {
    let text = format!("{name}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax");
    HeaderValue::try_from(text).ok()
}

/// Returns true if a page of another origin has caused the request. Other programs than browsers send
/// neither header.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    match (headers.get("sec-fetch-site"), headers.get(ORIGIN)) {
        (Some(site), _) => site != "same-origin" && site != "none",
        (None, Some(origin)) => *origin != ClientOrigin::of(headers, false).text(),
        (None, None) => false,
    }
}

impl Sessions<'_> {
    fn cookie_name(self) -> String {
        let digest = Digest::of_parts([self.policy.as_str().as_bytes()]).to_string();
        format!("{LOGIN_COOKIE_PREFIX}{digest:.12}")
    }

    /// Returns the facts to which a session is bound. They include the kept claims and groups, so that
    /// a user logs in again if a policy needs more.
    fn context(self) -> Digest {
        let login = self.login;
        let email = if login.allows_unverified_email {
            "any"
        } else {
            "verified"
        };
        let fixed = [
            "session",
            self.host,
            self.policy.as_str(),
            &login.tokens.issuer,
            &login.client_id,
            email,
        ];
        let claims = login.claims.iter().map(String::as_str);
        let groups = login.groups.iter().map(|it| &**it);
        Digest::of_parts(
            fixed
                .into_iter()
                .chain(claims)
                .chain([""])
                .chain(groups)
                .map(str::as_bytes),
        )
    }

    /// Returns the `Set-Cookie` value that starts a session for the user with these verified claims.
    ///
    /// # Errors
    ///
    /// Fails if the claims cannot be used.
    pub fn begin(self, mut claims: Map<String, Value>) -> Result<HeaderValue, SessionError> {
        let login = self.login;
        let names = SUBJECT_CLAIMS.map(|name| Some((name, claims.get(name)?.as_str()?.to_owned())));
        if denies_email(&claims) && !login.allows_unverified_email {
            if login.needs_verified_email {
                return Err(SessionError::UnverifiedEmail);
            }
            claims.remove("email");
        }
        claims.retain(|name, _| login.claims.contains(name));
        let names = names
            .into_iter()
            .flatten()
            .filter(|(name, _)| !claims.contains_key(*name));
        let names = names.map(|(_, text)| text).collect();
        let mut claims = Value::Object(claims);
        let groups = match &*login.tokens.groups_claim.0 {
            pointer if pointer.starts_with('/') => claims.pointer_mut(pointer),
            name => claims.get_mut(name),
        };
        if let Some(Value::Array(groups)) = groups.filter(|_| !login.groups.is_empty()) {
            groups.retain(|group| login.groups.iter().any(|kept| *group == **kept));
        }
        let start = clock::now();
        let session = Session {
            start,
            end: start.plus_millis(login.session_lifetime.as_secs() * 1000),
            version: self.table.status().version(),
            claims,
            names,
        };
        let plain = serde_json::to_vec(&session).unwrap_or_default();
        let value = self
            .table
            .login_key()
            .and_then(|key| key.seal(&self.context().0, plain));
        let (name, value) = (self.cookie_name(), value.ok_or(SessionError::NoKey)?);
        let cookie = login_cookie(&name, &value, login.session_lifetime.as_secs());
        cookie
            .filter(|_| name.len() + value.len() < COOKIE_BYTES_MAX)
            .ok_or(SessionError::TooLarge)
    }

    /// Returns the claims of the request's session. A session that is not valid counts as absent, so
    /// that the user can log in again.
    pub(super) fn find(self, question: &Question<'_>) -> Result<Option<Claims>, &'static str> {
        let headers = question.headers;
        let may_change = !question.method.is_safe() || headers.contains_key(SEC_WEBSOCKET_VERSION);
        match self.open(headers) {
            Some(_) if may_change && is_cross_origin(headers) => Err(CROSS_ORIGIN),
            claims => Ok(claims),
        }
    }

    fn open(self, headers: &HeaderMap) -> Option<Claims> {
        let name = self.cookie_name();
        let value = cookie_values(headers, &name).next()?;
        let plain = self.table.login_key()?.open(&self.context().0, value)?;
        let Session {
            start,
            end,
            version,
            claims,
            names,
        } = serde_json::from_slice(&plain).ok()?;
        // A shorter `sessionLifetime` also applies to existing sessions.
        let end = end.min(start.plus_millis(self.login.session_lifetime.as_secs() * 1000));
        let kept = SUBJECT_CLAIMS
            .into_iter()
            .filter_map(|name| claims[name].as_str());
        let names = kept.chain(names.iter().map(String::as_str));
        let is_valid = clock::now() < end
            && !Logout::has_ended(self.table.status(), self.policy, names, version);
        is_valid.then(|| Claims(Arc::new(claims)))
    }
}
