//! Declares the fields in which a `GRPCRoute` differs from a `Route`.

use crate::Kind;
use crate::kinds::route::fields::{RULES, RuleParts, headers, route};
use crate::kinds::route::go_syntax::respell_condition;
use crate::kinds::route::parse::filters::FilterType;
use crate::kinds::route::parse::matches::VALUE_TYPES;
use crate::schema::{Field, Reference, Type};

/// The filters that the standard defines for this kind, plus raftgate's `Policy`.
pub(super) const FILTERS: [FilterType; 4] = [
    FilterType::RequestHeaderModifier,
    FilterType::ResponseHeaderModifier,
    FilterType::RequestMirror,
    FilterType::Policy,
];

pub(super) fn spec() -> Type {
    let service = |if_missing, if_not_grpc| {
        Type::Reference(Reference {
            kind: Kind::Service,
            if_missing,
            if_not_grpc: Some(if_not_grpc),
        })
    };
    let method = Field::new(
        "method",
        method(),
        "The calls to match. Defaults to all calls.",
    )
    .harmless();
    let parts = RuleParts {
        route_match: Type::object([method, headers()]),
        filters: FILTERS.to_vec(),
        planned_filters: &["ExtensionRef"],
        backend: service(
            "its share of requests gets UNAVAILABLE until it does",
            "its share of requests gets UNAVAILABLE",
        ),
        mirror: service(
            "nothing is mirrored to it until it does",
            "no call is mirrored to it",
        ),
    };
    route(Field::required("rules", parts.rules([]), RULES).harmless())
}

fn method() -> Type {
    let name = |name, doc| Field::new(name, Type::text(1024), doc).harmless();
    Type::object([
        Field::new(
            "type",
            Type::choice(&VALUE_TYPES),
            "The way in which the names are compared.",
        )
        .harmless()
        .or("Exact"),
        name(
            "service",
            "The gRPC service, such as `shop.v1.Orders`. Defaults to all services.",
        ),
        name(
            "method",
            "The method. Defaults to all methods of `service`.",
        ),
    ])
    .respelled_by(respell_condition)
}
