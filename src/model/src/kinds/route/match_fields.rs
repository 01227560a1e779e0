//! Declares the fields of a rule's matches.

use super::fields::{ENTRIES_MAX, HEADER_NAME, HEADER_VALUE, PATH_BYTES_MAX};
use super::go_syntax::respell_condition;
use super::parse::matches::{METHODS, PATH_TYPES, VALUE_TYPES};
use crate::schema::{Field, Type};

const NETWORKS_MAX: usize = 1024;
const REGEX: (&str, &str) = ("Regex", "RegularExpression");

fn method() -> Type {
    Type::choice(&METHODS)
}

pub(super) fn route_match() -> Type {
    let path = Type::object([
        Field::new(
            "type",
            Type::choice(&PATH_TYPES).aliases(&[("Prefix", "PathPrefix"), REGEX]),
            "The way in which the path is compared.",
        )
        .harmless()
        .or("PathPrefix"),
        Field::new(
            "value",
            Type::text(PATH_BYTES_MAX),
            "The path, prefix, template or expression. Defaults to `/`, except for an expression.",
        )
        .harmless(),
    ])
    .shorthand("value")
    .respelled_by(respell_condition);
    Type::object([
        Field::new(
            "path",
            path,
            "The condition on the path. Defaults to every path.",
        )
        .harmless(),
        Field::new(
            "method",
            method(),
            "The request's method. Defaults to all methods.",
        )
        .harmless(),
        Field::new(
            "methods",
            method().list(METHODS.len()),
            "Several methods, instead of `method`.",
        )
        .harmless(),
        headers(),
        Field::new(
            "queryParams",
            condition(Type::text(1024)).list(ENTRIES_MAX),
            "The conditions on query parameters, which must all be met.",
        )
        .harmless(),
        Field::new(
            "addresses",
            Type::text(64).list(NETWORKS_MAX),
            "The networks or addresses, one of which must contain the client's address.",
        )
        .harmless(),
        Field::new(
            "body",
            field_condition().list(ENTRIES_MAX),
            "The conditions on a JSON body, which must all be met.",
        )
        .harmless(),
    ])
}

/// Returns the field `headers` of a match.
pub(crate) fn headers() -> Field {
    Field::new(
        "headers",
        condition(HEADER_VALUE).list(ENTRIES_MAX),
        "The conditions on headers, which must all be met.",
    )
    .harmless()
}

fn comparison() -> Field {
    Field::new(
        "type",
        Type::choice(&VALUE_TYPES).aliases(&[REGEX]),
        "The way in which the value is compared.",
    )
    .harmless()
    .or("Exact")
}

fn expected(value: Type) -> Field {
    Field::required(
        "value",
        value,
        "The value, or an expression that matches all of it.",
    )
    .harmless()
}

fn condition(value: Type) -> Type {
    let name =
        Field::required("name", HEADER_NAME, "The name of the header or parameter.").harmless();
    Type::object([comparison(), name, expected(value)]).respelled_by(respell_condition)
}

fn field_condition() -> Type {
    let doc = "The name of a top-level field, or a JSON pointer such as `/params/name`.";
    let field = Field::required("field", Type::text(256), doc).harmless();
    Type::object([comparison(), field, expected(Type::text(1024))]).respelled_by(respell_condition)
}
