//! Verifies the tokens that consumers sign themselves.
//!
//! A consumer can write any claim, so its token proves only its name, like an API key. The caller gets no claims.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{DecodingKey, Validation};
use raftgate_model::spec::{ConsumerJwt, JwtMethod, SigningKey, VerifyingKey};
use serde_json::Value;

use super::authentication::{CredentialError, unless_expired};
use super::issuer_keys::decoding_key;
use super::tokens::{decoded, library_algorithm, now};
use super::{Caller, Question};
use crate::Credential;

/// Returns the unverified name of a token's key, from its claims or else from its header.
fn key_name(token: &str, settings: &ConsumerJwt) -> Option<String> {
    let (header, rest) = token.split_once('.')?;
    [rest.split_once('.')?.0, header]
        .into_iter()
        .find_map(|part| {
            let members: Value =
                serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()?;
            Some(settings.claim.of(&members)?.as_str()?.to_owned())
        })
}

/// Returns the caller that has signed `token`, or `None` if the token names no consumer's key.
pub(super) fn verify(
    token: &str,
    method: &JwtMethod,
    settings: &ConsumerJwt,
    question: &Question<'_>,
) -> Option<Result<Caller, CredentialError>> {
    let name = key_name(token, settings)?;
    let consumer = question
        .consumers
        .find(&Credential::Token(SigningKey::subject(&name)))?;
    let key = question
        .matched
        .snapshot
        .consumers()
        .signing_key(&consumer.name, &name)?;
    Some(check(token, key, method, settings).and_then(|()| {
        if !consumer.spec.enabled {
            return Err(CredentialError::InvalidToken(
                "the token's consumer is disabled",
            ));
        }
        unless_expired(
            question,
            Arc::clone(consumer),
            [SigningKey::NOUN, " ", &name].concat(),
        )
    }))
}

fn check(
    token: &str,
    key: &SigningKey,
    method: &JwtMethod,
    settings: &ConsumerJwt,
) -> Result<(), CredentialError> {
    let material = match &key.key {
        VerifyingKey::Secret(secret) => secret
            .key()
            .and_then(|bytes| DecodingKey::from_secret(&bytes).ok()),
        VerifyingKey::Public(material) => Some(decoding_key(material)),
    };
    let mut validation = Validation::new(library_algorithm(key.algorithm));
    validation.leeway = method.leeway.as_secs();
    validation.validate_nbf = true;
    validation.validate_aud = !method.audiences.is_empty();
    validation.required_spec_claims.clear();
    if validation.validate_aud {
        validation.set_audience(&method.audiences);
        validation.set_required_spec_claims(&["aud"]);
    }
    let claims = decoded(
        token,
        &material.ok_or(CredentialError::NoKeys)?,
        &validation,
    )?
    .claims;
    let is_time = |claim: &Value| {
        claim
            .as_f64()
            .is_some_and(|seconds| (0.0..u64::MAX as f64).contains(&seconds))
    };
    let latest = settings
        .lifetime_max
        .map(|lifetime| (now() + (lifetime + method.leeway).as_secs()) as f64);
    if !["exp", "nbf"]
        .into_iter()
        .filter_map(|name| claims.get(name))
        .all(is_time)
    {
        Err(CredentialError::InvalidToken(
            "the token's exp or nbf is not a time",
        ))
    } else if latest.is_some_and(|latest| claims["exp"].as_f64().is_none_or(|end| end > latest)) {
        Err(CredentialError::InvalidToken(
            "the token has no exp within `maxLifetime`",
        ))
    } else {
        Ok(())
    }
}
