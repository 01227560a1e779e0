//! The `Consumer` kind: a caller and its credentials.

pub(crate) mod expiry;
mod fields;
mod parse;
pub(crate) mod signing_key;
pub(crate) mod spec;

use serde_json::Value;

use self::signing_key::SigningKey;
use self::spec::ConsumerSpec;
use super::columns::{Column, elements, names, off, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 7,
    name: "Consumer",
    plural: "consumers",
    aliases: &[],
    doc: "A caller and its credentials, which policies use for authentication.",
    since: 0,
    if_deleted: Some("no client is allowed under its name"),
    is_delegable: false,
    columns: &[
        Column::new("GROUPS", |spec| or_dash(names(&spec["groups"], ""))),
        Column::new("CREDENTIALS", credentials),
    ],
    validate: |spec| parse_consumer(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses a `Consumer` spec with secrets in any of their forms, or returns up to 64 errors.
pub fn parse_consumer(document: &Value) -> Result<Parsed<ConsumerSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), &document.into(), parse::consumer)
}

fn credentials(spec: &Value) -> String {
    let keys = names(&spec["apiKeys"], "/name").map(|keys| format!("keys {keys}"));
    let users = names(&spec["passwords"], "/username").map(|users| format!("users {users}"));
    let count = elements(&spec["certificates"]).len();
    let certificates = (count > 0).then(|| format!("{count} certificates"));
    let signing =
        names(&spec["signingKeys"], "/issuer").map(|issuers| format!("signing keys {issuers}"));
    let parts: Vec<String> = [keys, users, signing, certificates]
        .into_iter()
        .flatten()
        .collect();
    or_dash((!parts.is_empty()).then(|| parts.join("; ") + off(spec)))
}
