//! Signs a user of the console in at the provider of `admin.oidc`.
//!
//! The page keeps the login's verifier, and finally gets the ID token, which the admin API accepts like
//! any other token of that provider. The node stores nothing.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Shared;
use crate::config::ConsoleLogin;
use crate::model::spec::JwtMethod;
use crate::protocol::problem::Problem;
use crate::upstream::{CodeFlow, LoginError};

const BODY_BYTES_MAX: usize = 16 * 1024;

/// The body of both steps. The first has only `redirect_uri`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    redirect_uri: String,
    verifier: Option<String>,
    code: Option<String>,
}

pub(super) fn routes() -> Router<Arc<Shared>> {
    let handlers = get(offer)
        .post(step)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    Router::new().route("/console/login", handlers)
}

fn settings(shared: &Shared) -> Option<(ConsoleLogin, &Arc<JwtMethod>)> {
    let login = shared.admin.settings.get().console_login.clone();
    login.zip(shared.admin.callers.oidc_tokens())
}

/// `GET /console/login`: returns the provider, or null.
async fn offer(State(shared): State<Arc<Shared>>) -> Json<Value> {
    Json(json!({"issuer": settings(&shared).map(|(_, tokens)| &tokens.issuer)}))
}

/// `POST /console/login`: starts a login, or finishes one if the body has a code.
async fn step(
    State(shared): State<Arc<Shared>>,
    Json(step): Json<Step>,
) -> Result<Json<Value>, Problem> {
    let (login, tokens) = settings(&shared)
        .ok_or_else(|| Problem::not_found("this node lacks `admin.oidc.console`"))?;
    let verifier = step.verifier.or_else(CodeFlow::new_verifier);
    let verifier =
        verifier.ok_or_else(|| Problem::internal("the system provides no random numbers"))?;
    let flow = CodeFlow {
        live: &shared.admin.live,
        checks: &shared.checks,
        tokens,
        redirect_uri: &step.redirect_uri,
        verifier: &verifier,
    };
    let Some(code) = step.code else {
        let url = flow.url(&login.scopes).await.map_err(problem)?;
        return Ok(Json(
            json!({"url": url, "state": flow.state(), "verifier": verifier}),
        ));
    };
    let secret = login
        .client_secret_file
        .map(std::fs::read_to_string)
        .transpose();
    let secret = secret.map_err(|error| {
        Problem::internal(format!(
            "cannot read `admin.oidc.console.client_secret_file`: {error}"
        ))
    })?;
    let secret = secret
        .as_deref()
        .map(|it| it.trim_start_matches('\u{feff}').trim());
    let tokens = flow.redeem(&code, secret).await.map_err(problem)?;
    Ok(Json(json!({"token": tokens.id_token})))
}

fn problem(error: LoginError) -> Problem {
    match error.status() {
        StatusCode::FORBIDDEN => Problem::forbidden(error.to_string()),
        _ => Problem::unavailable(error.to_string()),
    }
}
