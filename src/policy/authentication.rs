//! The section `authentication`: one of its methods has to succeed, and a credential that is wrong is refused whatever the others say.

use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::credentials::{Lookup, in_cookie, in_header, in_query};
use super::passwords::{Login, PasswordError, Passwords};
use super::tokens::{Claims, TOKEN_BYTES_MAX, TokenError, claimed_issuer};
use super::{
    Caller, Checks, ClientCertificate, Hidden, Passed, Question, Reason, Verdict, replace_headers,
};
use crate::model::spec::is_group;
use crate::model::spec::{
    ApiKeyMethod, Authentication, BasicMethod, CertificateName, HashedSecret, JwtMethod,
    TokenSubject,
};
use crate::table::{Consumer, Consumers, Credential};

impl Caller {
    fn of(consumer: Option<Arc<Consumer>>, credential: String) -> Caller {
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

/// What one method found.
enum Found {
    /// The client shows nothing of the kind.
    Nothing,
    Caller(Caller),
}

/// Why a credential is refused.
enum Fault {
    Wrong(&'static str),
    InvalidToken(&'static str),
    Unchecked(PasswordError),
    NoKeys,
}

/// A verified token.
struct Verified<'m> {
    method: &'m JwtMethod,
    caller: Caller,
    /// The places that the backend must not see.
    hidden: Vec<Hidden>,
}

/// Returns the query parameters that may contain credentials. A preflight has them too, unverified.
pub(super) fn query_credentials(methods: &Authentication) -> impl Iterator<Item = Hidden> {
    let of_key = methods.api_key.iter().map(|method| &method.query_param);
    let of_tokens = methods.jwt.iter().map(|method| &method.query_param);
    of_key
        .chain(of_tokens)
        .flatten()
        .cloned()
        .map(Hidden::QueryParam)
}

/// Asks all methods of one policy.
pub(super) async fn authenticate(
    methods: &Authentication,
    question: &Question<'_>,
    checks: &Checks,
    passed: &mut Passed,
) -> Verdict {
    let refuses = |fault: Fault| Verdict::Refuses(reason(methods, fault));
    let mut is_known = false;
    let mut note = |found: Found| {
        if let Found::Caller(caller) = found {
            is_known = true;
            if !passed.callers.contains(&caller) {
                passed.callers.push(caller);
            }
        }
    };
    if let Some(method) = &methods.api_key {
        match api_key(method, question) {
            Ok(found) => note(found),
            Err(fault) => return refuses(fault),
        }
        if !method.forward {
            passed.hidden.push(Hidden::Header(method.header.clone()));
        }
        // If there is a header, the query parameter was not verified.
        let has_header = matches!(
            in_header(question.headers, &method.header, "Bearer"),
            Ok(Some(_))
        );
        if !method.forward || has_header {
            passed
                .hidden
                .extend(method.query_param.clone().map(Hidden::QueryParam));
        }
    }
    if let Some(method) = &methods.basic {
        match basic(question, &checks.passwords).await {
            Ok(found) => {
                let shows_password = matches!(found, Found::Caller(_));
                note(found);
                if !method.forward && shows_password {
                    passed.hidden.push(Hidden::Header(AUTHORIZATION));
                }
            }
            Err(fault) => return refuses(fault),
        }
    }
    if !methods.jwt.is_empty() {
        match token(&methods.jwt, question, checks).await {
            Ok(None) => {}
            Ok(Some(Verified {
                method,
                caller,
                hidden,
            })) => {
                if let Some(claims) = &caller.claims {
                    let told = method.claim_headers.iter().filter_map(|(name, claim)| {
                        Some((name.clone(), told(claim.of(&claims.0)?)?))
                    });
                    replace_headers(&mut passed.claim_headers, told.collect());
                }
                passed.hidden.extend(hidden);
                note(Found::Caller(caller));
            }
            Err(fault) => return refuses(fault),
        }
    }
    if methods.certificate {
        match certificate(question) {
            Ok(found) => note(found),
            Err(fault) => return refuses(fault),
        }
    }
    if is_known {
        return Verdict::Passes;
    }
    if question
        .client
        .is_some_and(|address| methods.exempt_addresses.contains(address))
    {
        return Verdict::Exempt("the address is exempt");
    }
    if methods.anonymous {
        return Verdict::Exempt("nobody has to show anything");
    }
    refuses(Fault::Wrong("no credential was shown"))
}

fn reason(methods: &Authentication, fault: Fault) -> Reason {
    match fault {
        Fault::Wrong(detail) => Reason::Unauthenticated {
            challenges: challenges(methods, "Bearer"),
            detail,
        },
        // This tells the client to get a new token (RFC 6750 3.1).
        Fault::InvalidToken(detail) => Reason::Unauthenticated {
            challenges: challenges(methods, "Bearer error=\"invalid_token\""),
            detail,
        },
        Fault::NoKeys => Reason::NoKeys,
        Fault::Unchecked(PasswordError::Busy) => Reason::Busy,
        Fault::Unchecked(PasswordError::TooManyWrong(wait)) => Reason::WrongPasswords(wait),
    }
}

/// How a client can show who it is. A certificate belongs to the connection: no request brings one.
fn challenges(methods: &Authentication, bearer: &str) -> Vec<HeaderValue> {
    let key = methods
        .api_key
        .as_ref()
        .map(|method| format!("Key header=\"{}\"", method.header));
    // UTF-8 (RFC 7617 2.1).
    let basic =
        |method: &BasicMethod| format!("Basic realm=\"{}\", charset=\"UTF-8\"", method.realm);
    let texts = methods.basic.as_ref().map(basic).into_iter().chain(key);
    let bearer = (!methods.jwt.is_empty()).then(|| bearer.to_owned());
    bearer
        .into_iter()
        .chain(texts)
        .filter_map(|text| HeaderValue::try_from(text).ok())
        .collect()
}

fn api_key(method: &ApiKeyMethod, question: &Question<'_>) -> Result<Found, Fault> {
    let given = match (
        in_header(question.headers, &method.header, "Bearer").map_err(Fault::Wrong)?,
        &method.query_param,
    ) {
        (None, Some(name)) => in_query(question.query, name).map_err(Fault::Wrong)?,
        (key, _) => key,
    };
    let Some(key) = given else {
        return Ok(Found::Nothing);
    };
    let credential = Credential::ApiKey(hexadecimal(&Sha256::digest(key.as_bytes())).into());
    let consumer = question
        .consumers
        .find(&credential)
        .cloned()
        .ok_or(Fault::Wrong("unknown API key"))?;
    if !consumer.spec.enabled {
        return Err(Fault::Wrong("the key's consumer is disabled"));
    }
    let Credential::ApiKey(hash) = &credential else {
        return Err(Fault::Wrong("unknown API key"));
    };
    let name = consumer
        .spec
        .api_keys
        .iter()
        .find(|key| key.key.hash() == Some(hash))
        .map_or("", |key| &key.name);
    let credential = format!("key {name}");
    Ok(Found::Caller(Caller::of(Some(consumer), credential)))
}

/// Who shows `credential`, unless it is switched off.
fn owner(consumers: &Consumers, credential: &Credential) -> Option<Arc<Consumer>> {
    consumers
        .find(credential)
        .filter(|consumer| consumer.spec.enabled)
        .cloned()
}

async fn basic(question: &Question<'_>, passwords: &Passwords) -> Result<Found, Fault> {
    const MALFORMED: Fault = Fault::Wrong("malformed user name and password");
    let Some(encoded) =
        in_header(question.headers, &AUTHORIZATION, "Basic").map_err(Fault::Wrong)?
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
    let consumer = owner(question.consumers, &Credential::Username(username.into()));
    let entries = consumer
        .iter()
        .flat_map(|consumer| &consumer.spec.passwords);
    let hash = entries
        .clone()
        .find(|entry| *entry.username == *username)
        .and_then(|entry| HashedSecret::hash(&entry.password));
    // An unknown user takes as long as a wrong password.
    let is_right = passwords
        .check(Login {
            client: question.client,
            username,
            password,
            hash,
        })
        .await
        .map_err(Fault::Unchecked)?;
    match consumer.filter(|_| is_right) {
        Some(consumer) => Ok(Found::Caller(Caller::of(
            Some(consumer),
            format!("user {username}"),
        ))),
        None => Err(Fault::Wrong("unknown user or wrong password")),
    }
}

/// Verifies the request's token with the method that suits it. Returns `None` if there is no token.
async fn token<'m>(
    methods: &'m [Arc<JwtMethod>],
    question: &Question<'_>,
    checks: &Checks,
) -> Result<Option<Verified<'m>>, Fault> {
    // Entries may share an issuer, for different audiences.
    let mut fault = None;
    for method in methods {
        let Some(token) = shown_token(method, question).map_err(Fault::InvalidToken)? else {
            continue;
        };
        fault.get_or_insert(Fault::InvalidToken("the token is of another issuer"));
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Fault::InvalidToken("the token is over 32 KiB"));
        }
        // The unverified issuer only selects the method. It is verified with the rest of the token.
        if methods.len() > 1
            && claimed_issuer(&token).is_none_or(|issuer| *issuer != *method.issuer)
        {
            continue;
        }
        fault = Some(
            match checks.tokens.verify(&token, method, &checks.issuers).await {
                Ok(claims) => {
                    let caller = token_caller(method, claims, question.consumers)?;
                    return Ok(Some(Verified {
                        method,
                        caller,
                        hidden: hidden_places(method, question, &token),
                    }));
                }
                Err(TokenError::Refused(reason)) => Fault::InvalidToken(reason),
                Err(TokenError::NoKeys) => Fault::NoKeys,
            },
        );
    }
    fault.map_or(Ok(None), Err)
}

/// Returns the token in the header, or else in the query parameter, or else in the cookie.
fn shown_token<'q>(method: &JwtMethod, question: &Question<'q>) -> Lookup<'q> {
    let mut token = in_header(question.headers, &method.header, "Bearer")?;
    if let (None, Some(name)) = (&token, &method.query_param) {
        token = in_query(question.query, name)?;
    }
    if let (None, Some(name)) = (&token, &method.cookie) {
        token = in_cookie(question.headers, name)?;
    }
    Ok(token)
}

/// Returns the places to remove. Even with `forward`, the backend sees only the verified token.
fn hidden_places(method: &JwtMethod, question: &Question<'_>, verified: &str) -> Vec<Hidden> {
    let is_hidden = |found: Lookup<'_>| match found {
        Ok(None) => false,
        Ok(Some(token)) => !method.forward || token != verified,
        Err(_) => true,
    };
    // The header has precedence, so a token in it is the verified one.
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

fn token_caller(
    method: &JwtMethod,
    claims: Claims,
    consumers: &Consumers,
) -> Result<Caller, Fault> {
    let subject = claims
        .0
        .get("sub")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let credential = format!("token of {subject}");
    let known = TokenSubject {
        issuer: method.issuer.clone(),
        subject: subject.into(),
    };
    let consumer = consumers.find(&Credential::Token(known));
    if consumer.is_some_and(|consumer| !consumer.spec.enabled) {
        return Err(Fault::InvalidToken("the token's consumer is disabled"));
    }
    let mut caller = Caller::of(consumer.cloned(), credential);
    // As those of a consumer are: they stand in one header with commas between.
    let claimed = method
        .groups_claim
        .entries(&claims.0)
        .into_iter()
        .filter(|group| is_group(group))
        .map(Box::from);
    caller.groups = caller.groups.iter().cloned().chain(claimed).collect();
    caller.claims = Some(claims);
    Ok(caller)
}

/// A claim as the value of a header; `None` if it cannot stand there.
fn told(claim: &Value) -> Option<HeaderValue> {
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

/// Whoever has a certificate is known by it, with a consumer or without: the listener's CA says so. One that is switched off is refused.
fn certificate(question: &Question<'_>) -> Result<Found, Fault> {
    let Some(shown) = question.certificate else {
        return Ok(Found::Nothing);
    };
    let consumer =
        names_of(shown).find_map(|name| question.consumers.find(&Credential::Certificate(name)));
    if consumer.is_some_and(|consumer| !consumer.spec.enabled) {
        return Err(Fault::Wrong("the certificate's consumer is disabled"));
    }
    Ok(Found::Caller(Caller::of(
        consumer.cloned(),
        format!("certificate {}", shown.subject),
    )))
}

fn names_of(shown: &ClientCertificate) -> impl Iterator<Item = CertificateName> {
    let hash = std::iter::once(CertificateName::Sha256(shown.sha256.as_str().into()));
    let uris = shown
        .uris
        .iter()
        .map(|uri| CertificateName::Uri(uri.as_str().into()));
    let hosts = shown
        .hosts
        .iter()
        .map(|host| CertificateName::Dns(host.as_str().into()));
    hash.chain(uris)
        .chain(hosts)
        .chain([CertificateName::Subject(shown.subject.as_str().into())])
}

/// Bytes as digits.
pub(super) fn hexadecimal(bytes: &[u8]) -> String {
    let mut digits = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing into a string does not fail.
        let _ = write!(digits, "{byte:02x}");
    }
    digits
}
