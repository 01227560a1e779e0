//! The `authentication` section. At least one method must succeed, and an invalid credential is
//! rejected even if another one is valid.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use raftgate_model::spec::{
    AccessRule, ApiKeyMethod, Authentication, BasicMethod, CertificateName, HashedSecret,
    PolicySpec, TokenMethods,
};
use raftgate_model::{Name, header_value, revoked_keys};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::bearer::{Verified, claim_headers, token, token_caller};
use super::credentials::{in_header, in_query};
use super::passwords::{Login, PasswordError, Passwords};
use super::tokens::TokenError;
use super::{
    AuthService, Caller, Checks, ClientCertificate, Hidden, Passed, Question, Reason, Sessions,
    StepOutcome, replace_headers,
};
use crate::{Consumer, Consumers, Credential};
use http::HeaderMap;

/// The reason for refusing a request that has no credential at all.
pub const NO_CREDENTIAL: &str = "no credential was provided";

impl Caller {
    pub(super) fn of(consumer: Option<Arc<Consumer>>, credential: String) -> Caller {
        let groups = consumer
            .as_ref()
            .map(|consumer| consumer.spec.groups.clone())
            .unwrap_or_default();
        Caller {
            consumer,
            credential: credential.into(),
            claims: None,
            groups,
        }
    }
}

/// The result of one authentication method.
enum Found {
    /// The request has no credential for this method.
    Nothing,
    Caller(Caller),
}

/// The reason that a credential is rejected.
#[derive(Debug, Clone)]
pub(super) enum CredentialError {
    Wrong(&'static str),
    InvalidToken(&'static str),
    Unchecked(PasswordError),
    NoKeys,
    /// The provider of an opaque token has failed.
    NoProvider,
    /// The provider is not called, because the request is only explained.
    NotAsked,
}

impl From<TokenError> for CredentialError {
    fn from(error: TokenError) -> CredentialError {
        match error {
            TokenError::Refused(reason) => CredentialError::InvalidToken(reason),
            TokenError::NoKeys => CredentialError::NoKeys,
        }
    }
}

/// The policy whose methods are tried, and the means to check a credential.
pub(super) struct Context<'a, S> {
    pub(super) policy: &'a Name,
    pub(super) spec: Option<&'a PolicySpec>,
    pub(super) checks: &'a Checks,
    pub(super) is_upgraded: bool,
    /// The client for providers, or `None` if the request is only explained.
    pub(super) services: Option<&'a S>,
}

impl<'a, S> Context<'a, S> {
    pub(super) fn tokens(&self) -> &'a TokenMethods {
        self.spec.map_or(TokenMethods::NONE, |spec| &spec.tokens)
    }
}

/// Returns the query parameters that may contain credentials. A preflight also carries these
/// parameters, but its credentials are not verified.
pub(super) fn query_credentials(methods: &Authentication) -> impl Iterator<Item = Hidden> {
    let key_parameter = methods.api_key.iter().map(|method| &method.query_param);
    let token_parameters = methods.jwt.iter().map(|method| &method.query_param);
    key_parameter
        .chain(token_parameters)
        .flatten()
        .cloned()
        .map(Hidden::QueryParam)
}

/// Tries all authentication methods of one policy.
pub(super) async fn authenticate(
    methods: &Authentication,
    access: &[AccessRule],
    sessions: Option<Sessions<'_>>,
    question: &Question<'_>,
    context: &Context<'_, impl AuthService>,
    passed: &mut Passed,
) -> StepOutcome {
    let refuses = |error: CredentialError| {
        let Some(mut reason) = reason(methods, error) else {
            return StepOutcome::NotAsked;
        };
        if let (Reason::Unauthenticated { challenges, .. }, Some(_)) = (&mut reason, sessions) {
            challenges.push(HeaderValue::from_static("Cookie"));
        }
        StepOutcome::Refuses(reason)
    };
    let mut is_known = false;
    let mut note = |found: Found| {
        if let Found::Caller(caller) = found {
            is_known = true;
            if !passed.callers.contains(&caller) {
                passed.callers.push(caller);
            }
        }
    };
    // The headers without a key that `jwt` would take for a token.
    let mut for_tokens = None;
    if let Some(method) = &methods.api_key {
        let given = key_in_headers(
            methods,
            method,
            context,
            question,
            &mut passed.hidden,
            &mut for_tokens,
        );
        let given = match given {
            Ok(given) => given,
            Err(error) => return refuses(CredentialError::Wrong(error)),
        };
        let has_header = given.is_some();
        match api_key(method, given, question) {
            Ok(found) => note(found),
            Err(error) => return refuses(error),
        }
        // If there is a header, the query parameter was not verified.
        if !method.forward || has_header {
            passed
                .hidden
                .extend(method.query_param.clone().map(Hidden::QueryParam));
        }
    }
    if let Some(method) = &methods.basic {
        match Box::pin(basic(question, access, &context.checks.passwords)).await {
            Ok(found) => {
                let has_password = matches!(found, Found::Caller(_));
                note(found);
                if !method.forward && has_password {
                    passed.hidden.push(Hidden::Header(AUTHORIZATION));
                }
            }
            Err(error) => return refuses(error),
        }
    }
    if !methods.jwt.is_empty() {
        let question = &Question {
            headers: for_tokens.as_ref().unwrap_or(question.headers),
            ..*question
        };
        match token(&methods.jwt, question, context).await {
            Ok(None) => {}
            Ok(Some(Verified {
                method,
                caller,
                hidden,
            })) => {
                replace_headers(&mut passed.claim_headers, claim_headers(method, &caller));
                passed.hidden.extend(hidden);
                note(Found::Caller(caller));
            }
            Err(error) => return refuses(error),
        }
    }
    if let Some(sessions) = sessions {
        let method = &sessions.login.tokens;
        match sessions.find(question) {
            Ok(None) => {}
            Ok(Some(claims)) => match token_caller(method, claims, question.consumers) {
                Ok(mut caller) => {
                    caller.credential = caller.credential.replacen("token", "session", 1).into();
                    replace_headers(&mut passed.claim_headers, claim_headers(method, &caller));
                    note(Found::Caller(caller));
                }
                Err(error) => return refuses(error),
            },
            Err(detail) => {
                return StepOutcome::Refuses(Reason::Unauthenticated {
                    challenges: Vec::new(),
                    detail,
                });
            }
        }
    }
    if methods.certificate {
        match certificate(question) {
            Ok(found) => note(found),
            Err(error) => return refuses(error),
        }
    }
    if is_known {
        return StepOutcome::Passes;
    }
    if question
        .client
        .is_some_and(|address| methods.exempt_addresses.contains(address))
    {
        return StepOutcome::Exempt("the address is exempt");
    }
    if methods.anonymous {
        return StepOutcome::Exempt("anonymous access is allowed");
    }
    refuses(CredentialError::Wrong(NO_CREDENTIAL))
}

/// Returns the API key in the request's headers, and notes the headers that the backend must not get. If
/// `jwt` reads the key's header too, `for_tokens` receives the headers without it.
fn key_in_headers<'q>(
    methods: &Authentication,
    method: &ApiKeyMethod,
    context: &Context<'_, impl AuthService>,
    question: &Question<'q>,
    hidden: &mut Vec<Hidden>,
    for_tokens: &mut Option<HeaderMap>,
) -> Result<Option<Cow<'q, str>>, &'static str> {
    let headers = question.headers;
    let key_headers = context.spec.map_or(&[][..], |spec| &spec.key_headers);
    // An opaque token looks like a key.
    let may_be_token = |text: &str| {
        is_token(text)
            || (context.tokens().introspection.is_some()
                && question.consumers.find(&key_credential(text)).is_none())
    };
    let names = if key_headers.is_empty() {
        std::slice::from_ref(&method.header)
    } else {
        key_headers
    };
    let mut given = None;
    for name in names {
        let is_shared =
            !key_headers.is_empty() && methods.jwt.iter().any(|issuer| issuer.header == name);
        let key =
            in_header(headers, name, "Bearer")?.filter(|key| !(is_shared && may_be_token(key)));
        if !method.forward && (key.is_some() || key_headers.is_empty()) {
            hidden.push(Hidden::Header(name.clone()));
        }
        if is_shared && key.is_some() {
            for_tokens
                .get_or_insert_with(|| headers.clone())
                .remove(name);
        }
        if key.is_some() && given.is_some() && key != given {
            return Err("the request has two different keys");
        }
        given = given.or(key);
    }
    Ok(given)
}

fn reason(methods: &Authentication, error: CredentialError) -> Option<Reason> {
    Some(match error {
        CredentialError::NotAsked => return None,
        CredentialError::NoProvider => {
            Reason::NoAnswer("the token's provider has failed, or has too many calls")
        }
        CredentialError::Wrong(detail) => Reason::Unauthenticated {
            challenges: challenges(methods, "Bearer"),
            detail,
        },
        // This tells the client to get a new token (RFC 6750 §3.1).
        CredentialError::InvalidToken(detail) => Reason::Unauthenticated {
            challenges: challenges(methods, "Bearer error=\"invalid_token\""),
            detail,
        },
        CredentialError::NoKeys => Reason::NoKeys,
        CredentialError::Unchecked(PasswordError::Busy) => Reason::Busy,
        CredentialError::Unchecked(PasswordError::TooManyWrong(wait)) => {
            Reason::WrongPasswords(wait)
        }
    })
}

/// Returns the `WWW-Authenticate` challenges. There is no challenge for certificates, because a
/// certificate belongs to the connection and cannot be added by a new request.
fn challenges(methods: &Authentication, bearer: &str) -> Vec<HeaderValue> {
    let key = methods
        .api_key
        .as_ref()
        .map(|method| format!("Key header=\"{}\"", method.header));
    // Announce UTF-8 credentials (RFC 7617 §2.1).
    let basic =
        |method: &BasicMethod| format!("Basic realm=\"{}\", charset=\"UTF-8\"", method.realm);
    let texts = methods.basic.as_ref().map(basic).into_iter().chain(key);
    let bearer = (!methods.jwt.is_empty()).then(|| bearer.to_owned());
    bearer
        .into_iter()
        .chain(texts)
        .filter_map(|text| header_value(text).ok())
        .collect()
}

/// Returns true if a credential has the form of a JWT.
pub(super) fn is_token(text: &str) -> bool {
    text.starts_with('e') && text.matches('.').count() == 2
}

pub(super) fn key_credential(key: &str) -> Credential {
    // `hex::encode` takes several times as long, and both calls succeed for these lengths and digits.
    let mut digits = [0; 64];
    let _ = hex::encode_to_slice(Sha256::digest(key.as_bytes()), &mut digits);
    Credential::ApiKey(str::from_utf8(&digits).unwrap_or_default().into())
}

fn api_key<'q>(
    method: &ApiKeyMethod,
    of_header: Option<Cow<'q, str>>,
    question: &Question<'q>,
) -> Result<Found, CredentialError> {
    let given = match (of_header, &method.query_param) {
        (None, Some(name)) => in_query(question.query, name).map_err(CredentialError::Wrong)?,
        (key, _) => key,
    };
    let Some(key) = given else {
        return Ok(Found::Nothing);
    };
    let credential = key_credential(&key);
    let consumer = question
        .consumers
        .find(&credential)
        .cloned()
        .ok_or(CredentialError::Wrong("unknown API key"))?;
    if !consumer.spec.enabled {
        return Err(CredentialError::Wrong("the key's consumer is disabled"));
    }
    let Credential::ApiKey(hash) = &credential else {
        return Err(CredentialError::Wrong("unknown API key"));
    };
    if revoked_keys::is_revoked(question.matched.snapshot.status(), hash) {
        return Err(CredentialError::Wrong("the API key was revoked"));
    }
    let name = consumer
        .spec
        .api_keys
        .iter()
        .find(|key| key.key.hash() == Some(hash))
        .map_or("", |key| &key.name);
    let credential = ["key ", name].concat();
    unless_expired(question, consumer, credential).map(Found::Caller)
}

pub(super) fn unless_expired(
    question: &Question<'_>,
    consumer: Arc<Consumer>,
    credential: String,
) -> Result<Caller, CredentialError> {
    if question
        .matched
        .snapshot
        .consumers()
        .has_expired(&consumer.name, &credential)
    {
        return Err(CredentialError::Wrong("the credential has expired"));
    }
    Ok(Caller::of(Some(consumer), credential))
}

/// Returns the consumer that owns `credential`, unless that consumer is disabled.
fn owner(consumers: &Consumers, credential: &Credential) -> Option<Arc<Consumer>> {
    consumers
        .find(credential)
        .filter(|consumer| consumer.spec.enabled)
        .cloned()
}

/// Checks a password. The consumers that `access` names come first, if several have the username.
async fn basic(
    question: &Question<'_>,
    access: &[AccessRule],
    passwords: &Passwords,
) -> Result<Found, CredentialError> {
    const MALFORMED: CredentialError = CredentialError::Wrong("malformed username and password");
    let Some(encoded) =
        in_header(question.headers, &AUTHORIZATION, "Basic").map_err(CredentialError::Wrong)?
    else {
        return Ok(Found::Nothing);
    };
    let decoded = Zeroizing::new(
        STANDARD_NO_PAD
            .decode(encoded.trim_end_matches('='))
            .map_err(|_| MALFORMED)?,
    );
    let (username, password) = str::from_utf8(&decoded)
        .ok()
        .and_then(|text| text.split_once(':'))
        .ok_or(MALFORMED)?;
    let mut named = access
        .iter()
        .flat_map(|rule| &rule.consumers)
        .filter_map(|name| question.consumers.get_unconfined(name));
    let named = named
        .find(|it| it.spec.enabled && it.spec.passwords.iter().any(|it| *it.username == *username));
    let consumer = named
        .cloned()
        .or_else(|| owner(question.consumers, &Credential::Username(username.into())));
    let entries = consumer
        .iter()
        .flat_map(|consumer| &consumer.spec.passwords);
    let hash = entries
        .clone()
        .find(|entry| *entry.username == *username)
        .and_then(|entry| HashedSecret::hash(&entry.password));
    // Rejecting an unknown user takes as long as rejecting a wrong password.
    let is_right = passwords
        .check(Login {
            client: question.client,
            username,
            password,
            hash,
        })
        .await
        .map_err(CredentialError::Unchecked)?;
    match consumer.filter(|_| is_right) {
        Some(consumer) => {
            unless_expired(question, consumer, format!("user {username}")).map(Found::Caller)
        }
        None => Err(CredentialError::Wrong("unknown user or wrong password")),
    }
}

/// Authenticates by client certificate. The listener's CA vouches for the certificate, so it need
/// not belong to a consumer. If it belongs to a disabled consumer, it is rejected.
fn certificate(question: &Question<'_>) -> Result<Found, CredentialError> {
    let Some(client_certificate) = question.certificate else {
        return Ok(Found::Nothing);
    };
    let consumer = names_of(client_certificate)
        .find_map(|name| question.consumers.find(&Credential::Certificate(name)));
    if consumer.is_some_and(|consumer| !consumer.spec.enabled) {
        return Err(CredentialError::Wrong(
            "the certificate's consumer is disabled",
        ));
    }
    Ok(Found::Caller(Caller::of(
        consumer.cloned(),
        format!("certificate {}", client_certificate.subject),
    )))
}

pub(super) fn names_of(
    client_certificate: &ClientCertificate,
) -> impl Iterator<Item = CertificateName> {
    let hash = std::iter::once(CertificateName::Sha256(
        client_certificate.sha256.as_str().into(),
    ));
    let uris = client_certificate
        .uris
        .iter()
        .map(|uri| CertificateName::Uri(uri.as_str().into()));
    let hosts = client_certificate
        .hosts
        .iter()
        .map(|host| CertificateName::Dns(host.as_str().into()));
    hash.chain(uris)
        .chain(hosts)
        .chain([CertificateName::Subject(
            client_certificate.subject.as_str().into(),
        )])
}
