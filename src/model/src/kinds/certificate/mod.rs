//! The `Certificate` kind: a chain and its private key.

pub(crate) mod chain;
mod fields;
pub(crate) mod spec;

use std::collections::BTreeSet;

use crate::Timestamp;
use serde_json::Value;

use self::chain::Chain;
use self::spec::{AcmeRequest, CertificateResource, CertificateSpec};
use super::columns::{Column, joined, names};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor::{Cursor, Object, parse};
use crate::schema::host::hostname_or_wildcard;
use crate::schema::report::{FieldError, Parsed, Report};
use crate::schema::secret::secret;

pub(super) static KIND: KindInfo = KindInfo {
    code: 4,
    name: "Certificate",
    plural: "certificates",
    aliases: &["cert", "certs"],
    doc: "A certificate chain and its private key. HTTPS listeners choose a certificate by server \
          name, and services can present one to their endpoints.",
    since: 0,
    if_deleted: Some("their requests or handshakes fail"),
    is_delegable: false,
    columns: &[
        Column::new("HOSTNAMES", hostnames),
        Column::new("EXPIRES", expiry),
    ],
    validate: |spec| parse_certificate_resource(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses a `Certificate` spec without decoding its PEM, or returns up to 64 errors.
pub fn parse_certificate_resource(
    document: &Value,
) -> Result<Parsed<CertificateResource>, Vec<FieldError>> {
    parse(KIND.spec(), &document.into(), resource)
}

/// Works like [`parse_certificate_resource`], but requires and returns only the chain and its key.
pub fn parse_certificate(document: &Value) -> Result<Parsed<CertificateSpec>, Vec<FieldError>> {
    parse(KIND.spec(), &document.into(), |cursor, report| {
        own(&cursor.object(report)?, report)
    })
}

fn resource(cursor: &Cursor<'_>, report: &mut Report) -> Option<CertificateResource> {
    let object = cursor.object(report)?;
    let acme = object.optional("acme", |field| acme(field, report));
    let has = |name| object.get(name).is_some();
    let own = match has("certificate") || has("privateKey") || !has("acme") {
        true => Some(own(&object, report)?),
        false => None,
    };
    Some(CertificateResource {
        own,
        is_default: object.boolean("default", report)?,
        acme: acme?,
    })
}

fn acme(cursor: &Cursor<'_>, report: &mut Report) -> Option<AcmeRequest> {
    let object = cursor.object(report)?;
    let issuer = object
        .require("issuer", report)
        .and_then(|it| it.name(report));
    let field = object.require("hosts", report)?;
    if field.is_empty_list() {
        field.fail(report, "must not be empty");
    }
    let host = |field: &Cursor<'_>, report: &mut Report| field.read(hostname_or_wildcard, report);
    let hosts: BTreeSet<String> = object.each("hosts", host, report);
    Some(AcmeRequest {
        issuer: issuer?,
        hosts: hosts.into_iter().collect(),
    })
}

fn own(object: &Object<'_>, report: &mut Report) -> Option<CertificateSpec> {
    let chain = object.string("certificate", report);
    let private_key = object
        .require("privateKey", report)
        .and_then(|field| secret(&field, report));
    let is_default = object.boolean("default", report);
    Some(CertificateSpec {
        certificate: chain?.to_owned(),
        private_key: private_key?,
        is_default: is_default?,
    })
}

/// Returns `cell` of the spec's chain, or a question mark if this version cannot read the chain.
fn of_chain(spec: &Value, cell: impl FnOnce(Chain) -> String) -> String {
    let chain = Chain::read(spec["certificate"].as_str().unwrap_or_default());
    chain.map_or_else(|_| "?".to_owned(), cell)
}

fn hostnames(spec: &Value) -> String {
    let default = if spec["default"] == true { ",*" } else { "" };
    if let Some(hosts) = names(&spec["acme"]["hosts"], "") {
        return hosts + default;
    }
    of_chain(spec, |chain| match chain.hosts.is_empty() {
        true => format!("-{default}"),
        false => joined(&chain.hosts) + default,
    })
}

fn expiry(spec: &Value) -> String {
    if spec.get("acme").is_some() {
        return "automatic".to_owned();
    }
    of_chain(spec, |chain| Timestamp::of_seconds(chain.end()).rfc3339())
}
