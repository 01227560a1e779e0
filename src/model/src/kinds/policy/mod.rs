//! The `Policy` kind: checks of requests, and processing of responses.

pub(crate) mod allowed_hosts;
pub(crate) mod auth_options;
mod bearer;
pub(crate) mod cache;
pub(crate) mod cache_key;
pub(crate) mod compression;
pub(crate) mod error_pages;
pub(crate) mod fairness;
pub(super) mod fields;
pub(crate) mod guard;
pub(crate) mod jwk;
pub(crate) mod jwt;
pub(crate) mod login;
pub(crate) mod modifiers;
pub(crate) mod networks;
mod offers;
pub(super) mod parse;
pub(crate) mod place;
pub(crate) mod quota;
pub(crate) mod script;
pub(crate) mod shared_secret;
pub(crate) mod spec;
pub(crate) mod telemetry;
pub(crate) mod token_methods;

use serde_json::{Map, Value};

use self::spec::PolicySpec;
use super::columns::{Column, joined, names, off, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 6,
    name: "Policy",
    plural: "policies",
    aliases: &[],
    doc: "Checks and response processing that can be attached to rules, routes, services and \
          listeners: authentication, access control, rate limits, CORS and more.",
    since: 0,
    if_deleted: Some("their requests get a 500 response"),
    is_delegable: true,
    columns: &[
        Column::new("SECTIONS", sections),
        Column::new("LISTENERS", |spec| or_dash(names(&spec["listeners"], ""))),
    ],
    validate: |spec| parse_policy(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses a `Policy` spec, or returns up to 64 errors.
pub fn parse_policy(document: &Value) -> Result<Parsed<PolicySpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), &document.into(), |cursor, report| {
        let spec = parse::policy(cursor, report);
        let is_valid = spec.is_some();
        modifiers::parse(cursor, spec.unwrap_or_default(), report).filter(|_| is_valid)
    })
}

/// Returns true if a top-level field with this name is a section, which has an effect of its own.
fn is_section(name: &str) -> bool {
    !matches!(
        name,
        "enabled" | "listeners" | "appliesTo" | "intended" | "offeredTo" | "managedBy"
    )
}

fn sections(spec: &Value) -> String {
    let fields = spec.as_object().into_iter().flat_map(Map::keys);
    let sections: Vec<&String> = fields.filter(|name| is_section(name)).collect();
    joined(&sections) + off(spec)
}
