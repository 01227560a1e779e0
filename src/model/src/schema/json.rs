//! Generates JSON Schemas (draft 2020-12) from the declarations.
//!
//! A schema accepts every document that is stored or shown. It does not express rules between
//! fields, so a document that it accepts can still be refused.

use serde_json::{Map, Value, json};

use super::{Field, Type};
use crate::Kind;
use crate::limits::NAME_CHARS_MAX;

const NAME_PATTERN: &str = "^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$";
const DURATION_PATTERN: &str = "^([0-9]{1,5}(h|ms|m|s)){1,4}$";
const SIZE_PATTERN: &str = "^[0-9]+(B|KiB|MiB|GiB)?$";

/// The place where a document is used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Api,
    /// A file for `raftgate apply`.
    File,
}

/// Returns the schema of a spec in the admin API. It is self-contained and has no `$ref`.
pub fn spec_schema(kind: Kind) -> Value {
    described(schema(kind.info().spec(), Use::Api), kind.info().doc)
}

/// Returns the schema of the documents in a file for `raftgate apply`: a resource, a list of
/// resources, or an object with such a list in `items`.
pub fn file_schema() -> Value {
    let spec_by_kind = Kind::ALL.map(|kind| {
        json!({
            "if": {"properties": {"kind": {"const": kind.as_str()}}, "required": ["kind"]},
            "then": {"properties": {"spec": {"$ref": format!("#/$defs/{kind}")}}},
        })
    });
    let resource = json!({
        "type": "object",
        "properties": {
            "kind": {"description": "The resource's kind.", "enum": Kind::ALL.map(Kind::as_str)},
            "name": described(name_schema(), "The resource's name, unique within its kind."),
            "spec": {"description": "The resource's settings.", "type": "object"},
            "revision": {"description": "Printed by `get`, and ignored."},
            "createdRevision": {"description": "Printed by `get`, and ignored."},
            "updatedAt": {"description": "Printed by `get`, and ignored."},
        },
        "required": ["kind", "name", "spec"],
        "additionalProperties": false,
        "allOf": spec_by_kind,
    });
    let mut definitions = Map::from_iter([("Resource".to_owned(), resource)]);
    for kind in Kind::ALL {
        let spec = schema(kind.info().spec(), Use::File);
        definitions.insert(kind.to_string(), described(spec, kind.info().doc));
    }
    let resource = json!({"$ref": "#/$defs/Resource"});
    let list = json!({"type": "array", "items": resource});
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "raftgate resources",
        "if": {"type": "array"},
        "then": list,
        "else": {
            "if": {"type": "object", "properties": {"items": true}, "required": ["items"]},
            "then": {"type": "object", "properties": {"items": list}},
            "else": resource,
        },
        "$defs": definitions,
    })
}

fn name_schema() -> Value {
    json!({"type": "string", "pattern": NAME_PATTERN, "maxLength": NAME_CHARS_MAX})
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

fn schema(ty: &Type, usage: Use) -> Value {
    match ty {
        Type::Bool => json!({"type": "boolean"}),
        Type::Count => json!({"type": "integer", "minimum": 0}),
        Type::Integer(range) => {
            json!({"type": "integer", "minimum": range.start(), "maximum": range.end()})
        }
        Type::Duration(_) => json!({"type": "string", "pattern": DURATION_PATTERN}),
        Type::Size => json!({"anyOf": [
            {"type": "integer", "minimum": 0},
            {"type": "string", "pattern": SIZE_PATTERN},
        ]}),
        Type::Status => json!({"anyOf": [
            {"type": "integer", "minimum": 100, "maximum": 599},
            {"type": "string"},
        ]}),
        // The schema counts characters, which are never more than the bytes.
        Type::Text(bytes) => {
            json!({"type": "string", "minLength": bytes.start(), "maxLength": bytes.end()})
        }
        Type::Name | Type::Reference(_) => name_schema(),
        Type::Host | Type::Address => json!({"type": "string", "minLength": 1}),
        Type::Choice(choices) => {
            json!({"type": "string", "enum": choices.names().collect::<Vec<_>>()})
        }
        Type::List(element, max) => {
            json!({"type": "array", "items": schema(element, usage), "maxItems": max})
        }
        Type::Map(element, max) => json!({
            "type": "object",
            "additionalProperties": schema(element, usage),
            "maxProperties": max,
        }),
        Type::Object(_) => object_schema(ty, usage),
        Type::Json => json!({}),
        Type::Secret(_) => secret_schema(usage),
    }
}

fn object_schema(ty: &Type, usage: Use) -> Value {
    let property = |field: &Field| (field.name.to_owned(), field_schema(field, usage));
    let properties: Map<String, Value> = ty.fields().map(property).collect();
    let mut schema =
        json!({"type": "object", "properties": properties, "additionalProperties": false});
    let required = ty.fields().filter(|field| field.is_required);
    let required: Vec<&str> = required.map(|field| field.name).collect();
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

fn field_schema(field: &Field, usage: Use) -> Value {
    let mut description = field.description();
    // Generated clients treat a field with `default` as always present, but a stored document
    // contains only the fields that were written.
    let mut schema = schema(&field.ty, usage);
    if field.may_name_file && usage == Use::File {
        let properties = json!({"fromFile": {"type": "string"}});
        let file = json!({"type": "object", "properties": properties, "required": ["fromFile"],
            "additionalProperties": false});
        schema = json!({"anyOf": [schema, file]});
    }
    match (&field.default, usage) {
        (Some(default), Use::File) => schema["default"] = default.to_json(),
        (Some(default), Use::Api) => description += &format!(" Default: `{}`.", default.to_json()),
        (None, _) => {}
    }
    described(schema, &description)
}

fn secret_schema(usage: Use) -> Value {
    let form = |name: &str, description: &str| {
        json!({
            "type": "object",
            "properties": {name: {"type": "string", "description": description}},
            "required": [name],
            "additionalProperties": false,
        })
    };
    let mut forms = vec![
        json!({"type": "string", "minLength": 1}),
        form(
            "secretDigest",
            "The digest that a read returns instead of the secret. Send it to keep the secret.",
        ),
    ];
    if usage == Use::File {
        forms.push(form(
            "fromEnv",
            "An environment variable that `apply` reads.",
        ));
        forms.push(form(
            "fromFile",
            "A file that `apply` reads, relative to this file.",
        ));
    }
    json!({"anyOf": forms})
}
