//! Generates the chart's definitions of raftgate's own kinds, and fails if the stored ones are stale.
//! `RECORD=1` stores them.
//!
//! The API server would drop an unknown field, and a misspelt guard with it. The schemas therefore
//! preserve unknown fields, and an admission policy rejects them.

use std::{env, fs};

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use crate::model::Kind;
use crate::model::managed::{OBJECT_GROUP, ObjectType, SECRET_LABEL};
use crate::model::schema::{Field, Type};

const PRESERVED: &str = "x-kubernetes-preserve-unknown-fields";

fn schema(ty: &Type) -> Value {
    match ty {
        Type::Bool => json!({"type": "boolean"}),
        Type::Integer(range) => {
            json!({"type": "integer", "minimum": range.start(), "maximum": range.end()})
        }
        Type::Size | Type::Status => json!({"x-kubernetes-int-or-string": true}),
        Type::Choice(choices) => json!({"type": "string", "enum": choices.names().collect_vec()}),
        Type::List(element, max) => {
            json!({"type": "array", "items": schema(element), "maxItems": max})
        }
        Type::Map(element, _) => json!({"type": "object", "additionalProperties": schema(element)}),
        Type::Object(_) => {
            let properties: Map<_, _> = ty.fields().map(property).collect();
            let mut schema = json!({"type": "object", "properties": properties, PRESERVED: true});
            let required = ty.fields().filter(|it| it.is_required).map(|it| it.name);
            if let names @ [_, ..] = &required.collect_vec()[..] {
                schema["required"] = json!(names);
            }
            schema
        }
        Type::Json => json!({PRESERVED: true}),
        Type::Secret(_) => {
            let text = json!({"type": "string"});
            let reference = json!({
                "type": "object",
                "description": format!("An entry of a Secret that has the label `{SECRET_LABEL}=true`."),
                "required": ["name", "key"],
                "properties": {"name": text, "key": text},
                PRESERVED: true,
            });
            json!({"type": "object", "required": ["secretKeyRef"], "properties": {"secretKeyRef": reference}, PRESERVED: true})
        }
        _ => json!({"type": "string"}),
    }
}

/// Returns true for the types whose null is rejected, which the API server would otherwise drop too.
fn is_section(ty: &Type) -> bool {
    matches!(ty, Type::Object(_) | Type::List(..))
}

/// Returns a field's schema. It has no `default`, which the API server would store in each object.
fn property(field: &Field) -> (String, Value) {
    let mut description = field.description();
    match field.ty.element() {
        Type::Reference(target) if target.kind == Kind::Service => {
            description += " Write a Service and its port, as in `auth:80` or `NAMESPACE/auth:80`.";
        }
        Type::Duration(_) | Type::Size => description += &format!(" Type: {}.", field.ty),
        _ => {}
    }
    if let Some(default) = &field.default {
        description += &format!(" Default: `{}`.", default.to_json());
    }
    let mut schema = schema(&field.ty);
    schema["description"] = description.into();
    if is_section(&field.ty) {
        schema["nullable"] = true.into();
    }
    (field.name.to_owned(), schema)
}

/// Returns a CEL expression for the paths of the unknown and empty fields in `value`, each after a space.
fn unknown_fields(ty: &Type, value: &str, path: &str) -> Option<String> {
    let each = format!("v{}", path.len());
    let except = |value: &str, path: &str, names: &[&str]| {
        let names = names.iter().format("','");
        format!("{value}.filter(k, !(k in ['{names}'])).map(k, ' {path}.' + k).join('')")
    };
    match ty {
        Type::List(element, _) => {
            let inner = unknown_fields(element, &each, &format!("{path}[]"))?;
            Some(format!("{value}.map({each}, {inner}).join('')"))
        }
        Type::Map(element, _) => {
            let inner = unknown_fields(element, &format!("{value}[{each}]"), &format!("{path}.*"))?;
            Some(format!("{value}.map({each}, {inner}).join('')"))
        }
        Type::Secret(_) => {
            let (inner, below) = (
                format!("{value}.secretKeyRef"),
                format!("{path}.secretKeyRef"),
            );
            let own = except(value, path, &["secretKeyRef"]);
            Some(format!(
                "{own} + {}",
                except(&inner, &below, &["name", "key"])
            ))
        }
        Type::Object(_) => {
            let own = except(value, path, &ty.fields().map(|it| it.name).collect_vec());
            let below = ty.fields().filter_map(|Field { name, ty, .. }| {
                let (member, path) = (format!("{value}['{name}']"), format!("{path}.{name}"));
                let inner = unknown_fields(ty, &member, &path)
                    .or(is_section(ty).then(|| "''".to_owned()))?;
                Some(format!(
                    " +\n(!('{name}' in {value}) ? '' : {member} == null ? ' {path}' : {inner})"
                ))
            });
            // `kubectl apply` drops an empty `allow:` before the API server sees it.
            let emptied = format!(" +\n({value}.all(k, {value}[k] == []) ? ' {path}' : '')");
            let own = if matches!(path, "spec.addresses" | "spec.appliesTo") {
                own + &emptied
            } else {
                own
            };
            Some(own + &below.collect::<String>())
        }
        _ => None,
    }
}

fn documents(kind: ObjectType, plural: &str, description: &str) -> [Value; 3] {
    let name = format!("{plural}.{OBJECT_GROUP}");
    let metadata = json!({"name": name, "annotations": {"helm.sh/resource-policy": "keep"}});
    let ready = |field| format!(".status.conditions[?(@.type==\"Ready\")].{field}");
    let column = |name, path: &str| json!({"name": name, "type": "string", "jsonPath": path});
    let mut columns = vec![
        column("Ready", &ready("status")),
        column("Reason", &ready("reason")),
    ];
    if kind != ObjectType::Consumer {
        columns.push(column("Targets", ".status.targets"));
    }
    columns.push(json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}));
    let status = json!({
        "type": "object",
        "description": "The condition `Ready` is true when every ready proxy uses this generation. `ancestors` has the conditions for each target.",
        PRESERVED: true,
    });
    let mut spec = schema(kind.spec());
    spec["description"] = description.into();
    let root = json!({
        "type": "object",
        "description": description,
        "required": ["spec"],
        "properties": {"spec": spec, "status": status},
        PRESERVED: true,
    });
    let definition = json!({
        "group": OBJECT_GROUP,
        "scope": "Namespaced",
        "names": {"kind": format!("{kind:?}"), "plural": plural, "categories": ["raftgate"]},
        "versions": [{
            "name": "v1",
            "served": true,
            "storage": true,
            "subresources": {"status": {}},
            "additionalPrinterColumns": columns,
            "schema": {"openAPIV3Schema": root},
        }],
    });
    let rule = json!({"apiGroups": [OBJECT_GROUP], "apiVersions": ["v1"], "resources": [plural], "operations": ["CREATE", "UPDATE"]});
    let unknown = unknown_fields(kind.spec(), "variables.spec", "spec").unwrap();
    // A section with too little indentation is next to `spec`.
    let strays = "dyn(object).filter(k, !(k in ['apiVersion','kind','metadata','spec','status']))";
    let unknown = format!("{strays}.map(k, ' ' + k).join('') +\n{unknown}");
    let is_changed = format!(
        "oldObject == null || object.spec != oldObject.spec || {strays}.exists(k, !(k in dyn(oldObject)))"
    );
    let advice = format!("; `kubectl explain {plural}.spec` lists the valid ones");
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]},
        // An object that already has an unknown field can still lose a finalizer.
        "matchConditions": [{"name": "changed", "expression": is_changed}],
        "variables": [
            {"name": "spec", "expression": "dyn(object.spec)"},
            {"name": "unknown", "expression": unknown},
        ],
        "validations": [{
            "expression": "variables.unknown == ''",
            "messageExpression": format!("'unknown or empty fields:' + variables.unknown + '{advice}'"),
        }],
    });
    let admission = "admissionregistration.k8s.io/v1";
    let binding = json!({"policyName": name, "validationActions": ["Deny"]});
    [
        ("apiextensions.k8s.io/v1", "CustomResourceDefinition", definition),
        (admission, "ValidatingAdmissionPolicy", policy),
        (admission, "ValidatingAdmissionPolicyBinding", binding),
    ]
    .map(|(version, kind, spec)| json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}))
}

#[test]
fn the_charts_definitions_have_the_current_fields() {
    let names = [
        (
            "requestpolicies",
            "Checks, limits and changes the requests of its targets, and of the rules that name it.",
        ),
        (
            "backendpolicies",
            "Sets how raftgate balances, checks and limits the endpoints of Services.",
        ),
        (
            "consumers",
            "A caller with API keys or passwords, which the policies of its namespace can identify.",
        ),
    ];
    for (kind, (plural, description)) in ObjectType::ALL.into_iter().zip_eq(names) {
        let texts =
            documents(kind, plural, description).map(|it| serde_norway::to_string(&it).unwrap());
        let text = format!(
            "# Generated by `RECORD=1 cargo test -p raftgate-kubernetes definitions`.\n---\n{}",
            texts.join("---\n")
        );
        let path =
            raftgate_testing::in_repository(format!("cluster/chart/definitions/{plural}.yaml"));
        if env::var_os("RECORD").is_some() {
            fs::write(&path, &text).unwrap();
        }
        assert!(
            fs::read_to_string(&path).unwrap() == text,
            "{} is stale; its first line has the command",
            path.display()
        );
    }
}
