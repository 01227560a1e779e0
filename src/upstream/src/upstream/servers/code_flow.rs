//! The client's side of OpenID Connect's authorization code flow, with PKCE (RFC 7636).
//!
//! Policies and the console share it. Each keeps the verifier in the browser, so that any node can
//! finish a login.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode, request};
use http_body_util::Full;
use itertools::Itertools as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use thiserror::Error;

use super::{HttpError, IssuerClient};
use crate::model::spec::JwtMethod;
use crate::policy::{Checks, Provider, TokenError, denies_email};
use crate::secrets::random_bytes;
use crate::table::Live;

/// The characters that cannot stay in the value of a form.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The reason why a login fails.
#[derive(Debug, Error)]
pub enum LoginError {
    /// The provider's keys or endpoints are missing.
    #[error(
        "this node has not received the provider's endpoints and keys; check `issuer`, and see the node's log"
    )]
    Unknown,
    /// The provider is unreachable, or has failed.
    #[error("the provider is not available; try again later")]
    Unavailable(String),
    /// The provider has refused a request, with this error code.
    #[error("the provider has refused the login: {0}")]
    Refused(String),
    /// The provider's response cannot be trusted.
    #[error("the provider's response is not valid: {0}")]
    Invalid(&'static str),
}

impl LoginError {
    /// Returns the error for a provider's error code. Anyone can put a code into a link, so only a
    /// plain word is repeated.
    pub fn refused(code: &str) -> LoginError {
        let is_word = (1..40).contains(&code.len())
            && code.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
        LoginError::Refused(match code {
            "invalid_client" | "unauthorized_client" => {
                format!("{code}; check the client's ID and secret")
            }
            _ if is_word => code.to_owned(),
            _ => "unknown error".to_owned(),
        })
    }

    /// Returns the status of the response that reports the error.
    pub fn status(&self) -> StatusCode {
        match self {
            LoginError::Unknown | LoginError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            LoginError::Refused(_) | LoginError::Invalid(_) => StatusCode::FORBIDDEN,
        }
    }
}

/// One login, from the redirect to the provider until its tokens are verified.
#[derive(Clone, Copy)]
pub struct CodeFlow<'a> {
    /// The live table.
    pub live: &'a Arc<Live>,
    /// The verifier of tokens.
    pub checks: &'a Checks,
    /// The checks of the ID token. Its first audience is the client's ID.
    pub tokens: &'a Arc<JwtMethod>,
    /// The URL to which the provider returns the browser.
    pub redirect_uri: &'a str,
    /// The secret of this login. Its `state` and `nonce` are derived from it.
    pub verifier: &'a str,
}

/// The verified result of a login.
pub struct Tokens {
    /// The ID token.
    pub id_token: String,
    /// The claims of the ID token.
    pub claims: Map<String, Value>,
    access_token: Option<String>,
}

fn encoded(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, RESERVED)
}

fn form(fields: &[(&str, &str)]) -> String {
    fields
        .iter()
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .join("&")
}

impl CodeFlow<'_> {
    /// Returns the secret for a new login, or `None` if the system provides no random numbers.
    pub fn new_verifier() -> Option<String> {
        Some(URL_SAFE_NO_PAD.encode(random_bytes::<32>().ok()?))
    }

    fn derived(self, purpose: &str) -> String {
        let digest = Sha256::digest(format!("{purpose} {}", self.verifier));
        URL_SAFE_NO_PAD.encode(&digest[..18])
    }

    /// Returns the value that the provider sends back with the code.
    pub fn state(self) -> String {
        self.derived("state")
    }

    fn client_id(&self) -> &str {
        self.tokens.audiences.first().map_or("", |it| it)
    }

    async fn provider(self) -> Result<Arc<Provider>, LoginError> {
        self.checks
            .provider(self.tokens)
            .await
            .ok_or(LoginError::Unknown)
    }

    /// Returns the URL at which the user logs in.
    ///
    /// # Errors
    ///
    /// Fails if the provider's endpoints are not known.
    pub async fn url(self, scopes: &[String]) -> Result<String, LoginError> {
        let endpoint = &self.provider().await?.authorization_endpoint;
        if !endpoint.starts_with("https://") && !endpoint.starts_with("http://") {
            return Err(LoginError::Invalid("`authorization_endpoint` is not a URL"));
        }
        let scopes = ["openid"]
            .into_iter()
            .chain(scopes.iter().map(String::as_str))
            .unique()
            .join(" ");
        let query = form(&[
            ("response_type", "code"),
            ("client_id", self.client_id()),
            ("redirect_uri", self.redirect_uri),
            ("scope", &scopes),
            ("state", &self.state()),
            ("nonce", &self.derived("nonce")),
            (
                "code_challenge",
                &URL_SAFE_NO_PAD.encode(Sha256::digest(self.verifier)),
            ),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        Ok(format!("{endpoint}{separator}{query}"))
    }

    /// Exchanges `code` for tokens, and verifies the ID token.
    ///
    /// # Errors
    ///
    /// Fails if the provider refuses the code, or if its token is not for this login.
    pub async fn redeem(
        self,
        code: &str,
        client_secret: Option<&str>,
    ) -> Result<Tokens, LoginError> {
        let provider = self.provider().await?;
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", self.redirect_uri),
            ("code_verifier", self.verifier),
        ];
        let mut request =
            Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let methods = provider.token_endpoint_auth_methods_supported.as_ref();
        let supports_basic =
            methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic"));
        match client_secret {
            Some(secret) if supports_basic => {
                // Both parts are encoded like a form first (RFC 6749 §2.3.1).
                let pair = format!("{}:{}", encoded(self.client_id()), encoded(secret));
                request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
            }
            _ => {
                fields.push(("client_id", self.client_id()));
                fields.extend(client_secret.map(|secret| ("client_secret", secret)));
            }
        }
        let body = self
            .call(&provider.token_endpoint, request, form(&fields))
            .await?;
        let text = |name| body.get(name).and_then(Value::as_str).map(str::to_owned);
        let id_token = text("id_token").ok_or(LoginError::Invalid("it has no ID token"))?;
        Ok(Tokens {
            claims: self.verify(&id_token).await?,
            id_token,
            access_token: text("access_token"),
        })
    }

    /// Checks an ID token (OpenID Connect Core §3.1.3.7).
    async fn verify(self, token: &str) -> Result<Map<String, Value>, LoginError> {
        let claims =
            self.checks
                .verify_token(token, self.tokens)
                .await
                .map_err(|error| match error {
                    TokenError::Refused(reason) => LoginError::Invalid(reason),
                    TokenError::NoKeys => LoginError::Unknown,
                })?;
        let claims = &*claims.0;
        if claims["nonce"] != self.derived("nonce") {
            Err(LoginError::Invalid(
                "the token's nonce is from another login",
            ))
        } else if claims
            .get("azp")
            .is_some_and(|party| party != self.client_id())
        {
            Err(LoginError::Invalid(
                "the token was issued to another client",
            ))
        } else if claims["sub"].as_str().is_none_or(str::is_empty) {
            Err(LoginError::Invalid("the token has no subject"))
        } else {
            Ok(claims.as_object().cloned().unwrap_or_default())
        }
    }

    /// Adds the claims of the provider's UserInfo endpoint, because many ID tokens have only `sub`. If
    /// the provider refuses that request, or signs its response, the cause is returned instead.
    ///
    /// # Errors
    ///
    /// Fails if the provider is unreachable or busy, or describes another user.
    pub async fn complete(self, tokens: &mut Tokens) -> Result<Option<LoginError>, LoginError> {
        let provider = self.provider().await?;
        let (Some(url), Some(token)) = (&provider.userinfo_endpoint, &tokens.access_token) else {
            return Ok(None);
        };
        let request = Request::get("/").header(AUTHORIZATION, format!("Bearer {token}"));
        let mut claims = match self.call(url, request, String::new()).await {
            Err(cause @ (LoginError::Refused(_) | LoginError::Invalid(_))) => {
                return Ok(Some(cause));
            }
            result => result?,
        };
        if claims.get("sub") != tokens.claims.get("sub") {
            return Err(LoginError::Invalid("its UserInfo describes another user"));
        }
        if !tokens.claims.contains_key("email") && !denies_email(&tokens.claims) {
            // It does not vouch for the address from UserInfo.
            tokens.claims.remove("email_verified");
        }
        claims.append(&mut tokens.claims);
        tokens.claims = claims;
        Ok(None)
    }

    async fn call(
        self,
        url: &str,
        request: request::Builder,
        body: String,
    ) -> Result<Map<String, Value>, LoginError> {
        let client = IssuerClient {
            live: self.live,
            source: &self.tokens.keys,
        };
        let (Ok(uri), Ok(request)) = (url.parse(), request.body(Full::new(Bytes::from(body))))
        else {
            return Err(LoginError::Invalid("an endpoint or token is malformed"));
        };
        // Other statuses may be gone at the next attempt, such as 429 or the redirect to a maintenance page.
        let is_final = |status: StatusCode| matches!(status.as_u16(), 200 | 204 | 400..=406);
        let response = client.send(&uri, request, is_final).await;
        let response =
            response.map_err(|HttpError { message, .. }| LoginError::Unavailable(message))?;
        match serde_json::from_slice(response.body()) {
            Ok(Value::Object(fields)) if response.status() == StatusCode::OK => Ok(fields),
            Ok(body) => Err(LoginError::refused(
                body["error"].as_str().unwrap_or_default(),
            )),
            Err(_)
                if response.status() == StatusCode::OK && !response.body().starts_with(b"eyJ") =>
            {
                Err(LoginError::Unavailable(
                    "the response is neither JSON nor a JWT".to_owned(),
                ))
            }
            Err(_) => Err(LoginError::Invalid("it is not JSON")),
        }
    }
}
