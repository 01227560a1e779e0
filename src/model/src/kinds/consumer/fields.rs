//! Declares the fields of a `Consumer`.

use crate::intent::{self, Intent};
use crate::schema::{Field, Protection, Type};

/// The maximum number of entries in each list.
const ENTRIES_MAX: usize = 64;
pub(super) const TEXT_BYTES_MAX: usize = 256;
const IDENTITY_BYTES_MAX: usize = 1024;
const HASHED: Type = Type::Secret(Protection::Hashed);

pub(super) fn spec() -> Type {
    Type::object([
        Field::new(
            "enabled",
            Type::Bool,
            "If `false`, the consumer's credentials are rejected.",
        )
        .or(true),
        Field::new(
            "groups",
            Type::text(TEXT_BYTES_MAX).list(ENTRIES_MAX),
            "The groups that policies can name, such as in `access`, `rateLimit` and `priority`.",
        ),
        Field::new(
            "apiKeys",
            api_key().list(ENTRIES_MAX),
            "The consumer's API keys. If the list is omitted, the stored keys are kept.",
        ),
        Field::new(
            "passwords",
            password().list(ENTRIES_MAX),
            "The logins for Basic authentication. If the list is omitted, the stored ones are \
             kept.",
        ),
        Field::new(
            "certificates",
            certificate().list(ENTRIES_MAX),
            "The consumer's client certificates. Each entry has exactly one field.",
        ),
        Field::new(
            "subjects",
            subject().list(ENTRIES_MAX),
            "The identities in the consumer's tokens.",
        ),
        super::signing_key::field(ENTRIES_MAX),
        intent::field(Intent::OF_CONSUMERS),
        crate::managed::field(),
    ])
}

pub(super) fn expires_at() -> Field {
    Field::new(
        "expiresAt",
        Type::text(64),
        "The time from which it is rejected, such as `2030-01-31T12:00:00Z`. A date means its \
         start in UTC.",
    )
}

fn api_key() -> Type {
    Type::object([
        Field::required(
            "name",
            Type::Name,
            "A label that is unique within the list.",
        ),
        Field::required(
            "key",
            HASHED,
            "The key, with 20 to 256 visible ASCII characters.",
        ),
        expires_at(),
    ])
    .respelled_by(super::expiry::respell)
}

fn password() -> Type {
    Type::object([
        Field::required(
            "username",
            Type::text(TEXT_BYTES_MAX),
            "The username, without colons.",
        ),
        Field::new("password", HASHED, "The password, with up to 72 bytes."),
        Field::new(
            "hash",
            HASHED,
            "A bcrypt hash as printed by `htpasswd -nB`, instead of `password`.",
        ),
        expires_at(),
    ])
    .respelled_by(super::expiry::respell)
}

fn certificate() -> Type {
    let identity = |name, doc| Field::new(name, Type::text(IDENTITY_BYTES_MAX), doc);
    Type::object([
        identity(
            "uri",
            "A URI among the alternative names, such as a SPIFFE ID.",
        ),
        identity("dns", "A hostname among the alternative names."),
        identity("subject", "The certificate's subject."),
        identity("sha256", "The certificate's SHA-256 fingerprint."),
    ])
}

fn subject() -> Type {
    let claim = |name, doc| Field::required(name, Type::text(IDENTITY_BYTES_MAX), doc);
    Type::object([
        claim("issuer", "The value of `iss`."),
        claim("subject", "The value of `sub`."),
    ])
}

/// Returns the type of a secret as it is stored, or as a read returns it.
pub(super) fn stored_secret() -> Type {
    Type::object([
        Field::required("secretDigest", Type::text(TEXT_BYTES_MAX), "The digest."),
        Field::new("hash", Type::text(TEXT_BYTES_MAX), "The hash."),
    ])
}
