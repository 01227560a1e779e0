//! The client's side of OpenID Connect's authorization code flow, with PKCE (RFC 7636).
//!
//! Policies and the console share it. Each keeps the verifier in the browser, so that any node can
//! finish a login.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use itertools::Itertools as _;
use raftgate_identity::secrets::random_bytes;
use sha2::{Digest as _, Sha256};

use super::openid_client::{LoginError, OpenIdClient, Tokens, browser_url};

/// One login, from the redirect to the provider until its tokens are verified.
#[derive(Clone, Copy)]
pub struct CodeFlow<'a> {
    /// The gateway's client at the provider.
    pub client: OpenIdClient<'a>,
    /// The URL to which the provider returns the browser.
    pub redirect_uri: &'a str,
    /// The secret of this login. Its `state` and `nonce` are derived from it.
    pub verifier: &'a str,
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

    /// Returns the URL at which the user logs in.
    ///
    /// # Errors
    ///
    /// Fails if the provider's endpoints are not known.
    pub async fn url(
        self,
        scopes: &[String],
        parameters: &BTreeMap<String, String>,
    ) -> Result<String, LoginError> {
        let provider = self.client.provider().await?;
        let scopes = ["openid"]
            .into_iter()
            .chain(scopes.iter().map(String::as_str))
            .unique()
            .join(" ");
        let (state, nonce) = (self.state(), self.derived("nonce"));
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(self.verifier));
        let mut fields = vec![
            ("response_type", "code"),
            ("client_id", self.client.id()),
            ("redirect_uri", self.redirect_uri),
            ("scope", &scopes),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        fields.extend(parameters.iter().map(|(name, value)| (&**name, &**value)));
        browser_url(&provider.authorization_endpoint, &fields)
    }

    /// Exchanges `code` for tokens, and verifies the ID token.
    ///
    /// # Errors
    ///
    /// Fails if the provider refuses the code, or if its token is not for this login.
    pub async fn redeem(self, code: &str) -> Result<Tokens, LoginError> {
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", self.redirect_uri),
            ("code_verifier", self.verifier),
        ];
        let tokens = self.client.request_tokens(&fields).await?;
        if tokens.id_token.is_none() {
            Err(LoginError::Invalid("it has no ID token"))
        } else if tokens
            .claims
            .get("nonce")
            .is_none_or(|it| *it != self.derived("nonce"))
        {
            Err(LoginError::Invalid(
                "the token's nonce is from another login",
            ))
        } else {
            Ok(tokens)
        }
    }
}
