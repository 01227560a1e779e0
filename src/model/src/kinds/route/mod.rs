//! The `Route` kind: rules that match and handle HTTP requests. A `GRPCRoute` shares its typed spec
//! and most of its fields.

pub(crate) mod cors;
pub(crate) mod edits;
pub(super) mod fields;
pub(crate) mod go_syntax;
pub(crate) mod literal_start;
mod match_fields;
pub(crate) mod mirror;
pub(crate) mod parse;
pub(crate) mod pattern;
pub(crate) mod session;
pub(crate) mod spec;
pub(crate) mod string_prefix;
pub(crate) mod subject;
pub(crate) mod variable;

use itertools::Itertools as _;
use serde_json::Value;

use self::spec::RouteSpec;
use super::columns::{Column, elements, joined, names, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::document::Document;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 1,
    name: "Route",
    plural: "routes",
    aliases: &["httproute", "httproutes"],
    doc: "Rules that match HTTP requests and send them to services, as in Gateway API's HTTPRoute.",
    since: 0,
    if_deleted: None,
    is_delegable: true,
    columns: COLUMNS,
    validate: |spec| parse_route(spec).map(|parsed| parsed.warnings),
    role: Role::Route {
        read: read_route,

        is_grpc: false,
    },
    declaration: Declaration::new(fields::spec),
};

pub(super) const HOSTNAMES: Column = Column::new("HOSTNAMES", |spec| {
    names(&spec["hostnames"], "").unwrap_or_else(|| "*".to_owned())
});
pub(super) const TARGETS: Column = Column::new("TARGETS", |spec| of_all_rules(spec, targets));
pub(super) const COLUMNS: &[Column] = &[
    HOSTNAMES,
    Column::new("RULES", |spec| elements(&spec["rules"]).len().to_string()),
    Column::new("PATHS", |spec| of_all_rules(spec, paths)),
    TARGETS,
];

/// Parses a `Route` spec, or returns up to 64 errors.
pub fn parse_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_route(&document.into())
}

/// Parses a `Route` spec like [`parse_route`], but from a borrowed document.
pub fn read_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), document, parse::route)
}

fn of_all_rules(spec: &Value, of_rule: fn(&Value) -> Vec<String>) -> String {
    let rules = elements(&spec["rules"]).iter();
    let cells: Vec<String> = rules.flat_map(of_rule).unique().collect();
    or_dash((!cells.is_empty()).then(|| joined(&cells)))
}

/// Returns the paths or gRPC methods that a rule matches.
fn paths(rule: &Value) -> Vec<String> {
    let path = |found: &Value| match found["method"].is_object() {
        true => ["service", "method"]
            .map(|part| format!("/{}", found["method"][part].as_str().unwrap_or("*")))
            .concat(),
        false => found["path"]["value"].as_str().unwrap_or("/").to_owned(),
    };
    match elements(&rule["matches"]) {
        [] => vec!["/".to_owned()],
        matches => matches.iter().map(path).collect(),
    }
}

fn targets(rule: &Value) -> Vec<String> {
    let is_redirect = |filter: &Value| filter["type"] == "RequestRedirect";
    let redirects = elements(&rule["filters"]).iter().any(is_redirect);
    let backends = elements(&rule["backendRefs"]);
    let services = backends.iter().filter_map(|backend| {
        let name = backend["name"].as_str()?;
        Some(match backends.len() {
            1 => name.to_owned(),
            _ => format!("{name}={}", backend["weight"].as_u64().unwrap_or(1)),
        })
    });
    let redirect = redirects.then(|| "(redirect)".to_owned());
    services.chain(redirect).collect()
}
