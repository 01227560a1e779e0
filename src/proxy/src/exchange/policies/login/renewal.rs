//! Renews a request's sessions with their refresh tokens, before the policies read them.
//!
//! The result replaces the request's cookies, so the policies see an ordinary session or none.
//! [`super::renewals`] shares one call to the provider among all requests of a session.

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use raftgate_model::header_value;
use raftgate_table::policy::{Hidden, LOGIN_COOKIE_PREFIX, Sessions, hide};
use raftgate_table::{AttachedPolicy, Snapshot};

use super::refresh::Current;
use super::refusals::sessions_of;
use super::renewals::renewal;
use crate::exchange::Routed;
use crate::message::headers;

/// The effects of the renewals on one exchange.
#[derive(Default)]
pub(in crate::exchange) struct Renewed {
    /// The `Set-Cookie` values for the response.
    pub(in crate::exchange) cookies: Vec<HeaderValue>,
    /// Whether a session is not valid only because its provider is unreachable.
    pub(in crate::exchange) is_unavailable: bool,
    access_token: Option<HeaderValue>,
}

impl Renewed {
    /// Adds the user's access token to the headers that policies set for the backend.
    #[inline]
    pub(in crate::exchange) fn add_access_token(
        self,
        headers: &mut Vec<(HeaderName, HeaderValue)>,
    ) {
        if let Some(token) = self.access_token {
            headers.retain(|(name, _)| name != AUTHORIZATION);
            headers.push((AUTHORIZATION, token));
        }
    }
}

/// Returns true if a policy of `chain` renews its sessions.
#[inline]
pub(in crate::exchange) fn applies(table: &Snapshot, chain: &[AttachedPolicy]) -> bool {
    let renewal = |attached: &AttachedPolicy| attached.spec()?.login.as_ref()?.renewal;
    table.has_logins() && chain.iter().any(|it| renewal(it).is_some())
}

/// Keeps every cache from storing a response that sets `cookie`, if that is a session's.
pub(in crate::exchange) fn forbid_storing(cookie: &HeaderValue, headers: &mut HeaderMap) {
    if cookie
        .as_bytes()
        .starts_with(LOGIN_COOKIE_PREFIX.as_bytes())
    {
        headers::forbid_storing(headers);
    }
}

/// Renews the sessions that are due, and replaces or removes their cookies in `headers`.
pub(in crate::exchange) async fn renew(
    routed: Routed<'_>,
    chain: &[AttachedPolicy],
    headers: &mut HeaderMap,
) -> Renewed {
    let mut renewed = Renewed::default();
    for sessions in sessions_of(routed, chain).filter(|it| it.login.renewal.is_some()) {
        let Some(session) = sessions.open(headers) else {
            continue;
        };
        let tokens = sessions.tokens(&session, headers);
        let serial = tokens.serial;
        let mut current = Some(Current { session, tokens });
        if let Some(old) = current.take_if(|old| old.is_due(sessions)) {
            current = renewal(
                routed.connection.worker(),
                &routed.matched.snapshot,
                sessions,
                old,
            )
            .await;
        }
        if let Some(new) = current.as_ref().filter(|new| new.tokens.serial != serial)
            && let Ok(cookies) = sessions.cookies(&new.session, &new.tokens)
        {
            renewed.cookies.extend(cookies.for_response(headers));
            replace_cookie(sessions, headers, cookies.session());
        }
        match current {
            Some(current) if current.is_usable(sessions) => {
                let token = current
                    .tokens
                    .access
                    .filter(|_| sessions.login.forwards_access_token);
                renewed.access_token = token.and_then(|it| bearer(&it.0)).or(renewed.access_token);
            }
            unusable => {
                // The browser keeps its cookies, because another node may just have renewed them.
                renewed.is_unavailable |= unusable.is_some();
                replace_cookie(sessions, headers, None);
            }
        }
    }
    renewed
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = header_value(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Replaces the session's own cookie in a request, or removes it.
fn replace_cookie(sessions: Sessions<'_>, headers: &mut HeaderMap, value: Option<&str>) {
    let name = sessions.cookie_name();
    let cookie = value.and_then(|value| header_value(format!("{name}={value}")).ok());
    hide(&[Hidden::Cookie(name.into())], headers, &mut Uri::default());
    if let Some(cookie) = cookie {
        headers.append(COOKIE, cookie);
    }
}
