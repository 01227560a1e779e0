//! Signs a user of the console in at the provider of `admin.oidc`.
//!
//! The page keeps the login's verifier, and finally gets the ID token, which the admin API accepts like
//! any other token of that provider. It also keeps the refresh token, with which it renews the ID token.
//! The node stores nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use axum::extract::{DefaultBodyLimit, State};
use axum::routing::get;
use axum::{Json, Router};
use raftgate_config::ConsoleLogin;
use raftgate_model::spec::JwtMethod;
use raftgate_model::text;
use raftgate_observe::LogThrottle;
use raftgate_upstream::{CodeFlow, LoginError, OpenIdClient, token_lifetime};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Shared;
use crate::protocol::problem::Problem;

const BODY_BYTES_MAX: usize = 16 * 1024;

/// The body of each step. The first has only `redirect_uri`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    redirect_uri: String,
    verifier: Option<String>,
    code: Option<String>,
    refresh_token: Option<String>,
}

pub(super) fn routes() -> Router<Arc<Shared>> {
    let handlers = get(offer)
        .post(step)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    Router::new().route("/console/login", handlers)
}

fn settings(shared: &Shared) -> Option<(ConsoleLogin, &Arc<JwtMethod>)> {
    let login = shared.admin.settings.get().local.console_login.clone();
    login.zip(shared.admin.callers.oidc_tokens())
}

/// `GET /console/login`: returns the provider, or null.
async fn offer(State(shared): State<Arc<Shared>>) -> Json<Value> {
    Json(json!({"issuer": settings(&shared).map(|(_, tokens)| &tokens.issuer)}))
}

/// `POST /console/login`: starts a login, finishes one if the body has a code, or renews its token.
async fn step(
    State(shared): State<Arc<Shared>>,
    Json(step): Json<Step>,
) -> Result<Json<Value>, Problem> {
    let (login, tokens) = settings(&shared)
        .ok_or_else(|| Problem::not_found("this node lacks `admin.oidc.console`"))?;
    let verifier = step.verifier.or_else(CodeFlow::new_verifier);
    let verifier =
        verifier.ok_or_else(|| Problem::internal("the system provides no random numbers"))?;
    let secret = login
        .client_secret_file
        .map(|path| std::fs::File::open(path).and_then(text::read))
        .transpose();
    let secret = secret.map_err(|error| {
        Problem::internal(format!(
            "cannot read `admin.oidc.console.client_secret_file`: {error}"
        ))
    })?;
    let client = OpenIdClient {
        live: &shared.admin.live,
        checks: &shared.checks,
        tokens,
        tenants: &BTreeMap::new(),
        secret: secret.as_deref().map(str::trim),
        authentication: None,
        hosts: None,
    };
    let flow = CodeFlow {
        client,
        redirect_uri: &step.redirect_uri,
        verifier: &verifier,
    };
    let tokens = match (&step.code, &step.refresh_token) {
        (Some(code), _) => flow.redeem(code).await,
        (None, Some(token)) => client.refresh(&mut token.to_owned()).await,
        (None, None) => {
            let url = flow
                .url(&login.scopes, &BTreeMap::new())
                .await
                .map_err(problem)?;
            return Ok(Json(
                json!({"url": url, "state": flow.state(), "verifier": verifier}),
            ));
        }
    };
    let tokens = tokens.map_err(problem)?;
    let token = tokens
        .id_token
        .ok_or_else(|| problem(LoginError::Invalid("it has no ID token")))?;
    Ok(Json(json!({
        "seconds": token_lifetime(&token).map(|it| it.as_secs()),
        "token": token,
        "refreshToken": tokens.refresh_token.or(step.refresh_token),
    })))
}

fn problem(error: LoginError) -> Problem {
    static LOGGED: LazyLock<LogThrottle<String>> = LazyLock::new(LogThrottle::default);
    let reason = error.to_string();
    if let Some(times) = LOGGED.note(reason.clone(), Instant::now()) {
        tracing::warn!(
            reason,
            cause = error.cause(),
            times,
            "a login at the console failed"
        );
    }
    match error.is_temporary() {
        true => Problem::unavailable(reason),
        false => Problem::forbidden(reason),
    }
}
