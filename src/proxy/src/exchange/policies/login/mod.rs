//! A browser's way through a login: the redirect to the provider, and the return.
//!
//! Each attempt has its own encrypted cookie, so tabs do not collide and any node can finish it.
//! [`refusals`] decides when a login starts, [`renewal`] keeps a session current, and [`logout`] and
//! [`back_channel`] end it.

mod back_channel;
mod logout;
pub(crate) mod members;
mod refresh;
pub(super) mod refusals;
pub(crate) mod renewal;
pub(crate) mod renewals;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::header::{CACHE_CONTROL, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode, request};
use percent_encoding::percent_decode_str;
use raftgate_base::clock;
use raftgate_base::time;
use raftgate_model::login::{CALLBACK_PATH, SUBJECT_CLAIMS};
use raftgate_model::redirect::ClientOrigin;
use raftgate_model::spec::{Login, Secret};
use raftgate_model::{Name, Timestamp};
use raftgate_observe::LogThrottle;
use raftgate_table::policy::{
    Checks, LOGIN_COOKIE_PREFIX, Session, SessionError, SessionTokens, Sessions, User,
    cookie_values, login_cookie, login_cookies, unverified_claims,
};
use raftgate_table::{Live, Snapshot};
use raftgate_upstream::{ClientBody, CodeFlow, LoginError, OpenIdClient, Tokens};
use serde::{Deserialize, Serialize};

use crate::connection::Downstream;
use crate::exchange::admit::Admitted;
use crate::exchange::respond::Reply;
use crate::message::error::ProxyError;
use crate::message::query;
use crate::worker::Worker;

const LOGOUT_PATH: &str = "/.raftgate/logout";

/// The longest time before its expiry at which an access token is no longer forwarded.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(600);
/// The maximum number of attempts that a browser keeps.
const ATTEMPTS_MAX: usize = 16;
/// The maximum total size of their cookies, which stays below the limits of common balancers.
const ATTEMPTS_BYTES_MAX: usize = 6 * 1024;
/// The maximum length of the path and query to which a user returns.
const TARGET_BYTES_MAX: usize = 2048;
/// The maximum wait for the key, which the leader creates after the first policy with a login.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The content of an attempt's cookie.
#[derive(Serialize, Deserialize)]
struct Attempt {
    policy: String,
    end: Timestamp,
    /// The origin, path and query of the request that started the login.
    origin: String,
    target: String,
    verifier: String,
}

/// Returns the path and query to which a user returns, without a query that is too long.
fn target_of(admitted: &Admitted<'_>, head: &request::Parts) -> String {
    let path = admitted.path.of(&head.uri);
    let whole = head.uri.query().map(|query| format!("{path}?{query}"));
    let mut targets = whole.as_deref().into_iter().chain([path]);
    targets
        .find(|it| it.len() <= TARGET_BYTES_MAX)
        .unwrap_or("/")
        .to_owned()
}

/// Starts a login that ends at `target`, and returns the redirect to the provider.
async fn begin(
    worker: &Worker,
    head: &request::Parts,
    sessions: Sessions<'_>,
    target: String,
    parameters: &BTreeMap<String, String>,
) -> Result<Reply, ProxyError> {
    let Sessions {
        policy,
        login,
        host,
        ..
    } = sessions;
    let origin = ClientOrigin::of(&head.headers, false);
    if !origin.is_trustworthy() {
        return Err(ProxyError::of_login(
            StatusCode::INTERNAL_SERVER_ERROR,
            "a login needs HTTPS, because browsers refuse its cookies otherwise",
        ));
    }
    let table = table_with_key(worker).await;
    let verifier = CodeFlow::new_verifier().ok_or_else(no_key)?;
    let origin = origin.text();
    let flow = CodeFlow {
        client: client(&worker.live, &worker.checks, login).ok_or_else(no_key)?,
        redirect_uri: &format!("{origin}{CALLBACK_PATH}"),
        verifier: &verifier,
    };
    let location = flow.url(&login.scopes, parameters).await;
    let location = location.map_err(|error| failed(policy, &error))?;
    let name = attempt_name(&flow.state());
    let attempt = Attempt {
        policy: policy.to_string(),
        end: clock::now().plus_millis(ATTEMPT_LIFETIME.as_secs() * 1000),
        origin,
        target,
        verifier,
    };
    let plain = serde_json::to_vec(&attempt).unwrap_or_default();
    let context = format!("{name} {host}");
    let value = table
        .login_key()
        .and_then(|key| key.seal(context.as_bytes(), plain))
        .ok_or_else(no_key)?;

    let evicted = evicted(&head.headers, name.len() + value.len()).filter_map(deletion);
    let cookies = evicted.chain(login_cookie(&name, &value, ATTEMPT_LIFETIME.as_secs()));
    Ok(with_cookies(
        Reply::redirect(StatusCode::FOUND, location)?,
        cookies,
    ))
}

/// Returns the oldest attempts, which must make room for a new one of `size` bytes.
fn evicted(headers: &HeaderMap, mut size: usize) -> impl Iterator<Item = &str> {
    let prefix = attempt_name("");
    let attempts =
        Vec::from_iter(login_cookies(headers).filter(|(name, _)| name.starts_with(&prefix)));
    let newest_first = attempts.into_iter().rev().enumerate();
    let over = newest_first.filter_map(move |(index, (name, bytes))| {
        size += bytes;
        (index + 1 >= ATTEMPTS_MAX || size > ATTEMPTS_BYTES_MAX).then_some(name)
    });
    over.take(4 * ATTEMPTS_MAX)
}

/// Returns true if [`respond`] handles the request, instead of a route.
pub(crate) fn applies(connection: &Downstream, path: &str) -> bool {
    matches!(path, CALLBACK_PATH | LOGOUT_PATH) && connection.worker().live.load().has_logins()
}

/// Responds to the return from a provider, or to a logout.
pub(crate) async fn respond(
    connection: &Downstream,
    head: &request::Parts,
    body: &mut ClientBody,
    admitted: &Admitted<'_>,
) -> Result<Reply, ProxyError> {
    let (worker, host) = (connection.worker(), admitted.authority.host());
    if admitted.path.of(&head.uri) == LOGOUT_PATH {
        return match back_channel::applies(head) {
            true => back_channel::respond(connection, body).await,
            false => logout::respond(worker, head, host).await,
        };
    }
    let state = parameter(head, "state").unwrap_or_default();
    if let Some(reply) = logout::after_provider(head, &state) {
        return reply;
    }
    let table = table_with_key(worker).await;
    let name = attempt_name(&state);
    let attempt = cookie_values(&head.headers, &name)
        .next()
        .and_then(|value| {
            let plain = table
                .login_key()?
                .open(format!("{name} {host}").as_bytes(), value)?;
            let attempt: Attempt = serde_json::from_slice(&plain).ok()?;
            let policy = Name::new(&attempt.policy).ok()?;
            (clock::now() < attempt.end).then_some((table.login(&policy)?, policy, attempt))
        });
    let Some((login, policy, attempt)) = attempt else {
        return return_to_session(&table, head, host);
    };
    let sessions = Sessions {
        table: &table,
        policy: &policy,
        login,
        host,
    };
    let cookies = match finish(worker, head, sessions, &attempt).await {
        Ok(cookies) => cookies,
        // A provider refuses a tab that has waited too long, although another one has logged in.
        Err(_)
            if sessions.open(&head.headers).is_some_and(|it| {
                !sessions.is_due(&it, &sessions.tokens(&it, &head.headers))
                    && !sessions.may_lack_named_group(&it)
            }) =>
        {
            Vec::new()
        }
        Err(error) => {
            return Err(
                error.offering_other_user(logout::other_user_url(sessions, &attempt.target))
            );
        }
    };
    // With the origin, a path that starts with two slashes cannot name another host.
    let reply = Reply::redirect(StatusCode::FOUND, attempt.origin + &attempt.target)?;
    Ok(with_cookies(
        reply,
        deletion(&name).into_iter().chain(cookies),
    ))
}

/// Returns the sessions of all policies with a login.
fn all_sessions<'a>(table: &'a Snapshot, host: &'a str) -> impl Iterator<Item = Sessions<'a>> {
    table.logins().map(move |(policy, login)| Sessions {
        table,
        policy,
        login,
        host,
    })
}

/// Responds to a callback without an attempt, which the Back button or an old tab has caused.
fn return_to_session(
    table: &Snapshot,
    head: &request::Parts,
    host: &str,
) -> Result<Reply, ProxyError> {
    let session = all_sessions(table, host).find_map(|it| it.open(&head.headers));
    // Cognito returns from a logout without any parameter.
    if session.is_none()
        && head.uri.query().is_none()
        && table.logins().any(|(_, login)| login.has_provider_logout)
    {
        return logout::last_reply(None);
    }
    let session = session.ok_or_else(|| {
        ProxyError::of_login(
            StatusCode::BAD_REQUEST,
            "this login has ended or expired, or the browser blocks cookies; open the \
             application's address again",
        )
    })?;
    let origin = ClientOrigin::of(&head.headers, false).text();
    let location = origin + session.home.as_deref().unwrap_or("/");
    Ok(with_cookies(
        Reply::redirect(StatusCode::FOUND, location)?,
        [],
    ))
}

/// Redeems the code, and returns the session's cookies.
async fn finish(
    worker: &Worker,
    head: &request::Parts,
    sessions: Sessions<'_>,
    attempt: &Attempt,
) -> Result<Vec<HeaderValue>, ProxyError> {
    let Sessions { policy, login, .. } = sessions;
    let fail = |error| failed(policy, &error);
    let client = client(&worker.live, &worker.checks, login).ok_or_else(no_key)?;
    // A code from another provider must not reach this one (RFC 9207).
    if parameter(head, "iss").is_some_and(|issuer| !client.has_issuer(&issuer)) {
        return Err(fail(LoginError::Invalid("it is from another issuer")));
    }
    let code = parameter(head, "code").ok_or_else(|| {
        let [code, description] =
            ["error", "error_description"].map(|it| parameter(head, it).unwrap_or_default());
        fail(LoginError::refused(&code, &description.replace('+', " ")))
    })?;
    let flow = CodeFlow {
        client,
        redirect_uri: &format!("{}{CALLBACK_PATH}", attempt.origin),
        verifier: &attempt.verifier,
    };
    let mut tokens = flow.redeem(&code).await.map_err(fail)?;
    let kept = session_tokens(login, &tokens);
    if sessions.lacks_access_token(&kept) {
        return Err(fail(LoginError::Invalid("it has no current access token")));
    }
    if login.renewal.is_some() && kept.refresh.is_none() {
        let problem = "the provider sends no refresh token, so sessions end at their first renewal";
        let remedy =
            "allow the grant `refresh_token` for the client, or add `offline_access` to `scopes`";
        worker.metrics.note_login_failure(policy, problem, remedy);
    }
    let user = user_of(client, sessions, &mut tokens).await.map_err(fail)?;
    let home = attempt.target.split('?').next().unwrap_or_default();
    let session = sessions.begin(user, home);
    let cookies = session
        .inspect(|it| log_dropped_groups(policy, it))
        .and_then(|it| sessions.cookies(&it, &kept));
    let cookies = cookies.map_err(|error| match error {
        SessionError::NoKey => no_key(),
        _ => report(policy, StatusCode::FORBIDDEN, error.to_string(), None),
    })?;
    Ok(cookies.for_response(&head.headers))
}

/// Returns the tokens that a session may keep, right after the provider has issued them.
fn session_tokens(login: &Login, tokens: &Tokens) -> SessionTokens {
    let interval = login.renewal.map(|it| it.interval);
    let lifetime = tokens.access_lifetime.or(interval).unwrap_or_default();
    let lifetime = lifetime.min(login.session_lifetime + EXPIRY_MARGIN);
    // The margin covers the way to the backend, and a provider that rounds to whole seconds.
    let usable = lifetime - EXPIRY_MARGIN.min(lifetime / 2);
    let until = clock::now().plus_millis(usable.as_millis() as u64);
    SessionTokens {
        refresh: tokens.refresh_token.clone(),
        access: tokens.access_token.clone().map(|token| (token, until)),
        id: tokens.id_token.clone(),
        serial: 0,
    }
}

/// Returns the user whom the tokens describe, with the claims of UserInfo if the ID token lacks any.
async fn user_of(
    client: OpenIdClient<'_>,
    sessions: Sessions<'_>,
    tokens: &mut Tokens,
) -> Result<User, LoginError> {
    let Sessions { policy, login, .. } = sessions;
    // A logout may name the user by any of `SUBJECT_CLAIMS`.
    let mut wanted = login
        .claims
        .iter()
        .map(String::as_str)
        .chain(SUBJECT_CLAIMS);
    let mut is_partial = false;
    let is_needed = sessions.lacks_needed_claim(&tokens.claims);
    if (is_needed || !wanted.all(|name| tokens.claims.contains_key(name)))
        && let Some(error) = client.complete(tokens).await?
    {
        is_partial = true;
        if is_needed && error.is_temporary() {
            return Err(error);
        }
        static LOGGED: LazyLock<LogThrottle<Name>> = LazyLock::new(LogThrottle::default);
        if let Some(times) = LOGGED.note(policy.clone(), time::now()) {
            tracing::warn!(%policy, %error, cause = error.cause(), times,
                "UserInfo cannot be used, so sessions get only the claims of the ID token");
        }
    }
    let of_access_token = tokens.access_token.as_deref().and_then(unverified_claims);
    Ok(User {
        is_partial,
        claims: std::mem::take(&mut tokens.claims),
        of_access_token: of_access_token
            .into_iter()
            .flatten()
            .map(|it| it.0)
            .collect(),
    })
}

fn log_dropped_groups(policy: &Name, session: &Session) {
    static LOGGED: LazyLock<LogThrottle<Name>> = LazyLock::new(LogThrottle::default);
    if session.has_dropped_groups()
        && let Some(times) = LOGGED.note(policy.clone(), time::now())
    {
        tracing::warn!(%policy, user = session.subject(), times,
            "a user's groups exceed a cookie, so the session keeps only those that policies name");
    }
}

/// Returns the gateway's client at the provider, or `None` if this node cannot decrypt its secret.
fn client<'a>(
    live: &'a Arc<Live>,
    checks: &'a Checks,
    login: &'a Login,
) -> Option<OpenIdClient<'a>> {
    let secret = match &login.client_secret {
        None => None,
        Some(Secret::Plain(secret)) => Some(secret.as_str()),
        Some(_) => return None,
    };
    Some(OpenIdClient {
        live,
        checks,
        tokens: &login.tokens,
        tenants: &login.tenants,
        secret,
        authentication: login.client_authentication,
        hosts: login.allowed_hosts.as_ref(),
    })
}

async fn table_with_key(worker: &Worker) -> Arc<Snapshot> {
    let mut published = worker.live.published();
    let has_key = published.wait_for(|_| worker.live.load().login_key().is_some());
    drop(tokio::time::timeout(KEY_TIMEOUT, has_key).await);
    worker.live.load()
}

fn attempt_name(state: &str) -> String {
    format!("{LOGIN_COOKIE_PREFIX}try-{state}")
}

fn deletion(name: &str) -> Option<HeaderValue> {
    login_cookie(name, "", 0)
}

fn parameter(head: &request::Parts, name: &str) -> Option<String> {
    form_value(head.uri.query()?, name)
}

fn form_value(form: &str, name: &str) -> Option<String> {
    let value = query::value(form, name)?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

fn with_cookies(mut reply: Reply, cookies: impl IntoIterator<Item = HeaderValue>) -> Reply {
    let headers = reply.head.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for cookie in cookies {
        headers.append(SET_COOKIE, cookie);
    }
    reply
}

fn no_key() -> ProxyError {
    ProxyError::of_login(
        StatusCode::SERVICE_UNAVAILABLE,
        "this node cannot decrypt the secrets for logins; give all nodes the same \
         `secrets.key_file`",
    )
}

fn failed(policy: &Name, error: &LoginError) -> ProxyError {
    report(policy, error.status(), error.to_string(), error.cause())
}

/// Logs a failed login, at most once a minute for each policy and reason.
fn report(policy: &Name, status: StatusCode, reason: String, cause: Option<&str>) -> ProxyError {
    static LOGGED: LazyLock<LogThrottle<(Name, String)>> = LazyLock::new(LogThrottle::default);
    if let Some(times) = LOGGED.note((policy.clone(), reason.clone()), time::now()) {
        tracing::warn!(%policy, reason, cause, times, "a login failed");
    }
    ProxyError::of_login(status, reason)
}
