//! Finds the token of a request, chooses the method that verifies it, and derives its caller.

use std::sync::Arc;

use http::{HeaderName, HeaderValue};
use raftgate_model::spec::{JwtMethod, TokenSubject, Verifier, is_claimed_group};
use serde_json::Value;

use super::authentication::{Context, CredentialError, is_token};
use super::credentials::{Lookup, in_cookie, in_header, in_query};
use super::tokens::{Claims, Purpose, TOKEN_BYTES_MAX, claimed_issuer};
use super::{AuthService, Caller, Hidden, Question, consumer_tokens, introspection};
use crate::{Consumers, Credential};

/// A verified token.
pub(super) struct Verified<'m> {
    pub(super) method: &'m JwtMethod,
    pub(super) caller: Caller,
    /// The headers, cookies and query parameters to hide from the backend.
    pub(super) hidden: Vec<Hidden>,
}

/// Verifies the request's token with the matching method. Returns `None` if there is no token.
pub(super) async fn token<'m>(
    methods: &'m [Arc<JwtMethod>],
    question: &Question<'_>,
    context: &Context<'m, impl AuthService>,
) -> Result<Option<Verified<'m>>, CredentialError> {
    let checks = context.checks;
    // The error of a token that no method knows, and that of the last one that has known it.
    let mut unknown = None;
    let mut error = None;
    for (method, verifier) in context.tokens().verifiers(methods) {
        let Some(token) = find_token(method, question).map_err(CredentialError::InvalidToken)?
        else {
            continue;
        };
        if token.len() > TOKEN_BYTES_MAX {
            return Err(CredentialError::InvalidToken(
                "the token is larger than 32 KiB",
            ));
        }
        let claims = match verifier {
            // The unverified issuer is only used to select the method. The issuer is then verified with
            // the rest of the token. Several entries may have the same issuer but different audiences.
            Verifier::Issuer
                if methods.len() > 1
                    && !(is_token(&token)
                        && *claimed_issuer(&token).unwrap_or_default() == *method.issuer) =>
            {
                unknown.get_or_insert("the token is from another issuer");
                continue;
            }
            Verifier::Issuer => {
                let verified = checks
                    .tokens
                    .verify(&token, method, &checks.issuers, Purpose::Request)
                    .await;
                verified.map_err(CredentialError::from)
            }
            Verifier::Consumer(settings) => {
                match consumer_tokens::verify(&token, method, settings, question) {
                    Some(caller) => {
                        let hidden = hidden_places(method, question, &token);
                        return Ok(Some(Verified {
                            method,
                            caller: caller?,
                            hidden,
                        }));
                    }
                    None => {
                        unknown = Some("the token names no consumer's signing key");
                        continue;
                    }
                }
            }
            // A provider must not get the tokens of another issuer.
            Verifier::Provider(_) if error.is_some() => continue,
            Verifier::Provider(settings) => {
                Box::pin(introspection::verify(
                    &token,
                    method,
                    settings,
                    question.client,
                    context,
                ))
                .await
            }
        };
        match claims {
            Ok(claims) => {
                let caller = token_caller(method, claims, question.consumers)?;
                return Ok(Some(Verified {
                    method,
                    caller,
                    hidden: hidden_places(method, question, &token),
                }));
            }
            Err(own) => error = Some(own),
        }
    }
    error
        .or(unknown.map(CredentialError::InvalidToken))
        .map_or(Ok(None), Err)
}

/// Returns the token in the header, or else in the query parameter, or else in the cookie.
fn find_token<'q>(method: &JwtMethod, question: &Question<'q>) -> Lookup<'q> {
    let mut token = in_header(question.headers, &method.header, "Bearer")?;
    if let (None, Some(name)) = (&token, &method.query_param) {
        token = in_query(question.query, name)?;
    }
    if let (None, Some(name)) = (&token, &method.cookie) {
        token = in_cookie(question.headers, name)?;
    }
    Ok(token)
}

/// Returns the token locations to remove from the request. Even with `forward`, the backend sees
/// only the verified token.
fn hidden_places(method: &JwtMethod, question: &Question<'_>, verified: &str) -> Vec<Hidden> {
    let is_hidden = |found: Lookup<'_>| match found {
        Ok(None) => false,
        Ok(Some(token)) => !method.forward || token != verified,
        Err(_) => true,
    };
    // The header takes precedence, so if it contains a token, that is the token that was verified.
    let has_header = || is_hidden(in_header(question.headers, &method.header, "Bearer"));
    let header = (!method.forward && has_header()).then(|| Hidden::Header(method.header.clone()));
    let parameter = method
        .query_param
        .as_ref()
        .filter(|name| is_hidden(in_query(question.query, name)));
    let cookie = method
        .cookie
        .as_ref()
        .filter(|name| is_hidden(in_cookie(question.headers, name)));
    header
        .into_iter()
        .chain(parameter.cloned().map(Hidden::QueryParam))
        .chain(cookie.cloned().map(Hidden::Cookie))
        .collect()
}

pub(super) fn token_caller(
    method: &JwtMethod,
    claims: Claims,
    consumers: &Consumers,
) -> Result<Caller, CredentialError> {
    let subject = claims
        .0
        .get("sub")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let credential = ["token of ", subject].concat();
    let known = TokenSubject {
        issuer: method.issuer.clone(),
        subject: subject.into(),
    };
    let consumer = consumers.find(&Credential::Token(known));
    if consumer.is_some_and(|consumer| !consumer.spec.enabled) {
        return Err(CredentialError::InvalidToken(
            "the token's consumer is disabled",
        ));
    }
    let mut caller = Caller::of(consumer.cloned(), credential);
    // All groups share one comma-separated header.
    let claimed = method
        .groups_claim
        .entries(&claims.0)
        .into_iter()
        .filter(|group| is_claimed_group(group))
        .map(Box::from);
    caller.groups = caller.groups.iter().cloned().chain(claimed).collect();
    caller.claims = Some(claims);
    Ok(caller)
}

pub(super) fn claim_headers(method: &JwtMethod, caller: &Caller) -> Vec<(HeaderName, HeaderValue)> {
    let headers = method.claim_headers.iter().filter_map(|(name, claim)| {
        Some((
            name.clone(),
            claim_header_value(claim.of(&caller.claims.as_ref()?.0)?)?,
        ))
    });
    headers.collect()
}

/// Converts a claim into a header value, or returns `None` if it cannot be represented.
fn claim_header_value(claim: &Value) -> Option<HeaderValue> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Array(_) | Value::Object(_) | Value::Null => None,
    };
    let text = match claim {
        Value::Array(values) => values
            .iter()
            .filter_map(scalar)
            .collect::<Vec<_>>()
            .join(","),
        _ => scalar(claim)?,
    };
    HeaderValue::from_bytes(text.as_bytes()).ok()
}
