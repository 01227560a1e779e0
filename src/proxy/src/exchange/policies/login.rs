//! A browser's way through a login: the redirect to the provider, the return, and the logout.
//!
//! Each attempt has its own encrypted cookie, so tabs do not collide and any node can finish it.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, request};
use percent_encoding::percent_decode_str;
use raftgate_base::clock;
use serde::{Deserialize, Serialize};

use crate::connection::ClientConnection;
use crate::exchange::Routed;
use crate::exchange::admit::Admitted;
use crate::exchange::respond::{Content, Reply};
use crate::message::error::ProxyError;
use crate::model::login::{CALLBACK_PATH, SUBJECT_CLAIMS};
use crate::model::redirect::ClientOrigin;
use crate::model::spec::{Login, Secret};
use crate::model::{Name, Timestamp};
use crate::observe::LogThrottle;
use crate::policy::{
    LOGIN_COOKIE_PREFIX, NO_CREDENTIAL, Reason, Refusal, SessionError, Sessions, cookie_values,
    is_cross_origin, login_cookie, login_cookies, parameter_value,
};
use crate::table::{AttachedPolicy, Snapshot};
use crate::upstream::{CodeFlow, LoginError};
use crate::worker::Worker;

const LOGOUT_PATH: &str = "/.raftgate/logout";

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

/// Returns the policy whose login would overcome `refusal`, if the request is a browser's navigation.
pub(super) fn wanted<'a>(
    table: &'a Snapshot,
    chain: &'a [AttachedPolicy],
    refusal: &Refusal,
    head: &request::Parts,
) -> Option<(&'a Name, &'a Login)> {
    let is_candidate = |attached: &&AttachedPolicy| match refusal.reason {
        Reason::Unauthenticated { detail, .. } => {
            detail == NO_CREDENTIAL && attached.name == refusal.policy
        }
        Reason::Forbidden { is_nobody } => is_nobody,
        _ => false,
    };
    let mut candidates = chain.iter().filter(is_candidate);
    let found = candidates.find_map(|it| Some((&it.name, table.modifiers_of(it)?.login.as_ref()?)));
    found.filter(|_| is_navigation(head))
}

/// Returns false for scripts and images, which cannot log in and whose cookies would pile up.
fn is_navigation(head: &request::Parts) -> bool {
    let accepts_pages = || {
        head.headers
            .get(ACCEPT)
            .and_then(|it| it.to_str().ok())
            .is_some_and(|it| it.contains("text/html"))
    };
    let mode = head.headers.get("sec-fetch-mode");
    head.method == Method::GET && mode.map_or_else(accepts_pages, |mode| mode == "navigate")
}

/// Starts a login, and returns the redirect to the provider.
pub(super) async fn begin(
    routed: Routed<'_>,
    head: &request::Parts,
    policy: &Name,
    login: &Login,
) -> Result<Reply, ProxyError> {
    let worker = routed.connection.worker();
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
    let redirect_uri = format!("{origin}{CALLBACK_PATH}");
    let flow = flow(worker, login, &redirect_uri, &verifier);
    let location = flow
        .url(&login.scopes)
        .await
        .map_err(|error| failed(policy, &error))?;
    let name = attempt_name(&flow.state());

    let path = routed.admitted.path.of(&head.uri);
    let whole = head.uri.query().map(|query| format!("{path}?{query}"));
    let mut targets = whole.as_deref().into_iter().chain([path]);
    let target = targets
        .find(|it| it.len() <= TARGET_BYTES_MAX)
        .unwrap_or("/");
    let attempt = Attempt {
        policy: policy.to_string(),
        end: clock::now().plus_millis(ATTEMPT_LIFETIME.as_secs() * 1000),
        origin,
        target: target.to_owned(),
        verifier,
    };
    let plain = serde_json::to_vec(&attempt).unwrap_or_default();
    let context = format!("{name} {}", routed.admitted.authority.host());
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
pub(crate) fn applies(connection: &ClientConnection, path: &str) -> bool {
    matches!(path, CALLBACK_PATH | LOGOUT_PATH) && connection.worker().live.load().has_logins()
}

/// Responds to the return from a provider, or to a logout.
pub(crate) async fn respond(
    worker: &Worker,
    head: &request::Parts,
    admitted: &Admitted<'_>,
) -> Result<Reply, ProxyError> {
    if admitted.path.of(&head.uri) == LOGOUT_PATH {
        return log_out(head);
    }
    let host = admitted.authority.host();
    let table = table_with_key(worker).await;
    let name = attempt_name(&parameter(head, "state").unwrap_or_default());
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
    let (login, policy, attempt) = attempt.ok_or_else(|| {
        ProxyError::of_login(StatusCode::BAD_REQUEST, "this login has ended or expired, or the browser blocks cookies; open the application's address again")
    })?;
    let sessions = Sessions {
        table: &table,
        policy: &policy,
        login,
        host,
    };
    let session = finish(worker, head, sessions, &attempt).await?;
    // With the origin, a path that starts with two slashes cannot name another host.
    let reply = Reply::redirect(StatusCode::FOUND, attempt.origin + &attempt.target)?;
    Ok(with_cookies(
        reply,
        deletion(&name).into_iter().chain([session]),
    ))
}

/// Redeems the code, and returns the session's cookie.
async fn finish(
    worker: &Worker,
    head: &request::Parts,
    sessions: Sessions<'_>,
    attempt: &Attempt,
) -> Result<HeaderValue, ProxyError> {
    let Sessions { policy, login, .. } = sessions;
    let fail = |error| failed(policy, &error);
    // A code from another provider must not reach this one (RFC 9207).
    if parameter(head, "iss").is_some_and(|issuer| *issuer != *login.tokens.issuer) {
        return Err(fail(LoginError::Invalid("it is from another issuer")));
    }
    let refusal = || {
        fail(LoginError::refused(
            &parameter(head, "error").unwrap_or_default(),
        ))
    };
    let code = parameter(head, "code").ok_or_else(refusal)?;
    let secret = match &login.client_secret {
        None => None,
        Some(Secret::Plain(secret)) => Some(secret.as_str()),
        Some(_) => return Err(no_key()),
    };
    let redirect_uri = format!("{}{CALLBACK_PATH}", attempt.origin);
    let flow = flow(worker, login, &redirect_uri, &attempt.verifier);
    let mut tokens = flow.redeem(&code, secret).await.map_err(fail)?;
    // A logout may name the user by any of `SUBJECT_CLAIMS`.
    let mut wanted = login
        .claims
        .iter()
        .map(String::as_str)
        .chain(SUBJECT_CLAIMS);
    if !wanted.all(|name| tokens.claims.contains_key(name)) {
        let refusal = flow.complete(&mut tokens).await.map_err(fail)?;
        static LOGGED: LazyLock<LogThrottle<Name>> = LazyLock::new(LogThrottle::default);
        if let Some(cause) = refusal
            && let Some(times) = LOGGED.note(policy.clone(), Instant::now())
        {
            tracing::warn!(%policy, %cause, times, "UserInfo cannot be used, so sessions have only the claims of the ID token");
        }
    }
    sessions.begin(tokens.claims).map_err(|error| match error {
        SessionError::NoKey => no_key(),
        _ => report(policy, StatusCode::FORBIDDEN, error.to_string(), None),
    })
}

/// Deletes the browser's cookies. The default is a page, because a redirect to the application would
/// log the user in again.
fn log_out(head: &request::Parts) -> Result<Reply, ProxyError> {
    if is_cross_origin(&head.headers) {
        return Err(ProxyError::of_login(
            StatusCode::FORBIDDEN,
            "a page of another origin cannot end the session",
        ));
    }
    if is_from_provider(head) {
        static LOGGED: LazyLock<LogThrottle<()>> = LazyLock::new(LogThrottle::default);
        let reason =
            "back-channel logout is not supported, so no session has ended; use `raftgate logout`";
        if let Some(times) = LOGGED.note((), Instant::now()) {
            tracing::warn!(reason, times, "a logout failed");
        }
        return Err(ProxyError::of_login(StatusCode::BAD_REQUEST, reason));
    }
    let reply = match parameter(head, "rd") {
        Some(path)
            if path.starts_with('/')
                && !path[1..].starts_with(['/', '\\'])
                && path.bytes().all(|it| it.is_ascii_graphic()) =>
        {
            Reply::redirect(StatusCode::SEE_OTHER, path)?
        }
        Some(_) => {
            return Err(ProxyError::of_login(
                StatusCode::BAD_REQUEST,
                "`rd` must be a path on this host, such as /goodbye",
            ));
        }
        None => {
            let mut reply = Reply::without_body(StatusCode::OK);
            reply.head.headers_mut().insert(
                CONTENT_TYPE,
                HeaderValue::from_static("text/plain; charset=utf-8"),
            );
            reply.content = Content::Whole(Bytes::from_static(b"You are logged out.\n"));
            reply
        }
    };
    let names = login_cookies(&head.headers).take(4 * ATTEMPTS_MAX);
    Ok(with_cookies(
        reply,
        names.filter_map(|(name, _)| deletion(name)),
    ))
}

/// Returns true if a server requests a logout. It has no session, and none of a browser's headers.
fn is_from_provider(head: &request::Parts) -> bool {
    let is_from_browser = head.headers.contains_key(ORIGIN)
        || head.headers.contains_key("sec-fetch-site")
        || login_cookies(&head.headers).next().is_some();
    (!head.method.is_safe() && !is_from_browser) || parameter(head, "logout_token").is_some()
}

fn flow<'a>(
    worker: &'a Worker,
    login: &'a Login,
    redirect_uri: &'a str,
    verifier: &'a str,
) -> CodeFlow<'a> {
    CodeFlow {
        live: &worker.live,
        checks: &worker.checks,
        tokens: &login.tokens,
        redirect_uri,
        verifier,
    }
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
    let value = head
        .uri
        .query()?
        .split('&')
        .find_map(|it| parameter_value(it, name))?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

fn with_cookies(mut reply: Reply, cookies: impl Iterator<Item = HeaderValue>) -> Reply {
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
        "this node cannot decrypt the secrets for logins; give all nodes the same `secrets.key_file`",
    )
}

fn failed(policy: &Name, error: &LoginError) -> ProxyError {
    let cause = match error {
        LoginError::Unavailable(cause) => Some(cause.as_str()),
        _ => None,
    };
    report(policy, error.status(), error.to_string(), cause)
}

/// Logs a failed login, at most once a minute for each policy and reason.
fn report(policy: &Name, status: StatusCode, reason: String, cause: Option<&str>) -> ProxyError {
    static LOGGED: LazyLock<LogThrottle<(Name, String)>> = LazyLock::new(LogThrottle::default);
    if let Some(times) = LOGGED.note((policy.clone(), reason.clone()), Instant::now()) {
        tracing::warn!(%policy, reason, cause, times, "a login failed");
    }
    ProxyError::of_login(status, reason)
}
