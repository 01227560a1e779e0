//! The gateway's calls to an OpenID provider: for tokens, for a user's claims, and for a logout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode, request};
use http_body_util::Full;
use itertools::Itertools as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::spec::{AllowedHosts, ClientAuthentication, JwtMethod};
use raftgate_table::Live;
use raftgate_table::policy::{
    Checks, Claims, Provider, Purpose, TokenError, UNKNOWN_KEY, denies_email, unverified_claims,
};
use serde_json::{Map, Value};
use thiserror::Error;

use super::{HttpError, IssuerClient};

/// The characters that cannot stay in the value of a form.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The maximum length of a provider's description of an error.
const DESCRIPTION_BYTES_MAX: usize = 400;

/// The timeout of a renewal. Its response may have the only valid refresh token, so it is worth the wait.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of an ID token in a redirect, which must fit into nginx's 4 KiB for all headers.
const HINT_BYTES_MAX: usize = 2800;

/// The reason why a login fails.
#[derive(Debug, Error)]
pub enum LoginError {
    /// The provider's keys or endpoints are missing.
    #[error(
        "this node has not received the provider's endpoints and keys; check `issuer`, and see \
         the node's log"
    )]
    Unknown,
    /// The provider is unreachable, or has failed.
    #[error("the provider is not available; try again later")]
    Unavailable(String),
    /// The provider has refused a request.
    #[error("the provider has refused the login: {code}")]
    Refused {
        /// The provider's `error`.
        code: String,
        /// The provider's `error_description`, which only the log may show.
        description: String,
    },
    /// The provider's response cannot be trusted.
    #[error("the provider's response is not valid: {0}")]
    Invalid(&'static str),
}

impl LoginError {
    /// Returns the error for a provider's error code. Anyone can put a code into a link, so only a
    /// plain word is repeated.
    pub fn refused(code: &str, description: &str) -> LoginError {
        let is_word = (1..40).contains(&code.len())
            && code.bytes().all(|it| it.is_ascii_lowercase() || it == b'_');
        let code = match code {
            "invalid_client" | "unauthorized_client" => {
                format!("{code}; check the client's ID and secret")
            }
            "server_error" | "temporarily_unavailable" => {
                return LoginError::Unavailable(code.to_owned());
            }
            _ if is_word => code.to_owned(),
            _ => "unknown error".to_owned(),
        };
        let description = &description[..description.floor_char_boundary(DESCRIPTION_BYTES_MAX)];
        LoginError::Refused {
            code,
            description: description.replace(char::is_control, " "),
        }
    }

    /// Returns true if another attempt may succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, LoginError::Unknown | LoginError::Unavailable(_))
    }

    /// Returns the status of the response that reports the error.
    pub fn status(&self) -> StatusCode {
        match self.is_temporary() {
            true => StatusCode::SERVICE_UNAVAILABLE,
            false => StatusCode::FORBIDDEN,
        }
    }

    /// Returns the details for the log.
    pub fn cause(&self) -> Option<&str> {
        match self {
            LoginError::Unavailable(cause)
            | LoginError::Refused {
                description: cause, ..
            } => Some(cause.as_str()).filter(|it| !it.is_empty()),
            LoginError::Unknown | LoginError::Invalid(_) => None,
        }
    }
}

/// The gateway as one client of one provider.
#[derive(Clone, Copy)]
pub struct OpenIdClient<'a> {
    /// The live table.
    pub live: &'a Arc<Live>,
    /// The verifier of tokens.
    pub checks: &'a Checks,
    /// The checks of the ID token. Its first audience is the client's ID.
    pub tokens: &'a Arc<JwtMethod>,
    /// The checks for each allowed tenant, which replace `tokens` if there are any.
    pub tenants: &'a BTreeMap<String, Arc<JwtMethod>>,
    /// The client's secret, or `None` for a public client.
    pub secret: Option<&'a str>,
    /// The way to present the secret, or `None` to follow the provider's metadata.
    pub authentication: Option<ClientAuthentication>,
    /// The only hosts to connect to, if they are limited.
    pub hosts: Option<&'a AllowedHosts>,
}

/// The verified response of the token endpoint.
pub struct Tokens {
    /// The ID token. Only a renewal may lack it.
    pub id_token: Option<String>,
    /// The claims of the ID token.
    pub claims: Map<String, Value>,
    /// The access token.
    pub access_token: Option<String>,
    /// The lifetime of the access token, if the provider states it.
    pub access_lifetime: Option<Duration>,
    /// The refresh token.
    pub refresh_token: Option<String>,
}

/// Returns the time from the `iat` of a JWT to its `exp`, which does not depend on this node's clock.
pub fn token_lifetime(token: &str) -> Option<Duration> {
    let claims = unverified_claims(token)?;
    let [start, end] = ["iat", "exp"].map(|name| claims.get(name)?.as_u64());
    Some(Duration::from_secs(end?.saturating_sub(start?)))
}

fn encoded(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, RESERVED)
}

/// Returns a client's `Authorization`. Both parts are encoded like a form first (RFC 6749 §2.3.1).
pub(super) fn basic_credentials(id: &str, secret: &str) -> String {
    format!(
        "Basic {}",
        STANDARD.encode(format!("{}:{}", encoded(id), encoded(secret)))
    )
}

pub(super) fn form(fields: &[(&str, &str)]) -> String {
    fields
        .iter()
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .join("&")
}

/// Returns the URL of an endpoint to which a browser is sent.
pub(super) fn browser_url(endpoint: &str, fields: &[(&str, &str)]) -> Result<String, LoginError> {
    if !endpoint.starts_with("https://") && !endpoint.starts_with("http://") {
        return Err(LoginError::Invalid("an endpoint is not a URL"));
    }
    let separator = if endpoint.contains('?') { '&' } else { '?' };
    Ok(format!("{endpoint}{separator}{}", form(fields)))
}

impl<'a> OpenIdClient<'a> {
    pub(super) fn id(self) -> &'a str {
        self.tokens.audiences.first().map_or("", |it| it)
    }

    pub(super) async fn provider(self) -> Result<Arc<Provider>, LoginError> {
        self.checks
            .provider(self.tokens)
            .await
            .ok_or(LoginError::Unknown)
    }

    /// Returns true if `issuer` is the provider, or an allowed tenant of it.
    pub fn has_issuer(self, issuer: &str) -> bool {
        let mut methods = self.tenants.values().chain([self.tokens]);
        methods.any(|it| *it.issuer == *issuer)
    }

    /// Exchanges a refresh token for new tokens, and verifies the ID token if there is one. `token` is
    /// replaced even if that fails, because the old one may be spent.
    ///
    /// # Errors
    ///
    /// Fails if the provider refuses the token, or is unreachable.
    pub async fn refresh(self, token: &mut String) -> Result<Tokens, LoginError> {
        let body = self
            .token_response(&[("grant_type", "refresh_token"), ("refresh_token", token)])
            .await?;
        if let Some(new) = body
            .get("refresh_token")
            .and_then(Value::as_str)
            .filter(|new| !new.is_empty())
        {
            new.clone_into(token);
        }
        self.verified(&body).await
    }

    /// Revokes a refresh token (RFC 7009), if the provider offers that.
    ///
    /// # Errors
    ///
    /// Fails if the provider refuses the request, or is unreachable.
    pub async fn revoke(self, token: &str) -> Result<(), LoginError> {
        let provider = self.provider().await?;
        let Some(url) = &provider.revocation_endpoint else {
            return Ok(());
        };
        let fields = [("token", token), ("token_type_hint", "refresh_token")];
        self.post(&provider, url, &fields).await.map(drop)
    }

    /// Returns true if the provider is known to have a page for logouts.
    pub async fn has_logout_page(self) -> bool {
        self.provider()
            .await
            .is_ok_and(|provider| provider.end_session_endpoint.is_some())
    }

    /// Returns the URL at which a browser logs out, if the provider has one. The provider then
    /// returns the browser to `redirect_uri` with `state`.
    ///
    /// # Errors
    ///
    /// Fails if the provider's endpoints are not known.
    pub async fn logout_url(
        self,
        redirect_uri: &str,
        state: &str,
        id_token: Option<&str>,
    ) -> Result<Option<String>, LoginError> {
        let mut fields = vec![
            ("client_id", self.id()),
            ("post_logout_redirect_uri", redirect_uri),
            // Cognito reads only this parameter, and the others ignore it.
            ("logout_uri", redirect_uri),
            ("state", state),
        ];
        fields.extend(
            id_token
                .filter(|token| token.len() <= HINT_BYTES_MAX)
                .map(|token| ("id_token_hint", token)),
        );
        let endpoint = &self.provider().await?.end_session_endpoint;
        endpoint
            .as_ref()
            .map(|it| browser_url(it, &fields))
            .transpose()
    }

    pub(super) async fn request_tokens(
        self,
        fields: &[(&str, &str)],
    ) -> Result<Tokens, LoginError> {
        self.verified(&self.token_response(fields).await?).await
    }

    async fn token_response(
        self,
        fields: &[(&str, &str)],
    ) -> Result<Map<String, Value>, LoginError> {
        let provider = self.provider().await?;
        object(
            &self
                .post(&provider, &provider.token_endpoint, fields)
                .await?,
        )
    }

    async fn verified(self, body: &Map<String, Value>) -> Result<Tokens, LoginError> {
        let text = |name| {
            Some(
                body.get(name)?
                    .as_str()
                    .filter(|it| !it.is_empty())?
                    .to_owned(),
            )
        };
        let id_token = text("id_token");
        let claims = match &id_token {
            Some(token) => self.verify_id_token(token).await?,
            None => Map::new(),
        };
        let access_token = text("access_token");
        // Some providers send the number as a string.
        let seconds = body
            .get("expires_in")
            .and_then(|it| it.as_u64().or_else(|| it.as_str()?.parse().ok()));
        let until_expiry = || {
            let end = unverified_claims(access_token.as_ref()?)?
                .get("exp")?
                .as_u64()?;
            Some(end.saturating_sub(raftgate_base::clock::now().0 / 1000))
        };
        let seconds = seconds.or_else(until_expiry);
        let of_token = access_token.as_deref().and_then(token_lifetime);
        Ok(Tokens {
            id_token,
            claims,
            access_token,
            access_lifetime: seconds
                .map(Duration::from_secs)
                .into_iter()
                .chain(of_token)
                .min(),
            refresh_token: text("refresh_token"),
        })
    }

    /// Checks a token's signature, issuer, audience and times.
    ///
    /// # Errors
    ///
    /// Fails if the token is not valid, or the provider's keys are missing.
    pub async fn verify(self, token: &str, purpose: Purpose) -> Result<Claims, LoginError> {
        // The unverified tenant only selects the issuer, which is then verified.
        let of_tenant = || {
            self.tenants
                .get(unverified_claims(token)?.get("tid")?.as_str()?)
        };
        let method = match self.tenants.is_empty() {
            true => self.tokens,
            false => of_tenant().ok_or(LoginError::Invalid(
                "the user's tenant is not listed in `tenants`",
            ))?,
        };
        let verified = self.checks.verify_token(token, method, purpose).await;
        verified.map_err(|error| match error {
            TokenError::Refused(UNKNOWN_KEY) => LoginError::Unavailable(UNKNOWN_KEY.to_owned()),
            TokenError::Refused(reason) => LoginError::Invalid(reason),
            TokenError::NoKeys => LoginError::Unknown,
        })
    }

    /// Checks an ID token, except for its nonce (OpenID Connect Core §3.1.3.7).
    async fn verify_id_token(self, token: &str) -> Result<Map<String, Value>, LoginError> {
        let claims = self.verify(token, Purpose::Login).await?;
        let claims = &*claims.0;
        if claims.get("azp").is_some_and(|party| party != self.id()) {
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
    /// that request fails, the cause is returned instead.
    ///
    /// # Errors
    ///
    /// Fails if UserInfo describes another user.
    pub async fn complete(self, tokens: &mut Tokens) -> Result<Option<LoginError>, LoginError> {
        let provider = self.provider().await?;
        let (Some(url), Some(token)) = (&provider.userinfo_endpoint, &tokens.access_token) else {
            return Ok(None);
        };
        let request =
            Request::get("/").header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
        let body = self.call(url, request, String::new(), &[token]).await;
        let mut claims = match body.and_then(|body| object(&body)) {
            Ok(claims) => claims,
            Err(cause) => return Ok(Some(cause)),
        };
        if claims.get("sub") != tokens.claims.get("sub") {
            return Err(LoginError::Invalid("its UserInfo describes another user"));
        }
        // Neither source vouches for an address from the other.
        match tokens.claims.get("email") {
            None if !denies_email(&tokens.claims) => drop(tokens.claims.remove("email_verified")),
            Some(own) if claims.get("email") != Some(own) && !denies_email(&claims) => {
                claims.remove("email_verified");
            }
            _ => {}
        }
        claims.append(&mut tokens.claims);
        tokens.claims = claims;
        Ok(None)
    }

    /// Sends a form with the client's credentials.
    async fn post(
        self,
        provider: &Provider,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<Bytes, LoginError> {
        let mut fields = fields.to_vec();
        let mut request =
            Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        if fields.contains(&("grant_type", "refresh_token")) {
            request = request.extension(REFRESH_TIMEOUT);
        }
        let methods = provider.token_endpoint_auth_methods_supported.as_ref();
        let supports_basic =
            methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic"));
        let uses_basic = self
            .authentication
            .map_or(supports_basic, |it| it == ClientAuthentication::Basic);
        let is_secret = |name: &str| matches!(name, "code" | "refresh_token" | "token");
        let secrets = fields.iter().filter(|it| is_secret(it.0)).map(|it| it.1);
        let secrets = Vec::from_iter(secrets.chain(self.secret));
        match self.secret {
            Some(secret) if uses_basic => {
                request = request.header(AUTHORIZATION, basic_credentials(self.id(), secret));
            }
            secret => {
                fields.push(("client_id", self.id()));
                fields.extend(secret.map(|secret| ("client_secret", secret)));
            }
        }
        self.call(url, request, form(&fields), &secrets).await
    }

    /// Returns the body of a successful response. An error may quote `secrets`, which are removed.
    async fn call(
        self,
        url: &str,
        request: request::Builder,
        body: String,
        secrets: &[&str],
    ) -> Result<Bytes, LoginError> {
        let client = IssuerClient {
            live: self.live,
            source: &self.tokens.keys,
            hosts: self.hosts,
        };
        let (Ok(uri), Ok(request)) = (url.parse(), request.body(Full::new(Bytes::from(body))))
        else {
            return Err(LoginError::Invalid("an endpoint or token is malformed"));
        };
        let is_post = request.method() == Method::POST;
        // Other statuses may be gone at the next attempt, such as 429 or the redirect to a maintenance page.
        let is_final = |status: StatusCode| matches!(status.as_u16(), 200 | 204 | 400..=406);
        let response = client.send(&uri, request, is_final).await;
        let response =
            response.map_err(|HttpError { message, .. }| LoginError::Unavailable(message))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        // A page instead of a token is from a proxy or a firewall in front of the provider.
        let body: Value = serde_json::from_slice(response.body()).map_err(|_| match is_post {
            true => LoginError::Unavailable(format!(
                "the endpoint responds with {} and no JSON",
                response.status()
            )),
            false => LoginError::Invalid("it is not JSON"),
        })?;
        let mut description = body["error_description"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        for secret in secrets.iter().filter(|it| it.len() >= 4) {
            description = description.replace(secret, HIDDEN);
        }
        Err(LoginError::refused(
            body["error"].as_str().unwrap_or_default(),
            &description,
        ))
    }
}

fn object(body: &[u8]) -> Result<Map<String, Value>, LoginError> {
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => Ok(fields),
        Err(_) if !body.is_empty() && !body.starts_with(b"eyJ") => Err(LoginError::Unavailable(
            "the response is neither JSON nor a JWT".to_owned(),
        )),
        _ => Err(LoginError::Invalid("it is not JSON")),
    }
}
