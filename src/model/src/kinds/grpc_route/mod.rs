//! The `GRPCRoute` kind: rules that match and handle gRPC calls.

mod fields;
mod parse;

use serde_json::Value;

use super::route::spec::RouteSpec;
use super::{Declaration, KindInfo, Role, route};
use crate::schema::cursor;
use crate::schema::document::Document;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 3,
    name: "GRPCRoute",
    plural: "grpcroutes",
    aliases: &["grpc"],
    doc: "Rules that match gRPC calls and send them to services, as in Gateway API's GRPCRoute.",
    since: 0,
    if_deleted: None,
    is_delegable: true,
    columns: route::COLUMNS,
    validate: |spec| parse_grpc_route(spec).map(|parsed| parsed.warnings),
    role: Role::Route {
        read: read_grpc_route,

        is_grpc: true,
    },
    declaration: Declaration::new(fields::spec),
};

/// Parses a `GRPCRoute` spec, or returns up to 64 errors. The service and method are converted to a
/// path, so that both route kinds can share one index.
pub fn parse_grpc_route(document: &Value) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    read_grpc_route(&document.into())
}

/// Parses a `GRPCRoute` spec like [`parse_grpc_route`], but from a borrowed document.
pub fn read_grpc_route(document: &Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), document, parse::grpc_route)
}
