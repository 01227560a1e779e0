//! Declares the fields of a `Certificate`.

use crate::Kind;
use crate::schema::{Field, Protection, Type};

/// The maximum size of a PEM chain. This is enough for ten typical certificates, or for more names
/// than a public CA allows in one certificate.
const CHAIN_BYTES_MAX: usize = 64 * 1024;

pub(super) fn spec() -> Type {
    Type::object([
        Field::new(
            "certificate",
            Type::text(CHAIN_BYTES_MAX),
            "The certificate chain in PEM format, starting with the server's certificate. With \
             `acme`, it is optional, and serves until the first certificate is issued.",
        ),
        Field::new(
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
        Field::new(
            "acme",
            acme(),
            "Makes the cluster obtain and renew the certificate.",
        ),
        crate::managed::field(),
    ])
}

fn acme() -> Type {
    let issuer = Type::reference(Kind::AcmeIssuer, "nothing is ordered until it does");
    Type::object([
        Field::required("issuer", issuer, "The CA."),
        Field::required(
            "hosts",
            Type::Host.list(100),
            "The hosts. A wildcard needs an issuer with `dns`.",
        ),
    ])
}
