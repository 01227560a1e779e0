//! The `ACMEIssuer` kind: a certificate authority from which the cluster orders certificates.

mod fields;
mod parse;
pub(crate) mod providers;
pub(crate) mod settings;
pub(crate) mod spec;

use serde_json::Value;

use self::spec::AcmeIssuerSpec;
use super::columns::{Column, names, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 8,
    name: "ACMEIssuer",
    plural: "acmeissuers",
    aliases: &["issuer", "issuers"],
    doc: "A certificate authority from which the cluster obtains and renews certificates.",
    since: 0,
    if_deleted: Some("they cannot order certificates from it"),
    is_delegable: false,
    columns: &[
        Column::new("SERVER", |spec| {
            or_dash(spec["server"].as_str().map(str::to_owned))
        }),
        Column::new("ROUTES", |spec| {
            let hostnames = |routes: &Value| names(&routes["hostnames"], "");
            let routes = spec.get("routes");
            or_dash(routes.map(|it| hostnames(it).unwrap_or_else(|| "*".to_owned())))
        }),
    ],
    validate: |spec| parse_acme_issuer(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses an `ACMEIssuer` spec, or returns up to 64 errors.
pub fn parse_acme_issuer(document: &Value) -> Result<Parsed<AcmeIssuerSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), &document.into(), parse::issuer)
}
