//! Parses consumers and their credentials.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use zeroize::Zeroizing;

use super::fields::{TEXT_BYTES_MAX, stored_secret};
use crate::Name;
use crate::intent::{self, Intent};
use crate::kinds::policy::parse::group;
use crate::schema::Type;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::spec::{
    ApiKey, CertificateName, ConsumerSpec, HashedSecret, Password, SigningKey, TokenSubject,
};

/// The allowed lengths of an API key.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 20..=256;
/// The maximum length of a password. bcrypt ignores any further bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// The allowed bcrypt costs of a supplied hash. The number of rounds is 2 to the power of the cost.
const COSTS: std::ops::RangeInclusive<u32> = 4..=14;

/// Parses a `Consumer` spec.
pub(crate) fn consumer(cursor: &Cursor<'_>, report: &mut Report) -> Option<ConsumerSpec> {
    let object = cursor.object(report)?;
    intent::check(&object, Intent::OF_CONSUMERS, report);
    let enabled = object.boolean("enabled", report);
    let groups = object.each("groups", |field, report| field.read(group, report), report);
    let api_keys = entries(&object, "apiKeys", api_key, |key| &key.name, report);
    let passwords = entries(
        &object,
        "passwords",
        password,
        |password| &password.username,
        report,
    );
    let certificates = object.each("certificates", certificate, report);
    let signing_keys = entries(
        &object,
        "signingKeys",
        super::signing_key::parse,
        |key| &key.issuer,
        report,
    );
    let mut subjects: Vec<_> = object.each("subjects", subject, report);
    subjects.extend(
        signing_keys
            .iter()
            .map(|key| SigningKey::subject(&key.issuer)),
    );
    Some(ConsumerSpec {
        enabled: enabled?,
        groups,
        api_keys,
        passwords,
        certificates,
        subjects: subjects.into(),
        signing_keys,
    })
}

/// Parses a list whose entries must have distinct names.
fn entries<T>(
    object: &Object<'_>,
    list: &'static str,
    read: fn(&Cursor<'_>, &mut Report) -> Option<T>,
    name_of: fn(&T) -> &str,
    report: &mut Report,
) -> Box<[T]> {
    let mut names = BTreeSet::new();
    let mut entries = Vec::new();
    for field in object.list(list, report) {
        let Some(entry) = read(&field, report) else {
            continue;
        };
        if names.insert(name_of(&entry).to_owned()) {
            entries.push(entry);
        } else {
            field.fail(
                report,
                format!(
                    "another entry in the list is already named {:?}",
                    name_of(&entry)
                ),
            );
        }
    }
    entries.into()
}

fn api_key(cursor: &Cursor<'_>, report: &mut Report) -> Option<ApiKey> {
    let object = cursor.object(report)?;
    let name = object.read("name", Name::new, report);
    object.optional("expiresAt", |field| {
        field.read(super::expiry::parse, report)
    });
    let field = object.require("key", report)?;
    let key = match field.is_string() {
        true => field.read(key, report),
        false => stored(&field, report),
    };
    Some(ApiKey {
        name: name?.as_str().into(),
        key: key?,
    })
}

fn key(text: &str) -> Result<HashedSecret, String> {
    let length = text.chars().count();
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("must contain only visible ASCII characters, without spaces".to_owned());
    }
    if length < *KEY_BYTES.start() {
        return Err(format!(
            "is only {length} characters long and could be guessed: use {} or more random \
             characters",
            KEY_BYTES.start()
        ));
    }
    if length > *KEY_BYTES.end() {
        return Err(format!(
            "is {length} characters long, but the maximum is {}",
            KEY_BYTES.end()
        ));
    }
    Ok(HashedSecret::Plain(Zeroizing::new(text.to_owned())))
}

fn password(cursor: &Cursor<'_>, report: &mut Report) -> Option<Password> {
    let object = cursor.object(report)?;
    let username = object.read("username", username, report);
    object.optional("expiresAt", |field| {
        field.read(super::expiry::parse, report)
    });
    let password = match (object.get("password"), object.get("hash")) {
        (Some(_), Some(hash)) => {
            hash.fail(
                report,
                "`password` and `hash` are mutually exclusive: remove one",
            );
            None
        }
        (None, Some(hash)) => {
            hash.refuse_indirection(report)?;
            let text = hash.string_within(0..=TEXT_BYTES_MAX, report)?;
            hash.check(report, bcrypt_hash(text))
        }
        (Some(field), None) if field.is_string() => {
            let text = field.string_within(1..=PASSWORD_BYTES_MAX, report)?;
            field.check(report, plain(text))
        }
        (Some(field), None) => stored(&field, report),
        (None, None) => {
            cursor.fail(
                report,
                "needs either `password` or a `hash` as printed by `htpasswd -nB`",
            );
            None
        }
    };
    Some(Password {
        username: username?,
        password: password?,
    })
}

fn plain(text: &str) -> Result<HashedSecret, &'static str> {
    if text.len() == 60 && text.starts_with("$2") {
        return Err("is a bcrypt hash, so it must be given as `hash`");
    }
    match text.contains('\0') {
        false => Ok(HashedSecret::Plain(Zeroizing::new(text.to_owned()))),
        true => Err("must not contain a zero byte"),
    }
}

/// Validates a username. A colon is not allowed because it separates the name from the password in
/// a request (RFC 7617 §2).
fn username(text: &str) -> Result<Box<str>, &'static str> {
    match text.contains(|character: char| character == ':' || character.is_control()) {
        false => Ok(text.into()),
        true => Err("must not contain colons or control characters (RFC 7617 2)"),
    }
}

/// Parses the output of `htpasswd -B`, with or without the leading username.
fn bcrypt_hash(text: &str) -> Result<HashedSecret, String> {
    let hash = text.trim().rsplit(':').next().unwrap_or_default();
    let fix = "generate a new hash with `htpasswd -nB USER`";
    if hash.starts_with("$apr1$") || hash.starts_with("$1$") {
        return Err(format!("is an MD5 hash, which is insecure: {fix}"));
    }
    if hash.starts_with("{SHA}") {
        return Err(format!(
            "is an unsalted SHA-1 hash, which is insecure: {fix}"
        ));
    }
    let mut parts = hash.split('$').skip(1);
    let version = parts.next();
    let cost = parts.next();
    let rest = parts.next();
    let is_bcrypt = version.is_some_and(|version| matches!(version, "2a" | "2b" | "2x" | "2y"))
        && parts.next().is_none();
    let is_base64 = |rest: &str| {
        rest.len() == 53
            && rest
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'/'))
    };
    let cost = cost
        .filter(|cost| cost.len() == 2)
        .and_then(|cost| cost.parse::<u32>().ok());
    match cost {
        Some(cost) if is_bcrypt && rest.is_some_and(is_base64) => match COSTS.contains(&cost) {
            true => Ok(HashedSecret::Given(hash.to_owned())),
            false => Err(format!(
                "has cost {cost}, but the cost must be from {} to {}",
                COSTS.start(),
                COSTS.end()
            )),
        },
        _ => Err(format!("is not a bcrypt hash: {fix}")),
    }
}

/// Parses a secret, either in the form returned by a read or in its stored form.
fn stored(cursor: &Cursor<'_>, report: &mut Report) -> Option<HashedSecret> {
    if !cursor.is_object() {
        return cursor.wrong_type("a string: put it in quotes", report);
    }
    cursor.refuse_indirection(report)?;
    static STORED: LazyLock<Type> = LazyLock::new(stored_secret);
    let object = cursor.as_type(&STORED).object(report)?;
    let digest = object.string("secretDigest", report)?.to_owned();
    match object.get("hash") {
        None => Some(HashedSecret::Kept { digest }),
        Some(hash) => Some(HashedSecret::Hashed {
            hash: hash.string(report)?.to_owned(),
            digest,
        }),
    }
}

type ReadName = fn(&str) -> Result<CertificateName, String>;

fn certificate(cursor: &Cursor<'_>, report: &mut Report) -> Option<CertificateName> {
    let object = cursor.object(report)?;
    let kinds: [(&'static str, ReadName); 4] = [
        ("uri", |text| Ok(CertificateName::Uri(text.into()))),
        ("dns", |text| {
            Ok(CertificateName::Dns(text.to_ascii_lowercase().into()))
        }),
        ("subject", |text| Ok(CertificateName::Subject(text.into()))),
        ("sha256", fingerprint),
    ];
    let mut given = kinds
        .into_iter()
        .filter_map(|(name, read)| Some((object.get(name)?, read)));
    match (given.next(), given.next()) {
        (Some((field, read)), None) => field.read(read, report),
        _ => {
            cursor.fail(
                report,
                "must have exactly one of `uri`, `dns`, `subject` and `sha256`",
            );
            None
        }
    }
}

fn subject(cursor: &Cursor<'_>, report: &mut Report) -> Option<TokenSubject> {
    let object = cursor.object(report)?;
    let issuer = object.string("issuer", report);
    let subject = object.string("subject", report);
    Some(TokenSubject {
        issuer: issuer?.into(),
        subject: subject?.into(),
    })
}

/// Parses a SHA-256 fingerprint in any of the formats that common tools print.
fn fingerprint(text: &str) -> Result<CertificateName, String> {
    let digits: String = text
        .rsplit('=')
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|c| !matches!(c, ':' | ' '))
        .collect();
    match digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(CertificateName::Sha256(digits.to_ascii_lowercase().into())),
        false => Err(
            "must be the SHA-256 of the certificate, as printed by `openssl x509 -fingerprint \
             -sha256`"
                .to_owned(),
        ),
    }
}
