//! The schemas of the document: the structs of `api`, and a version of some of them for each kind.

use raftgate_model::Kind;
use raftgate_model::schema::json::spec_schema;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::Body;
use crate::{Page, Resource};

/// The schemas that have a `kind` and a `spec` whose structure depends on it.
const WITH_SPEC: [&str; 3] = ["Resource", "ConfigItem", "Operation"];

/// A collector of the schemas that the calls use.
pub(super) struct Schemas(SchemaGenerator);

impl Schemas {
    pub(super) fn new() -> Schemas {
        // In this mode, a field is required if it is always sent, even if it has a default.
        let mut settings = SchemaSettings::draft2020_12().for_serialize();
        settings.definitions_path = "/components/schemas".into();
        let mut generator = settings.into_generator();
        generator.subschema_for::<Page<Resource>>();
        Schemas(generator)
    }

    /// Returns the schema of a body, or a reference to it.
    pub(super) fn of(&mut self, body: Body) -> Value {
        match body {
            Body::Typed(schema) => schema(&mut self.0).to_value(),
            Body::Spec(kind) => reference(kind, "Spec"),
            Body::Resource(kind) => reference(kind, "Resource"),
            Body::List(kind) => reference(kind, "List"),
            Body::Text => json!({"type": "string"}),
            Body::Binary => json!({"type": "string", "format": "binary"}),
        }
    }

    /// Returns the named schemas.
    pub(super) fn into_components(mut self) -> Map<String, Value> {
        let mut components = self.0.take_definitions(true);
        for schema in components.values_mut() {
            for_each_schema(schema, &mut simplify);
        }
        for name in WITH_SPEC {
            split_by_kind(name, &mut components);
        }
        // Each call that returns stored resources has one kind.
        components.remove("Resource");
        let page = components.remove("ResourceList").unwrap_or_default();
        for kind in Kind::ALL {
            let mut page = page.clone();
            page["properties"]["items"]["items"] = reference(kind, "Resource");
            components.insert(format!("{kind}List"), page);
            components.insert(format!("{kind}Spec"), open_spec(kind));
        }
        components
    }
}

/// Returns a reference to a kind's version of the schema `name`.
fn reference(kind: Kind, name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{kind}{name}")})
}

/// Replaces the schema `name` with a union of one version for each kind.
fn split_by_kind(name: &str, components: &mut Map<String, Value>) {
    let general = components.remove(name).unwrap_or_default();
    let mut union = json!({
        "description": general["description"],
        "oneOf": Kind::ALL.map(|kind| reference(kind, name)),
        "discriminator": {"propertyName": "kind"},
    });
    for kind in Kind::ALL {
        let mut schema = general.clone();
        let properties = &mut schema["properties"];
        let mut spec = reference(kind, "Spec");
        spec["description"] = properties["spec"]["description"].take();
        properties["spec"] = spec;
        properties["kind"]["enum"] = json!([kind.as_str()]);
        components.insert(format!("{kind}{name}"), schema);
        union["discriminator"]["mapping"][kind.as_str()] = reference(kind, name)["$ref"].take();
    }
    components.insert(name.to_owned(), union);
}

/// Returns the schema of a spec, with unknown fields allowed. Requests and responses share it, so
/// that a generated client can write back a spec that it has read.
fn open_spec(kind: Kind) -> Value {
    let mut spec = spec_schema(kind);
    for_each_schema(&mut spec, &mut |schema| {
        schema.retain(|keyword, value| keyword != "additionalProperties" || *value != false);
    });
    spec
}

/// Rewrites a derived schema in the forms that client generators handle best.
fn simplify(schema: &mut Map<String, Value>) {
    // These defaults replace fields that older nodes lack. They are not part of the API.
    schema.remove("default");
    // OpenAPI defines no unsigned formats. The schema still has its minimum.
    if let Some(format) = schema.get_mut("format")
        && format.as_str().is_some_and(|name| name.starts_with("uint"))
    {
        *format = "int64".into();
    }
    merge_constants(schema);
    let required = schema.get("required").and_then(Value::as_array).cloned();
    let required = required.unwrap_or_default();
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        if !required.iter().any(|required| required == name)
            && let Some(property) = property.as_object_mut()
        {
            remove_null(property);
        }
    }
}

/// Turns a union of documented constants into an `enum`.
fn merge_constants(schema: &mut Map<String, Value>) {
    let Some(variants) = schema.get("oneOf").and_then(Value::as_array) else {
        return;
    };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut description = schema.get("description").map(text).unwrap_or_default() + "\n";
    let mut names = Vec::new();
    for variant in variants {
        let Some(name) = variant["const"].as_str() else {
            return;
        };
        description += &format!("\n- `{name}`: {}", text(&variant["description"]));
        names.push(name.to_owned());
    }
    schema.remove("oneOf");
    schema.insert("type".to_owned(), "string".into());
    schema.insert("enum".to_owned(), names.into());
    schema.insert("description".to_owned(), description.into());
}

/// Removes `null` from the schema of a field that is omitted if it has no value.
fn remove_null(property: &mut Map<String, Value>) {
    if let Some(types) = property.get_mut("type")
        && types[1] == "null"
    {
        *types = types[0].take();
    }
    if let Some(forms) = property.get_mut("anyOf")
        && forms[1]["type"] == "null"
        && let Value::Object(form) = forms[0].take()
    {
        property.remove("anyOf");
        property.extend(form);
    }
}

/// Calls `visit` for a schema and for each schema nested in it.
pub fn for_each_schema(schema: &mut Value, visit: &mut impl FnMut(&mut Map<String, Value>)) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    visit(schema);
    for (keyword, value) in schema {
        let nested: Vec<&mut Value> = match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => properties.values_mut().collect(),
            ("oneOf" | "anyOf" | "allOf", Value::Array(forms)) => forms.iter_mut().collect(),
            ("items" | "additionalProperties", value) => vec![value],
            _ => Vec::new(),
        };
        for schema in nested {
            for_each_schema(schema, visit);
        }
    }
}
