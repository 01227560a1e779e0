//! An OpenID provider at which the code of a login is the user's name and the login's nonce.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

use super::Backend;

struct Shared {
    issuer: OnceLock<String>,
    key: Ed25519KeyPair,
    /// The statuses of the next responses of UserInfo.
    failures: Mutex<VecDeque<u16>>,
    /// The refresh tokens that have not been used yet.
    unspent: Mutex<BTreeSet<String>>,
}

pub(crate) struct Provider {
    shared: Arc<Shared>,
    _server: Backend,
}

impl Shared {
    fn sign(&self, media_type: &str, mut claims: Value) -> String {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        claims["iss"] = json!(self.issuer.get());
        claims["aud"] = "wiki".into();
        claims["exp"] = (now + 600).into();
        let parts = [
            json!({"alg": "EdDSA", "kid": "1", "typ": media_type}),
            claims,
        ];
        let message = parts
            .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
            .join(".");
        format!(
            "{message}.{}",
            URL_SAFE_NO_PAD.encode(self.key.sign(message.as_bytes()))
        )
    }
}

async fn metadata(State(shared): State<Arc<Shared>>) -> Json<Value> {
    let issuer = shared.issuer.get().unwrap();
    let at = |path| format!("{issuer}/{path}");
    Json(
        json!({"issuer": issuer, "jwks_uri": at("keys"), "authorization_endpoint": at("login"),
            "token_endpoint": at("token"), "userinfo_endpoint": at("user")}),
    )
}

async fn keys(State(shared): State<Arc<Shared>>) -> Json<Value> {
    let key = URL_SAFE_NO_PAD.encode(shared.key.public_key());
    Json(json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": key}]}))
}

async fn token(State(shared): State<Arc<Shared>>, form: String) -> (StatusCode, Json<Value>) {
    let code = form
        .split('&')
        .find_map(|field| {
            field
                .strip_prefix("code=")
                .or(field.strip_prefix("refresh_token="))
        })
        .unwrap();
    let (user, nonce) = code.split_once('.').unwrap();
    let id_token = shared.sign("JWT", json!({"sub": format!("id-{user}"), "nonce": nonce}));
    let mut unspent = shared.unspent.lock().unwrap();
    if form.contains("refresh_token=") && !unspent.remove(code) {
        return (
            StatusCode::BAD_REQUEST,
            Json(json!({"error": "invalid_grant"})),
        );
    }
    let next = format!("{code}x");
    unspent.insert(next.clone());
    (
        StatusCode::OK,
        Json(json!({"id_token": id_token, "access_token": user, "refresh_token": next})),
    )
}

/// Describes a user as a new realm of Keycloak does, whose addresses are not verified.
async fn user(
    State(shared): State<Arc<Shared>>,
    headers: HeaderMap,
) -> Result<Json<Value>, (StatusCode, Json<Value>)> {
    if let Some(status) = shared.failures.lock().unwrap().pop_front() {
        return Err((
            StatusCode::from_u16(status).unwrap(),
            Json(json!({"error": "not_now"})),
        ));
    }
    let user = headers["authorization"]
        .to_str()
        .unwrap()
        .trim_start_matches("Bearer ");
    let email = format!("{user}@example.com");
    Ok(Json(
        json!({"sub": format!("id-{user}"), "preferred_username": user, "email": email,
            "email_verified": false, "groups": ["staff"]}),
    ))
}

impl Provider {
    pub(crate) async fn start() -> Provider {
        let shared = Arc::new(Shared {
            issuer: OnceLock::new(),
            key: Ed25519KeyPair::generate().unwrap(),
            failures: Mutex::default(),
            unspent: Mutex::default(),
        });
        let router = Router::new()
            .route("/.well-known/openid-configuration", get(metadata))
            .route("/keys", get(keys))
            .route("/token", post(token))
            .route("/user", get(user));
        let server = Backend::serve("127.0.0.1:0", router.with_state(Arc::clone(&shared))).await;
        shared
            .issuer
            .set(format!("http://{}", server.address))
            .unwrap();
        Provider {
            shared,
            _server: server,
        }
    }

    pub(crate) fn issuer(&self) -> &str {
        self.shared.issuer.get().unwrap()
    }

    /// Returns a token for the client `wiki`.
    pub(crate) fn sign(&self, media_type: &str, claims: Value) -> String {
        self.shared.sign(media_type, claims)
    }

    pub(crate) fn fail_user_info_once(&self, status: u16) {
        self.shared.failures.lock().unwrap().push_back(status);
    }
}
