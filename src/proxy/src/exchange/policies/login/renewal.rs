//! Renews a request's sessions with their refresh tokens, before the policies read them.
//!
//! The result replaces the request's cookies, so the policies see an ordinary session or none. One task
//! calls the provider for all requests with the same session, and its result is kept for those that
//! were sent before the browser got the new cookies. Nodes do not coordinate.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{AUTHORIZATION, CACHE_CONTROL, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use moka::sync::Cache;
use tokio::sync::watch;

use super::refusals::sessions_of;
use super::{client, log_dropped_groups, session_tokens, user_of};
use crate::exchange::Routed;
use crate::model::{Digest, Name};
use crate::observe::Metrics;
use crate::policy::{
    Checks, Hidden, LOGIN_COOKIE_PREFIX, Session, SessionCookies, SessionError, SessionTokens,
    Sessions, cookie_values, hide,
};
use crate::table::{AttachedPolicy, Live, Snapshot};
use crate::upstream::LoginError;
use crate::worker::Worker;

/// The time for which the result of a call serves further requests with the old cookies.
const RESULT_LIFETIME: Duration = Duration::from_secs(60);
/// The maximum number of such results.
const RESULTS_MAX: u64 = 10_000;
/// The time after a failure for which a session that is still valid does not call the provider.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The duration of a failed call from which the pause applies to all sessions of the policy.
const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// The time after a failure for which a session that is no longer valid does not call the provider.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The headers that override `Cache-Control` for some caches.
const OF_CDNS: [&str; 4] = [
    "cdn-cache-control",
    "cloudflare-cdn-cache-control",
    "surrogate-control",
    "x-accel-expires",
];

/// A session with its tokens.
#[derive(Clone)]
struct Current {
    session: Session,
    tokens: SessionTokens,
    /// The cookies for both, if they differ from the request's.
    cookies: Option<SessionCookies>,
}

/// The result of one call.
struct Outcome {
    at: Instant,
    /// The session after the call, or `None` if the provider has ended it.
    current: Option<Current>,
    /// Whether the provider could not confirm the session.
    is_outage: bool,
}

type Call = watch::Receiver<Option<Arc<Outcome>>>;

/// The renewals of all workers of a node.
pub(crate) struct Renewals {
    calls: Cache<Digest, Call>,
    /// The policies whose provider has just failed slowly.
    paused: Cache<Name, ()>,
}

/// Omits the content, which has tokens.
impl fmt::Debug for Renewals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Renewals")
    }
}

impl Default for Renewals {
    fn default() -> Renewals {
        // The default policy would refuse new entries in a full cache.
        let calls = Cache::builder().eviction_policy(moka::policy::EvictionPolicy::lru());
        Renewals {
            calls: calls
                .max_capacity(RESULTS_MAX)
                .time_to_live(RESULT_LIFETIME)
                .build(),
            paused: Cache::builder().time_to_live(RETRY_INTERVAL).build(),
        }
    }
}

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
    let renewal = |attached| table.modifiers_of(attached)?.login.as_ref()?.renewal;
    table.has_logins() && chain.iter().any(|it| renewal(it).is_some())
}

/// Keeps every cache from storing a response that sets `cookie`, if that is a session's.
pub(in crate::exchange) fn forbid_storing(cookie: &HeaderValue, headers: &mut HeaderMap) {
    if cookie
        .as_bytes()
        .starts_with(LOGIN_COOKIE_PREFIX.as_bytes())
    {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for name in OF_CDNS {
            headers.remove(name);
        }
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
        let mut current = Some(Current {
            session,
            tokens,
            cookies: None,
        });
        if let Some(old) = current.take_if(|it| sessions.is_due(&it.session, &it.tokens)) {
            current = renewal(routed, sessions, old, headers).await;
        }
        if let Some(cookies) = current.as_ref().and_then(|it| it.cookies.as_ref()) {
            renewed.cookies.extend(cookies.for_response(headers));
            replace_cookie(sessions, headers, cookies.session());
        }
        match current {
            Some(current) if is_usable(sessions, &current) => {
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

fn is_usable(sessions: Sessions<'_>, current: &Current) -> bool {
    !sessions.is_overdue(&current.session) && !sessions.lacks_access_token(&current.tokens)
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Replaces the session's own cookie in a request, or removes it.
fn replace_cookie(sessions: Sessions<'_>, headers: &mut HeaderMap, value: Option<&str>) {
    let name = sessions.cookie_name();
    let cookie = value.and_then(|value| format!("{name}={value}").try_into().ok());
    hide(&[Hidden::Cookie(name.into())], headers, &mut Uri::default());
    if let Some(cookie) = cookie {
        headers.append(COOKIE, cookie);
    }
}

/// Returns the session after its renewal, or `None` if it has ended.
async fn renewal(
    routed: Routed<'_>,
    sessions: Sessions<'_>,
    old: Current,
    headers: &HeaderMap,
) -> Option<Current> {
    let worker = routed.connection.worker();
    let Renewals { calls, paused } = &*worker.renewals;
    let cookie = cookie_values(headers, &sessions.cookie_name()).next()?;
    let key = Digest::of_parts([cookie, old.tokens.refresh.as_ref()?.as_bytes()]);
    let can_wait = is_usable(sessions, &old);
    let retry_interval = if can_wait {
        RETRY_INTERVAL
    } else {
        URGENT_RETRY_INTERVAL
    };
    let is_stale = |call: &Call| match call.borrow().as_deref() {
        None => call.has_changed().is_err(),
        Some(Outcome {
            at,
            is_outage: true,
            ..
        }) => at.elapsed() >= retry_interval,
        Some(Outcome { current, .. }) => current
            .as_ref()
            .is_some_and(|it| sessions.is_due(&it.session, &it.tokens)),
    };
    let known = calls.get(&key);
    if known.is_none() && can_wait && paused.contains_key(sessions.policy) {
        return Some(old);
    }
    // A provider may have revoked the request's refresh token, so a later call uses the newest one.
    let newest = known.and_then(|call| call.borrow().as_ref()?.current.clone());
    let start = || {
        start_call(
            worker,
            routed,
            sessions,
            newest.unwrap_or_else(|| old.clone()),
        )
    };
    let mut call = calls
        .entry(key)
        .or_insert_with_if(start, is_stale)
        .into_value();
    match call.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(outcome)) => outcome.current.clone(),
        _ => Some(old),
    }
}

/// Starts a task, so that the new tokens are not lost if the first client leaves.
fn start_call(worker: &Worker, routed: Routed<'_>, sessions: Sessions<'_>, old: Current) -> Call {
    let (sender, call) = watch::channel(None);
    let caller = Caller {
        live: Arc::clone(&worker.live),
        checks: Arc::clone(&worker.checks),
        metrics: worker.metrics.clone(),
        renewals: Arc::clone(&worker.renewals),
    };
    let table = Arc::clone(&routed.matched.snapshot);
    let (policy, host) = (sessions.policy.clone(), sessions.host.to_owned());
    tokio::task::spawn_local(async move {
        if let Some(login) = table.login(&policy) {
            let sessions = Sessions {
                table: &table,
                policy: &policy,
                login,
                host: &host,
            };
            sender.send_replace(Some(Arc::new(caller.call(sessions, old).await)));
        }
    });
    call
}

/// The parts of a worker that a call needs.
struct Caller {
    live: Arc<Live>,
    checks: Arc<Checks>,
    metrics: Metrics,
    renewals: Arc<Renewals>,
}

/// The reason why a session is not renewed.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Provider(#[from] LoginError),
    #[error(transparent)]
    Session(#[from] SessionError),
}

impl Caller {
    async fn call(self, sessions: Sessions<'_>, mut current: Current) -> Outcome {
        let (started, policy) = (Instant::now(), sessions.policy);
        let (has_ended, is_outage) = match self.refresh(sessions, &mut current).await {
            Ok(()) => (false, false),
            Err(RenewalError::Provider(error)) if error.is_temporary() => {
                let cause = error
                    .cause()
                    .map_or_else(|| error.to_string(), str::to_owned);
                self.metrics.note_login_failure(
                    policy,
                    "the provider is not available, so sessions are not renewed",
                    &cause,
                );
                if started.elapsed() >= SLOW_FAILURE {
                    self.renewals.paused.insert(policy.clone(), ());
                }
                (false, true)
            }
            Err(RenewalError::Provider(LoginError::Refused { code, description }))
                if code == "invalid_grant" =>
            {
                tracing::info!(%policy, user = current.session.subject(), cause = description, "the provider has ended a session");
                (true, false)
            }
            Err(RenewalError::Provider(error)) => {
                self.metrics.note_login_failure(
                    policy,
                    "a renewal has failed, which ends its session",
                    &error.to_string(),
                );
                (true, false)
            }
            Err(RenewalError::Session(error)) => {
                tracing::info!(%policy, user = current.session.subject(), %error, "a session has ended at its renewal");
                (true, false)
            }
        };
        Outcome {
            at: Instant::now(),
            current: (!has_ended).then_some(current),
            is_outage,
        }
    }

    /// Replaces the tokens and then the claims. The new tokens are kept even if UserInfo fails.
    async fn refresh(
        &self,
        sessions: Sessions<'_>,
        current: &mut Current,
    ) -> Result<(), RenewalError> {
        let client = client(&self.live, &self.checks, sessions.login).ok_or(LoginError::Unknown)?;
        let old_token = current.tokens.refresh.clone().unwrap_or_default();
        let mut tokens = client.refresh(&old_token).await?;
        // Without an ID token, only UserInfo can describe the user.
        let subject = current.session.subject();
        if *tokens.claims.entry("sub").or_insert(subject.into()) != subject {
            return Err(LoginError::Invalid("the new token describes another user").into());
        }
        current.tokens = session_tokens(sessions.login, &tokens);
        current.tokens.refresh.get_or_insert(old_token);
        if sessions.lacks_access_token(&current.tokens) {
            return Err(LoginError::Invalid("it has no current access token").into());
        }
        current.cookies = Some(sessions.cookies(&current.session, &current.tokens)?);
        let user = user_of(client, sessions, &mut tokens).await?;
        if tokens.id_token.is_none() && sessions.lacks_needed_claim(&user.claims) {
            return Err(LoginError::Invalid(
                "it has no ID token, and UserInfo lacks a claim that the policy uses",
            )
            .into());
        }
        let is_described = tokens.id_token.is_some() || user.claims.len() > 1;
        current.session = sessions.renew(current.session.clone(), is_described.then_some(user))?;
        log_dropped_groups(sessions.policy, &current.session);
        current.cookies = Some(sessions.cookies(&current.session, &current.tokens)?);
        Ok(())
    }
}
