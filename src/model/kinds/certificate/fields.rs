//! Declares the fields of a `Certificate`.

use crate::model::schema::{Field, Protection, Type};

/// The maximum size of a PEM chain. This is enough for ten typical certificates, or for more names
/// than a public CA allows in one certificate.
const CHAIN_BYTES_MAX: usize = 64 * 1024;

pub(super) fn spec() -> Type {
    Type::object([
        Field::required(
            "certificate",
            Type::text(CHAIN_BYTES_MAX),
            "The certificate chain in PEM format, starting with the server's certificate.",
        ),
        Field::required(
            "privateKey",
            Type::Secret(Protection::Sealed),
            "The private key in unencrypted PEM format. It is encrypted before it is stored.",
        ),
        Field::new(
            "default",
            Type::Bool,
            "Whether this certificate is used if no other one covers the client's server name.",
        )
        .or(false),
    ])
}
