//! Verifies the tokens of an OpenID provider, with the verifier that policies use.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use raftgate_config::OidcConfig;
use raftgate_model::Timestamp;
use raftgate_model::spec::{ClaimPath, JwtMethod, KeySource, parse_policy};
use raftgate_model::text;
use raftgate_table::policy::{Checks, TokenError};
use serde_json::{Value, json};
use thiserror::Error;

use crate::protocol::problem::Problem;

/// The tolerated clock skew. It is shorter than a policy's, because these tokens can change the
/// cluster.
const LEEWAY: &str = "5s";

/// The reason why the section `admin.oidc` cannot be used.
#[derive(Debug, Error)]
pub enum OidcError {
    /// The file of CA certificates cannot be read.
    #[error("configuration key `admin.oidc.ca`: {0}: {1}")]
    Read(PathBuf, #[source] io::Error),
    /// A key has an invalid value.
    #[error("configuration key `admin.oidc.{0}`: {1}")]
    Key(&'static str, String),
}

/// An OpenID provider.
#[derive(Debug, Clone)]
pub(crate) struct Provider {
    method: Arc<JwtMethod>,
    subject_claim: ClaimPath,
}

/// A person or job whose token is valid.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) subject: String,
    pub(super) groups: Vec<String>,
    pub(super) expires_at: Option<Timestamp>,
}

impl Provider {
    /// Validates the settings like an issuer in a policy. Reads the file of CA certificates.
    pub(super) fn of(config: &OidcConfig) -> Result<Provider, OidcError> {
        let mut issuer = json!({
            "issuer": config.issuer,
            "audiences": [config.audience],
            "groupsClaim": config.groups_claim,
            "leeway": LEEWAY,
        });
        if let Some(path) = &config.ca {
            let pem = std::fs::File::open(path).and_then(text::read);
            let pem = pem.map_err(|error| OidcError::Read(path.clone(), error))?;
            issuer["tls"] = json!({"caCertificates": pem});
        }
        let parsed = parse_policy(&json!({"authentication": {"jwt": [issuer]}}));
        let parsed = parsed.map_err(|mut errors| {
            let error = errors.swap_remove(0);
            let key = match error.path.split('/').nth(4) {
                Some("audiences") => "audience",
                Some("groupsClaim") => "groups_claim",
                Some("tls") => "ca",
                _ => "issuer",
            };
            OidcError::Key(key, error.message)
        })?;
        let methods = parsed.spec.authentication;
        let method = methods.and_then(|methods| methods.jwt.first().cloned());
        Ok(Provider {
            method: method.expect("the policy has one issuer"),
            subject_claim: ClaimPath(config.subject_claim.as_str().into()),
        })
    }

    /// Returns the source of the keys that the node has to fetch.
    pub(super) fn keys(&self) -> &KeySource {
        &self.method.keys
    }

    /// Returns the checks of the provider's tokens.
    pub(super) fn tokens(&self) -> &Arc<JwtMethod> {
        &self.method
    }

    /// Verifies a token and returns its identity.
    pub(super) async fn verify(&self, token: &str, checks: &Checks) -> Result<Identity, Problem> {
        let verified = checks
            .verify_token(
                token,
                &self.method,
                raftgate_table::policy::Purpose::Request,
            )
            .await;
        let claims = verified.map_err(|error| match error {
            TokenError::Refused(reason) => Problem::unauthorized(reason),
            TokenError::NoKeys => Problem::unavailable(
                "this node has not received the keys of the OpenID provider; see its log",
            ),
        })?;
        let claims = &*claims.0;
        let claim = &self.subject_claim;
        let subject = claim.of(claims).and_then(Value::as_str).ok_or_else(|| {
            Problem::unauthorized(format!("the token has no claim {:?}", claim.0))
        })?;
        // At many providers, anyone can enter another person's address.
        let is_unverified = |value: &Value| *value != true && *value != "true";
        if &*claim.0 == "email" && claims.get("email_verified").is_some_and(is_unverified) {
            return Err(Problem::unauthorized("the token's email is not verified"));
        }
        let groups = self.method.groups_claim.entries(claims);
        let end = |seconds: f64| (seconds + self.method.leeway.as_secs_f64()) * 1000.0;
        Ok(Identity {
            subject: subject.to_owned(),
            groups: groups.into_iter().map(str::to_owned).collect(),
            expires_at: claims["exp"].as_f64().map(|exp| Timestamp(end(exp) as u64)),
        })
    }
}
