//! The cookies of logins. An encrypted cookie is the whole session, so every node accepts it and a
//! login writes nothing.
//!
//! The provider's tokens are in further cookies, which `session_tokens` describes.

use std::sync::Arc;
use std::time::Duration;

use http::header::{ORIGIN, SEC_WEBSOCKET_VERSION};
use http::{HeaderMap, HeaderValue};
use raftgate_base::clock;
use raftgate_model::header_value;
use raftgate_model::login::{Logout, ProviderLogout, SUBJECT_CLAIMS, WITHOUT_SID};
use raftgate_model::redirect::ClientOrigin;
use raftgate_model::spec::{Login, Renewal};
use raftgate_model::{Digest, Name, Timestamp, cookies};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use super::session_claims::Namers;
use super::session_tokens::PARTS_MAX;
use super::{Claims, Question, SessionTokens, User, cookie_values};
use crate::Snapshot;

/// The start of the names of all login cookies. Backends never get them.
pub const LOGIN_COOKIE_PREFIX: &str = "__Host-raftgate-login-";

/// The start of the names of [`Sessions::logout_mark`].
pub const LOGOUT_MARK_PREFIX: &str = "__Host-raftgate-login-out-";

/// The reason for refusing a valid session.
pub const CROSS_ORIGIN: &str = "the request has a session, but comes from a page of another origin";

/// The size of a cookie's name and value that browsers accept (RFC 6265 §6.1).
const COOKIE_BYTES_MAX: usize = 4096;
/// The time for which the cookies outlive a session with `providerLogout`, so that a late logout still
/// finds the provider.
const LINGER_MILLIS: u64 = 7 * 24 * 3_600_000;
/// The maximum length of [`Session::home`].
const HOME_BYTES_MAX: usize = 200;

/// The reason why a user gets no session.
#[derive(Debug, Error)]
pub enum SessionError {
    /// The claims exceed a cookie.
    #[error(
        "the user's groups and claims exceed a cookie; name fewer of them in the policy's \
         `groups` and `claims`"
    )]
    TooLarge,
    /// The tokens exceed their cookies.
    #[error("the provider's tokens exceed their cookies; remove claims from its access tokens")]
    TokensTooLarge,
    /// The user's address is not in an allowed domain.
    #[error("the user's email address is not in an allowed domain")]
    OtherDomain,
    /// The provider does not vouch for the address whose domain would decide.
    #[error("the provider does not state that it has verified the user's email address")]
    UnconfirmedEmail,
    /// The policy relies on an address that anyone may have entered.
    #[error(
        "the provider has not verified the user's email address; verify it, or set \
         `allowUnverifiedEmail`"
    )]
    UnverifiedEmail,
    /// The cookie cannot be encrypted.
    #[error("this node lacks the key for sessions")]
    NoKey,
}

/// The content of a session's cookie.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Session {
    start: Timestamp,
    end: Timestamp,
    /// The status version of the node that created the session.
    pub(super) version: u64,
    pub(super) claims: Value,
    /// The user's names that `claims` lacks. They are not verified, so only a logout may use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) names: Vec<String>,
    /// The time at which the provider has last confirmed the claims, if that was after the login.
    #[serde(skip_serializing_if = "Option::is_none")]
    renewed: Option<Timestamp>,
    /// The time of the last complete description, if UserInfo has failed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    described: Option<Timestamp>,
    /// The provider's name for its own session.
    #[serde(skip_serializing_if = "Option::is_none")]
    sid: Option<String>,
    /// The path at which the login started, for a browser that returns to a finished login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// A description of the provider's claims, if a needed one is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) note: Option<String>,
    /// A digest of the groups that policies named, if the session keeps only those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) named_groups: Option<String>,
}

impl Session {
    /// Returns the user's `sub`.
    pub fn subject(&self) -> &str {
        self.claims["sub"].as_str().unwrap_or_default()
    }

    /// Returns true if the user's groups did not fit, so that only some are kept.
    pub fn has_dropped_groups(&self) -> bool {
        self.named_groups.is_some()
    }

    pub(super) fn user_names(&self) -> impl Iterator<Item = String> {
        let kept = SUBJECT_CLAIMS
            .into_iter()
            .filter_map(|name| self.claims[name].as_str());
        kept.map(str::to_owned).chain(self.names.iter().cloned())
    }

    fn confirmed_until(&self, validity: Duration) -> Timestamp {
        let confirmed = self.renewed.unwrap_or(self.start);
        confirmed.plus_millis(validity.as_millis() as u64)
    }
}

/// The cookies that store a session and its tokens.
#[derive(Debug, Clone)]
pub struct SessionCookies {
    /// The names and values. The session's own cookie is the first.
    pairs: Vec<(String, String)>,
    end: Timestamp,
}

impl SessionCookies {
    /// Returns the value of the session's own cookie.
    pub fn session(&self) -> Option<&str> {
        self.pairs.first().map(|(_, value)| value.as_str())
    }

    /// Returns true if a cookie with this name belongs to the session, or did before.
    fn replace(&self, name: &str) -> bool {
        self.pairs
            .first()
            .is_some_and(|(own, _)| name.starts_with(own))
    }

    /// Returns the `Set-Cookie` values, which also delete the parts that a request has in excess.
    pub fn for_response(&self, request: &HeaderMap) -> Vec<HeaderValue> {
        let seconds = self.end.0.saturating_sub(clock::now().0).div_ceil(1000);
        let is_excess =
            |name: &&str| self.replace(name) && self.pairs.iter().all(|it| it.0 != *name);
        let excess = login_cookies(request)
            .map(|(name, _)| name)
            .filter(is_excess);
        let deletions = excess
            .take(PARTS_MAX)
            .filter_map(|name| login_cookie(name, "", 0));
        let own = self
            .pairs
            .iter()
            .filter_map(|(name, value)| login_cookie(name, value, seconds));
        deletions.chain(own).collect()
    }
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
    let ours =
        cookies::all(headers).filter(|cookie| cookie.starts_with(LOGIN_COOKIE_PREFIX.as_bytes()));
    ours.filter_map(|cookie| {
        let (name, _) = cookies::name_and_value(cookie);
        Some((str::from_utf8(name).ok()?, cookie.len()))
    })
}

/// Returns the `Set-Cookie` value for a login cookie. A lifetime of 0 deletes it.
pub fn login_cookie(name: &str, value: &str, seconds: u64) -> Option<HeaderValue> {
    let text = format!("{name}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax");
    header_value(text).ok()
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
    /// Returns a name for the policy that browsers may see.
    pub fn id(self) -> String {
        let digest = Digest::of_parts([self.policy.as_str().as_bytes()]).to_string();
        format!("{digest:.12}")
    }

    /// Returns the name of the session's cookie, with which the names of its other cookies start.
    pub fn cookie_name(self) -> String {
        format!("{LOGIN_COOKIE_PREFIX}{}", self.id())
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
        // Each of these parts is absent by default, so that older sessions stay valid. No group can
        // be like them.
        let domains = login.email_domains.iter().flat_map(|it| [",domain", it]);
        let tenants = login.tenants.keys().flat_map(|it| [",tenant", it]);
        let sid = login.has_back_channel.then_some(",sid");
        let parts = fixed.into_iter().chain(claims).chain([""]).chain(groups);
        Digest::of_parts(
            parts
                .chain(domains)
                .chain(tenants)
                .chain(sid)
                .map(str::as_bytes),
        )
    }

    /// Returns the ID of a session, which its renewals keep.
    pub fn id_of(self, session: &Session) -> Digest {
        let start = session.start.0.to_be_bytes();
        Digest::of_parts([&self.context().0[..], &start, session.subject().as_bytes()])
    }

    /// Starts a session for a verified user, who has requested the path `home`.
    ///
    /// # Errors
    ///
    /// Fails if the user's claims cannot be used.
    pub fn begin(self, user: User, home: &str) -> Result<Session, SessionError> {
        let start = clock::now();
        let sid = user.claims.get("sid").and_then(Value::as_str);
        let session = Session {
            start,
            end: start.plus_millis(self.login.session_lifetime.as_secs() * 1000),
            version: self.table.status().version(),
            claims: Value::Null,
            names: Vec::new(),
            renewed: None,
            described: None,
            sid: sid
                .filter(|_| self.login.has_back_channel)
                .map(str::to_owned),
            home: (home != "/" && home.len() <= HOME_BYTES_MAX).then(|| home.to_owned()),
            note: None,
            named_groups: None,
        };
        self.with_user(session, user)
    }

    /// Marks a session as confirmed, and replaces its claims if the provider has sent any. Its start,
    /// end and version stay, so that a renewal neither extends it nor undoes a logout. Claims that a
    /// partial description lacks stay for `outageGrace`.
    ///
    /// # Errors
    ///
    /// Fails if the user's claims cannot be used.
    pub fn renew(self, mut session: Session, user: Option<User>) -> Result<Session, SessionError> {
        let confirmed = session
            .renewed
            .replace(clock::now())
            .unwrap_or(session.start);
        let Some(mut user) = user else {
            return Ok(session);
        };
        session.described = user
            .is_partial
            .then(|| session.described.unwrap_or(confirmed));
        let bound = self.login.renewal.map_or(0, |renewal| {
            (renewal.interval + renewal.outage_grace).as_millis() as u64
        });
        if session
            .described
            .is_some_and(|time| clock::now() < time.plus_millis(bound))
        {
            for (name, value) in session.claims.as_object().into_iter().flatten() {
                user.claims.entry(name).or_insert_with(|| value.clone());
            }
        }
        self.with_user(session, user)
    }

    /// Stores as much of the user's claims as fits into the cookie.
    fn with_user(self, mut session: Session, user: User) -> Result<Session, SessionError> {
        self.store_claims(&mut session, user)?;
        if self.sealed(&session).is_err() {
            (session.home, session.note) = (None, None);
        }
        for namers in [Namers::All, Namers::Admins, Namers::Own] {
            if self.sealed(&session).is_err() {
                self.keep_named_groups(&mut session, namers);
            }
        }
        Ok(session)
    }

    pub(super) fn seal(
        self,
        context: Digest,
        content: &impl Serialize,
    ) -> Result<String, SessionError> {
        let plain = serde_json::to_vec(content).unwrap_or_default();
        let value = self
            .table
            .login_key()
            .and_then(|key| key.seal(&context.0, plain));
        value.ok_or(SessionError::NoKey)
    }

    fn sealed(self, session: &Session) -> Result<(String, String), SessionError> {
        let (name, value) = (self.cookie_name(), self.seal(self.context(), session)?);
        match name.len() + value.len() < COOKIE_BYTES_MAX {
            true => Ok((name, value)),
            false => Err(SessionError::TooLarge),
        }
    }

    /// Returns the cookies for a session, and for those of its tokens that the policy needs.
    ///
    /// # Errors
    ///
    /// Fails if they would be too large.
    pub fn cookies(
        self,
        session: &Session,
        tokens: &SessionTokens,
    ) -> Result<SessionCookies, SessionError> {
        let login = self.login;
        let own = self.sealed(session)?;
        let parts = self.token_cookies(session, tokens, own.1.len())?;
        let pairs = [own].into_iter().chain(parts).collect();
        Ok(SessionCookies {
            pairs,
            end: session.end.plus_millis(if login.has_provider_logout {
                LINGER_MILLIS
            } else {
                0
            }),
        })
    }

    /// Returns true if the provider has to confirm the session, or to replace its access token.
    pub fn is_due(self, session: &Session, tokens: &SessionTokens) -> bool {
        let is_old = |it: Renewal| session.confirmed_until(it.interval) <= clock::now();
        self.login.renewal.is_some_and(is_old) || self.lacks_access_token(tokens)
    }

    /// Returns true if a backend needs an access token, but there is no current one.
    pub fn lacks_access_token(self, tokens: &SessionTokens) -> bool {
        self.login.forwards_access_token && tokens.current_access().is_none()
    }

    /// Returns true if not even an outage of the provider extends the session any further.
    pub fn is_overdue(self, session: &Session) -> bool {
        let is_over =
            |it: Renewal| session.confirmed_until(it.interval + it.outage_grace) <= clock::now();
        self.login.renewal.is_some_and(is_over)
    }

    /// Returns the claims of the request's session. A session that is not valid counts as absent, so
    /// that the user can log in again.
    pub(super) fn find(self, question: &Question<'_>) -> Result<Option<Claims>, &'static str> {
        let headers = question.headers;
        let may_change = !question.method.is_safe() || headers.contains_key(SEC_WEBSOCKET_VERSION);
        match self.open(headers).filter(|it| !self.is_overdue(it)) {
            Some(_) if may_change && is_cross_origin(headers) => Err(CROSS_ORIGIN),
            session => Ok(session.map(|it| Claims(Arc::new(it.claims)))),
        }
    }

    /// Returns the request's session, unless it has expired or a logout has ended it. It may still
    /// need a renewal.
    pub fn open(self, headers: &HeaderMap) -> Option<Session> {
        let session = self.decrypt(headers)?;
        // A shorter `sessionLifetime` also applies to existing sessions.
        let lifetime = self.login.session_lifetime.as_secs() * 1000;
        let end = session.end.min(session.start.plus_millis(lifetime));
        let is_marked = self.login.renewal.is_some() && {
            let start = session.start.0.to_string();
            cookie_values(headers, &self.mark_name()).any(|it| it == start.as_bytes())
        };
        (clock::now() < end && !is_marked && !self.is_logged_out(&session)).then_some(session)
    }

    fn mark_name(self) -> String {
        format!("{LOGOUT_MARK_PREFIX}{}", self.id())
    }

    /// Returns the cookie that marks a session as ended in its browser. Without it, a slow response with
    /// renewed cookies would bring the session back.
    pub fn logout_mark(self, session: &Session) -> Option<HeaderValue> {
        let seconds = session.end.0.saturating_sub(clock::now().0).div_ceil(1000);
        login_cookie(&self.mark_name(), &session.start.0.to_string(), seconds)
            .filter(|_| self.login.renewal.is_some())
    }

    /// Returns the request's session, even if it has ended.
    pub fn decrypt(self, headers: &HeaderMap) -> Option<Session> {
        let value = cookie_values(headers, &self.cookie_name()).next()?;
        let plain = self.table.login_key()?.open(&self.context().0, value)?;
        serde_json::from_slice(&plain).ok()
    }

    fn is_logged_out(self, session: &Session) -> bool {
        Logout::has_ended(
            self.table.status(),
            self.policy,
            self.names_of(session).iter().map(String::as_str),
            session.version,
        )
    }

    /// Returns the names by which a logout can end a session.
    pub(super) fn names_of(self, session: &Session) -> Vec<String> {
        let mut at_provider = Vec::new();
        if self.login.has_back_channel {
            at_provider.push(ProviderLogout::user("sub", session.subject()));
            at_provider.push(match &session.sid {
                Some(sid) => ProviderLogout::user("sid", sid),
                None => ProviderLogout::user(WITHOUT_SID, session.subject()),
            });
        }
        session.user_names().chain(at_provider).collect()
    }
}
