//! Parses the `authentication.jwt` field of a policy.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderName, Uri};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::kinds::policy::token_methods::with_claims;
use crate::kinds::route::parse::matches::header_name;
use crate::kinds::service::parse::tls::{check_bundle, tls};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::spec::{ClaimPath, IssuerTls, JwtMethod, KeySource, SignatureAlgorithm};
use crate::spec::{Jwk, SharedSecret};

const KEYS_BYTES_MAX: usize = 256 * 1024;

const ALGORITHMS: [(&str, SignatureAlgorithm); 12] = SignatureAlgorithm::NAMES;

/// The encodings of a shared secret, each with whether it is base64.
pub(crate) const ENCODINGS: [(&str, bool); 2] = [("Text", false), ("Base64", true)];

/// Headers that `claimHeaders` must not set.
const RESERVED_HEADERS: [&str; 8] = [
    "host",
    "authorization",
    "cookie",
    "content-length",
    "transfer-encoding",
    "connection",
    "x-consumer",
    "x-consumer-groups",
];

/// Parses the list of issuers.
pub(crate) fn methods(authentication: &Object<'_>, report: &mut Report) -> Box<[Arc<JwtMethod>]> {
    let fields = authentication.list("jwt", report);
    fields
        .iter()
        .filter_map(|field| method(field, report))
        .map(Arc::new)
        .collect()
}

fn method(cursor: &Cursor<'_>, report: &mut Report) -> Option<JwtMethod> {
    let object = cursor.object(report)?;
    let issuer = issuer(&object, report);
    let secret = shared_secret(&object, report);
    let keys = issuer
        .as_deref()
        .and_then(|issuer| key_source(&object, issuer, report));
    let keys = match object.get("tls") {
        None => keys,
        Some(field) => with_tls(&field, keys, report),
    };
    let common = with_claims(&object, report);
    let has_secret = object.get("secret").is_some();
    let algorithms: Box<[SignatureAlgorithm]> = object.each(
        "algorithms",
        |field, report| algorithm(field, has_secret, report),
        report,
    );
    let leeway = object.duration("leeway", report);
    if let Some(KeySource::Inline(text)) = &keys
        && let Some(field) = object.get("keys")
    {
        warn_of_unusable_keys(&field, text, &algorithms, report);
    }
    Some(JwtMethod {
        issuer: issuer?,
        keys: keys?,
        secret: secret?,
        algorithms,
        leeway: leeway?,
        ..common?
    })
}

/// Returns the issuer, which is empty for `withoutIssuer`.
fn issuer(object: &Object<'_>, report: &mut Report) -> Option<Box<str>> {
    if !object.boolean("withoutIssuer", report)? {
        return object.string("issuer", report).map(Box::from);
    }
    let problem = if object.get("issuer").is_some() {
        "cannot be combined with `issuer`: add a second entry to `jwt`"
    } else if ["jwksUrl", "keys", "secret"]
        .iter()
        .all(|name| object.get(name).is_none())
    {
        "needs `jwksUrl`, `keys` or `secret`"
    } else {
        return Some(Box::default());
    };
    object.get("withoutIssuer")?.fail(report, problem);
    None
}

/// Parses an algorithm, which must suit the issuer's kind of key (RFC 8725 §3.1).
fn algorithm(
    cursor: &Cursor<'_>,
    has_secret: bool,
    report: &mut Report,
) -> Option<SignatureAlgorithm> {
    // Earlier versions stored such entries, so they cannot be errors.
    if !cursor.is_string() {
        report.warn(
            cursor.path(),
            "is ignored, because it is not a name such as \"RS256\"",
        );
        return None;
    }
    if cursor.string(report)? == "none" {
        cursor.fail(
            report,
            "`none` is never accepted, because anyone could forge such a token",
        );
        return None;
    }
    let algorithm = cursor.choice(&ALGORITHMS, report)?;
    let problem = match (algorithm.is_hmac(), has_secret) {
        (true, false) => "needs `secret`, because a public key is never used as a shared secret",
        (false, true) => {
            "needs public keys, but this issuer has a `secret`: add a second entry to `jwt`"
        }
        _ => return Some(algorithm),
    };
    cursor.fail(report, problem);
    None
}

/// Parses `secret` and `secretEncoding`. Returns `Some(None)` if both are absent.
pub(crate) fn shared_secret(
    object: &Object<'_>,
    report: &mut Report,
) -> Option<Option<SharedSecret>> {
    let is_base64 = object.choice("secretEncoding", &ENCODINGS, report);
    if let (None, Some(field)) = (object.get("secret"), object.get("secretEncoding")) {
        field.fail(report, "has no effect without `secret`: remove it");
    }
    object.optional("secret", |field| {
        let shared = SharedSecret {
            secret: secret(field, report)?,
            is_base64: is_base64?,
        };
        field.check(report, shared.check()).map(|()| shared)
    })
}

fn key_source(object: &Object<'_>, issuer: &str, report: &mut Report) -> Option<KeySource> {
    if object.get("secret").is_some() {
        for field in ["jwksUrl", "keys"]
            .into_iter()
            .filter_map(|name| object.get(name))
        {
            field.fail(
                report,
                "cannot be combined with `secret`: add a second entry to `jwt`",
            );
        }
        return Some(KeySource::Secret);
    }
    match (object.get("jwksUrl"), object.get("keys")) {
        (Some(_), Some(keys)) => {
            keys.fail(
                report,
                "`jwksUrl` and `keys` are mutually exclusive: remove one",
            );
            None
        }
        (Some(field), None) => field
            .read(safe_url, report)
            .map(|url| KeySource::Url(url.into())),
        (None, Some(field)) => {
            let set = field.object(report)?;
            let keys = set.require("keys", report)?;
            if keys.list(report)?.is_empty() {
                keys.fail(
                    report,
                    "must not be empty, because no token could be verified",
                );
            }
            let text = field.text();
            if text.len() > KEYS_BYTES_MAX {
                field.fail(report, format!("at most {KEYS_BYTES_MAX} bytes"));
            }
            Some(KeySource::Inline(text.into()))
        }
        (None, None) => {
            let field = object.require("issuer", report)?;
            let url = safe_url(issuer).map_err(|error| {
                format!(
                    "{error}; alternatively, set `jwksUrl`, `keys` or `secret` to provide the \
                     issuer's keys"
                )
            });
            field
                .check(report, url)
                .map(|url| KeySource::Issuer(url.into()))
        }
    }
}

/// Reads `tls` and attaches it to the key source.
pub(crate) fn with_tls(
    cursor: &Cursor<'_>,
    source: Option<KeySource>,
    report: &mut Report,
) -> Option<KeySource> {
    let settings = Arc::new(tls(cursor, report)?);
    let text = cursor.text();
    // Services accept damaged bundles because earlier versions may have stored such bundles. This
    // field is newer, so it can be validated strictly.
    let document: Value = serde_json::from_str(&text).unwrap_or_default();
    if let Some(Err(message)) = document["caCertificates"].as_str().map(check_bundle) {
        report.error(format!("{}/caCertificates", cursor.path()), message);
    }
    let source = source?;
    let url = source.url().and_then(|url| url.parse::<Uri>().ok());
    if url.is_none_or(|url| url.scheme_str() != Some("https")) {
        cursor.fail(
            report,
            "has no effect because the keys are not fetched over HTTPS: remove it",
        );
    }
    let digest = URL_SAFE_NO_PAD.encode(Sha256::digest(text)).into();
    Some(KeySource::WithTls(
        Arc::new(source),
        IssuerTls { settings, digest },
    ))
}

/// Warns if no key in an inline JWKS can verify a token, and reports the problem with the first
/// key.
fn warn_of_unusable_keys(
    cursor: &Cursor<'_>,
    jwks: &str,
    allowed: &[SignatureAlgorithm],
    report: &mut Report,
) {
    let problem = |key: &Value| match Jwk::read(key) {
        Ok(key)
            if allowed.is_empty()
                || key
                    .algorithms
                    .iter()
                    .any(|algorithm| allowed.contains(algorithm)) =>
        {
            None
        }
        Ok(_) => Some("`algorithms` must include an algorithm for this type of key".to_owned()),
        Err(problem) => Some(problem.to_string()),
    };
    let document: Value = serde_json::from_str(jwks).unwrap_or_default();
    let problems: Option<Vec<String>> = document["keys"]
        .as_array()
        .into_iter()
        .flatten()
        .map(problem)
        .collect();
    if let Some(first) = problems.unwrap_or_default().first() {
        report.warn(
            cursor.path(),
            &format!("no key is usable, so every token is refused. In the first key, {first}"),
        );
    }
}

/// Accepts only HTTPS and loopback URLs, because other responses could be forged.
pub(crate) fn safe_url(text: &str) -> Result<String, String> {
    let shape = "must be a URL that begins with https://";
    let uri: Uri = text.parse().map_err(|_| shape.to_owned())?;
    let host = uri.host().ok_or_else(|| shape.to_owned())?;
    let is_loopback = host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback());
    match uri.scheme_str() {
        Some("https") => Ok(text.to_owned()),
        Some("http") if is_loopback => Ok(text.to_owned()),
        _ => Err(format!(
            "{shape}, because otherwise an attacker could substitute their own keys"
        )),
    }
}

/// Parses `claimHeaders`, an object that maps header names to claims.
pub(crate) fn claim_headers(
    object: &Object<'_>,
    report: &mut Report,
) -> Option<Box<[(HeaderName, ClaimPath)]>> {
    let field = object.require("claimHeaders", report)?;
    let texts = field.texts(report)?;
    let read = |(name, claim): (String, String)| {
        let header = header_name(&name).and_then(|header| {
            match RESERVED_HEADERS.contains(&header.as_str()) {
                true => Err(format!(
                    "{name:?} is reserved and cannot carry a claim: choose another header"
                )),
                false => Ok(header),
            }
        });
        Some((field.check(report, header)?, ClaimPath(claim.into())))
    };
    texts.into_iter().map(read).collect()
}
