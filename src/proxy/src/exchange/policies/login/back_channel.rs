//! Verifies the logouts that providers send (OpenID Connect Back-Channel Logout), and has them written.
//!
//! Only a token with the provider's signature reaches the queue. Every failure gives 400 (§2.8).

use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use http::header::ORIGIN;
use http::{StatusCode, request};
use raftgate_base::time;
use raftgate_model::login::ProviderLogout;
use raftgate_observe::LogThrottle;
use raftgate_table::policy::{Purpose, login_cookies, unverified_claims};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{ClientBody, RequestBody};
use serde_json::Value;

use super::{client, form_value, parameter, with_cookies};
use crate::connection::Downstream;
use crate::exchange::respond::Reply;
use crate::exchange::scripts::bodies::Share;
use crate::message::error::ProxyError;
use crate::worker::Worker;

const BODY_BYTES_MAX: usize = 16 * 1024;
/// The time for the body, and for the write. Keycloak waits five seconds.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Returns true if a server requests a logout. It has no session, and none of a browser's headers.
pub(super) fn applies(head: &request::Parts) -> bool {
    let is_from_browser = head.headers.contains_key(ORIGIN)
        || head.headers.contains_key("sec-fetch-site")
        || login_cookies(&head.headers).next().is_some();
    (!head.method.is_safe() && !is_from_browser) || parameter(head, "logout_token").is_some()
}

/// Responds with 200 once the logout is committed.
pub(super) async fn respond(
    connection: &Downstream,
    body: &mut ClientBody,
) -> Result<Reply, ProxyError> {
    let body = RequestBody::new(
        std::mem::replace(body, ClientBody::Empty),
        || Trailers::OfHead,
        None,
    );
    connection.follow(body.progress(), || false);
    let deadline = Some(time::now() + TIMEOUT);
    let form = Share::of(Default::default())
        .read(connection, pin!(body), BODY_BYTES_MAX, deadline)
        .await;
    let token = form
        .ok()
        .and_then(|it| form_value(str::from_utf8(&it).ok()?.trim(), "logout_token"));
    let result = match token {
        Some(token) => log_out(connection.worker(), &token).await,
        None => Err("the body must be a form of up to 16 KiB with `logout_token`".to_owned()),
    };
    result.map_err(|reason| {
        static LOGGED: LazyLock<LogThrottle<String>> = LazyLock::new(LogThrottle::default);
        connection.worker().metrics.provider_logouts_refused.inc();
        if let Some(times) = LOGGED.note(reason.clone(), time::now()) {
            tracing::warn!(reason, times, "a back-channel logout failed");
        }
        ProxyError::of_login(
            StatusCode::BAD_REQUEST,
            format!("the back-channel logout has failed: {reason}"),
        )
    })?;
    Ok(with_cookies(Reply::without_body(StatusCode::OK), []))
}

/// Ends the sessions that `token` names, in each policy for which it is valid.
async fn log_out(worker: &Worker, token: &str) -> Result<(), String> {
    let table = worker.live.load();
    // The unverified claims only select the policies.
    let claimed = unverified_claims(token)
        .map(Value::Object)
        .unwrap_or_default();
    let mut confirmations = Vec::new();
    let mut result =
        Err("no policy has `backChannelLogout` for the token's issuer and client".to_owned());
    for (policy, login) in table.logins().filter(|(_, login)| login.has_back_channel) {
        let audience = &claimed["aud"];
        let mut audiences = audience.as_array().into_iter().flatten().chain([audience]);
        let client = client(&worker.live, &worker.checks, login);
        let Some(client) = client.filter(|it| {
            it.has_issuer(claimed["iss"].as_str().unwrap_or_default())
                && audiences.any(|it| *it == login.client_id)
        }) else {
            continue;
        };
        let claims = client
            .verify(token, Purpose::Logout)
            .await
            .map_err(|error| error.to_string())?;
        let logout = ProviderLogout::of(policy, login.session_lifetime, &claims.0);
        result = Ok(());
        if logout.is_recorded(table.status()) {
            continue;
        }
        let confirmed = worker.logouts.push(logout).ok_or_else(|| {
            let cause = "too many logouts are waiting on this node; use `raftgate logout`";
            worker
                .metrics
                .note_login_failure(policy, "a provider's logout was refused", cause);
            cause
        })?;
        confirmations.push(confirmed);
    }
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for confirmed in confirmations {
        let confirmed = tokio::time::timeout_at(deadline, confirmed).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            return Err(
                "it is not committed yet, because there is no quorum or other logouts came first; \
                 this node will still write it"
                    .to_owned(),
            );
        }
    }
    result
}
