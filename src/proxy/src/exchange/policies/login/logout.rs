//! A browser's logout, which may continue at the provider.
//!
//! The provider returns the browser to the callback, so that a client needs no further registered URL.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode, request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{
    ATTEMPTS_MAX, LOGOUT_PATH, all_sessions, begin, client, deletion, parameter, with_cookies,
};
use crate::exchange::respond::{Content, Reply};
use crate::message::error::ProxyError;
use crate::model::login::CALLBACK_PATH;
use crate::model::redirect::ClientOrigin;
use crate::policy::{LOGOUT_MARK_PREFIX, Sessions, is_cross_origin, login_cookies};
use crate::upstream::LoginError;
use crate::worker::Worker;

/// The start of a logout's `state`, which no login's has. The rest is the encoded path to return to.
const STATE_PREFIX: &str = "logout.";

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

/// Deletes the browser's cookies, and ends its session at the provider if the policy says so.
pub(super) async fn respond(
    worker: &Worker,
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
    for sessions in all_sessions(&table, host).filter(|it| it.login.has_provider_logout) {
        let is_switch = switch.as_ref() == Some(&sessions.id());
        let session = sessions.decrypt(&head.headers);
        if session.is_none() && !is_switch {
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
        if let Some(token) = session.and_then(|it| sessions.tokens(&it, &head.headers).refresh)
            && let Err(error) = client.revoke(&token).await
        {
            report("a refresh token was not revoked", error);
        }
        match client.logout_url(&redirect_uri, &state).await {
            // A browser can follow only one redirect, so the policy that it switches comes first.
            Ok(_) if switch.is_some() && !is_switch => {}
            Ok(Some(url)) => reply = Reply::redirect(StatusCode::SEE_OTHER, url)?,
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
    Ok(with_cookies(reply, deletions.chain(marks)))
}

/// Responds to a callback with this `state`, if it is the provider's return from a logout.
pub(super) fn after_provider(state: &str) -> Option<Result<Reply, ProxyError>> {
    let target = URL_SAFE_NO_PAD
        .decode(state.strip_prefix(STATE_PREFIX)?)
        .ok()?;
    let target = String::from_utf8(target).ok().filter(|it| !it.is_empty());
    Some(last_reply(target).map(|reply| with_cookies(reply, [])))
}

/// Returns the redirect to `target`. The default is a page, because a redirect to the application
/// could log the user in again.
fn last_reply(target: Option<String>) -> Result<Reply, ProxyError> {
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
