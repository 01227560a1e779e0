//! A browser's logout, which may continue at the provider.
//!
//! The provider returns the browser to the callback, so that a client needs no further registered URL.

use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode, request};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use raftgate_model::Digest;
use raftgate_model::login::CALLBACK_PATH;
use raftgate_model::query;
use raftgate_model::redirect::ClientOrigin;
use raftgate_table::policy::{
    LOGOUT_MARK_PREFIX, SessionTokens, Sessions, cookie_values, is_cross_origin, login_cookie,
    login_cookies,
};
use raftgate_upstream::LoginError;
use raftgate_upstream::OpenIdClient;

use super::{
    ATTEMPTS_MAX, LOGOUT_PATH, all_sessions, begin, client, deletion, members, parameter,
    with_cookies,
};
use crate::exchange::respond::{Content, Reply};
use crate::message::error::ProxyError;
use crate::worker::Worker;

/// The start of a logout's `state`, which no login's has. The rest is the encoded path to return to.
const STATE_PREFIX: &str = "logout.";
/// The cookie that keeps that `state`, because Cognito does not return it.
const STATE_COOKIE: &str = "__Host-raftgate-login-return";
const STATE_SECONDS: u64 = 600;
/// The length from which a URL is sent as a form, because Entra ID is reported to refuse long ones.
const URL_BYTES_MAX: usize = 2_000;
/// The maximum wait for a new ID token.
const HINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the ID and the tokens of a request's session, even if a change of the policy has ended it.
fn session_of(sessions: Sessions<'_>, headers: &HeaderMap) -> Option<(Digest, SessionTokens)> {
    let readable = sessions
        .decrypt(headers)
        .map(|session| (sessions.id_of(&session), sessions.tokens(&session, headers)));
    readable.or_else(|| sessions.any_tokens(headers))
}

fn is_local_path(path: &str) -> bool {
    path.strip_prefix('/')
        .is_some_and(|rest| !rest.starts_with(['/', '\\']))
        && path.bytes().all(|it| it.is_ascii_graphic())
}

/// Returns the URL that ends the user's session, and starts another login for `target`.
pub(super) fn other_user_url(sessions: Sessions<'_>, target: &str) -> Option<String> {
    let target = if is_local_path(target) { target } else { "/" };
    let target = utf8_percent_encode(target, NON_ALPHANUMERIC);
    let url = || format!("{LOGOUT_PATH}?rd={target}&switch={}", sessions.id());
    sessions.login.has_provider_logout.then(url)
}

/// Returns the response that leads a browser to the provider's logout.
fn to_provider(url: String) -> Result<Reply, ProxyError> {
    let Some((action, query)) = url.split_once('?').filter(|_| url.len() >= URL_BYTES_MAX) else {
        return Reply::redirect(StatusCode::SEE_OTHER, url);
    };
    let quoted = |text: &str| text.replace('&', "&amp;").replace('"', "&quot;");
    let inputs = String::from_iter(
        query::parameters(query)
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| {
                format!(
                    r#"<input type="hidden" name="{}" value="{}">"#,
                    quoted(name),
                    quoted(&percent_decode_str(value).decode_utf8_lossy())
                )
            }),
    );
    let form = format!(
        r#"<form method="post" action="{}">{inputs}<button>Log out</button></form>"#,
        quoted(action)
    );
    let mut reply = Reply::without_body(StatusCode::OK);
    reply.head.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    reply.content = Content::Whole(
        format!("<!doctype html>{form}<script>document.forms[0].submit()</script>").into(),
    );
    Ok(reply)
}

/// Deletes the browser's cookies, and ends its session at the provider if the policy says so.
pub(super) async fn respond(
    worker: &Rc<Worker>,
    head: &request::Parts,
    host: &str,
) -> Result<Reply, ProxyError> {
    if is_cross_origin(&head.headers) {
        return Err(ProxyError::of_login(
            StatusCode::FORBIDDEN,
            "a page of another origin cannot end the session",
        ));
    }
    let target = parameter(head, "rd");
    let mut reply = last_reply(target.clone())?;
    let table = worker.live.load();
    let switch = parameter(head, "switch");
    let redirect_uri = ClientOrigin::of(&head.headers, false).text() + CALLBACK_PATH;
    let state =
        STATE_PREFIX.to_owned() + &URL_SAFE_NO_PAD.encode(target.as_deref().unwrap_or_default());
    let mut state_cookie = None;
    for sessions in all_sessions(&table, host) {
        let is_switch = switch.as_ref() == Some(&sessions.id());
        let (id, tokens) = session_of(sessions, &head.headers).unzip();
        if let Some(id) = id {
            members::log_out(worker, id);
        }
        let has_cookie = cookie_values(&head.headers, &sessions.cookie_name())
            .next()
            .is_some();
        if !(sessions.login.has_provider_logout && (has_cookie || is_switch)) {
            continue;
        }
        let report = |problem, error: LoginError| {
            let cause = format!("{error} ({})", error.cause().unwrap_or("no details"));
            worker
                .metrics
                .note_login_failure(sessions.policy, problem, &cause);
        };
        let Some(client) = client(&worker.live, &worker.checks, sessions.login) else {
            continue;
        };
        let mut tokens = tokens.unwrap_or_default();
        if let Err(error) = revoke(&client, sessions, &mut tokens).await {
            report("a refresh token was not revoked", error);
        }
        match client
            .logout_url(&redirect_uri, &state, tokens.id.as_deref())
            .await
        {
            // A browser can follow only one redirect, so the policy that it switches comes first.
            Ok(_) if switch.is_some() && !is_switch => {}
            Ok(Some(url)) => {
                reply = to_provider(url)?;
                state_cookie =
                    target
                        .as_ref()
                        .and(login_cookie(STATE_COOKIE, &state, STATE_SECONDS));
            }
            Ok(None) if is_switch => {
                let mut parameters = sessions.login.parameters.clone();
                let prompt = parameters.entry("prompt".to_owned()).or_default();
                if !prompt.contains("select_account") {
                    *prompt = format!("select_account {prompt}").trim_end().to_owned();
                }
                let target = target.clone().unwrap_or_else(|| "/".to_owned());
                reply = begin(worker, head, sessions, target, &parameters).await?;
            }
            Ok(None) => {}
            Err(error) => report("a session was not ended at the provider", error),
        }
    }
    let names =
        login_cookies(&head.headers).filter(|(name, _)| !name.starts_with(LOGOUT_MARK_PREFIX));
    let deletions = names
        .take(4 * ATTEMPTS_MAX)
        .filter_map(|(name, _)| deletion(name));
    let marks =
        all_sessions(&table, host).filter_map(|it| it.logout_mark(&it.decrypt(&head.headers)?));
    Ok(with_cookies(
        reply,
        deletions.chain(marks).chain(state_cookie),
    ))
}

/// Revokes the refresh token if the policy wants that. Before that, it obtains the ID token that the
/// provider's logout page needs.
async fn revoke(
    client: &OpenIdClient<'_>,
    sessions: Sessions<'_>,
    tokens: &mut SessionTokens,
) -> Result<(), LoginError> {
    let has_page = client.has_logout_page().await;
    if let Some(token) = tokens
        .refresh
        .as_mut()
        .filter(|_| has_page && tokens.id.is_none())
        && let Ok(Ok(new)) = tokio::time::timeout(HINT_TIMEOUT, client.refresh(token)).await
    {
        tokens.id = new.id_token;
    }
    // Google has no such page, and revokes the tokens of all the user's devices together.
    if let Some(token) = tokens
        .refresh
        .take()
        .filter(|_| sessions.login.revokes.unwrap_or(has_page))
    {
        client.revoke(&token).await?;
    }
    Ok(())
}

/// Responds to a callback with this `state`, if it is the provider's return from a logout.
pub(super) fn after_provider(
    head: &request::Parts,
    state: &str,
) -> Option<Result<Reply, ProxyError>> {
    let kept =
        cookie_values(&head.headers, STATE_COOKIE).find_map(|value| str::from_utf8(value).ok());
    let state = kept.filter(|_| state.is_empty()).unwrap_or(state);
    let target = URL_SAFE_NO_PAD
        .decode(state.strip_prefix(STATE_PREFIX)?)
        .ok()?;
    let target = String::from_utf8(target).ok().filter(|it| !it.is_empty());
    Some(last_reply(target).map(|reply| with_cookies(reply, kept.and(deletion(STATE_COOKIE)))))
}

/// Returns the redirect to `target`. The default is a page, because a redirect to the application
/// could log the user in again.
pub(super) fn last_reply(target: Option<String>) -> Result<Reply, ProxyError> {
    match target {
        Some(path) if is_local_path(&path) => Reply::redirect(StatusCode::SEE_OTHER, path),
        Some(_) => Err(ProxyError::of_login(
            StatusCode::BAD_REQUEST,
            "`rd` must be a path on this host, such as /goodbye",
        )),
        None => {
            let mut reply = Reply::without_body(StatusCode::OK);
            let plain = HeaderValue::from_static("text/plain; charset=utf-8");
            reply.head.headers_mut().insert(CONTENT_TYPE, plain);
            reply.content = Content::Whole(Bytes::from_static(b"You are logged out.\n"));
            Ok(reply)
        }
    }
}
