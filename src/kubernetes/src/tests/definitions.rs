//! Generates the chart's definitions of raftgate's own kinds, and fails if the stored ones are stale.
//! `RECORD=1` stores them.
//!
//! The API server would drop an unknown field, and a misspelt guard with it. The schemas therefore
//! preserve unknown fields, and an admission policy rejects them.

use std::collections::BTreeMap;
use std::{env, fs};

use itertools::Itertools as _;
use raftgate_model::Kind;
use raftgate_model::managed::{OBJECT_GROUP, ObjectType, SECRET_LABEL};
use raftgate_model::schema::{Field, Type};
use serde_json::{Map, Value, json};

const PRESERVED: &str = "x-kubernetes-preserve-unknown-fields";

fn schema(ty: &Type) -> Value {
    match ty {
        Type::Bool => json!({"type": "boolean"}),
        Type::Count => json!({"type": "integer", "minimum": 0}),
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
            json!({"type": "object", "required": ["secretKeyRef"],
                "properties": {"secretKeyRef": reference}, PRESERVED: true})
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
    // An object lists all of its credentials.
    description.truncate(
        description
            .find(" If the list is omitted, the stored")
            .unwrap_or(usize::MAX),
    );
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

/// Adds the fields of each section at or below `path`: their names, `*` for a map, or none for a plain list.
fn list_fields(ty: &Type, path: String, all: &mut BTreeMap<String, String>) {
    let names = match ty {
        Type::List(element, _) => {
            all.insert(path.clone(), String::new());
            return list_fields(element, path, all);
        }
        Type::Map(element, _) => {
            list_fields(element, format!("{path}.*"), all);
            "*".to_owned()
        }
        Type::Secret(_) => {
            all.insert(format!("{path}.secretKeyRef"), "name key".to_owned());
            "secretKeyRef".to_owned()
        }
        Type::Object(_) => {
            for field in ty.fields() {
                list_fields(&field.ty, format!("{path}.{}", field.name), all);
            }
            ty.fields().map(|field| field.name).join(" ")
        }
        _ => return,
    };
    all.insert(path, names);
}

/// Returns a CEL expression for the paths of the unknown and empty fields in `value`, each after a space.
/// It looks fields up in a table, because the time to compile an expression grows faster than its size.
fn unknown_fields(value: &str, path: &str, depth: usize) -> String {
    if depth == 0 {
        return "''".to_owned();
    }
    let [object, key, below] = ["o", "k", "p"].map(|letter| format!("{letter}{depth}"));
    let names = format!("variables.fields[{path}]");
    let inner = unknown_fields(&format!("{object}[{key}]"), &below, depth - 1);
    format!(
        "dyn(type({value}) == list ? {value} : [{value}]).map({object}, \
         {object}.map({key},\n[{path} + '.' + ({names} == '*' ? '*' : \
         string({key}))].map({below},\n{names} != '*' && !({key} in {names}.split(' ')) ? ' ' + \
         {below} :\n!({below} in variables.fields) ? '' : {object}[{key}] == null ? ' ' + {below} \
         : variables.fields[{below}] == '' ? '' :\n{inner})[0]).join('')).join('')"
    )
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
        "description": "The condition `Ready` is true when every ready proxy uses this \
            generation. `ancestors` has the conditions for each target.",
        // Without a status, Helm and Flux would take a new object for ready.
        "default": {"observedGeneration": -1},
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
    let rule = json!({"apiGroups": [OBJECT_GROUP], "apiVersions": ["v1"], "resources": [plural],
        "operations": ["CREATE", "UPDATE"]});
    let mut fields = BTreeMap::new();
    list_fields(kind.spec(), "spec".to_owned(), &mut fields);
    let objects = fields.iter().filter(|(_, names)| !names.is_empty());
    let depth = objects
        .map(|(path, _)| path.split('.').count())
        .max()
        .unwrap();
    let nested = unknown_fields("variables.spec", "'spec'", depth);
    // `kubectl apply` drops an empty `allow:` before the API server sees it.
    let emptied = "variables.spec.filter(s, s in ['addresses','appliesTo'] && variables.spec[s] \
                   != null && variables.spec[s].all(k, variables.spec[s][k] == []))";
    // A section with too little indentation is next to `spec`.
    let strays = "dyn(object).filter(k, !(k in ['apiVersion','kind','metadata','spec','status']))";
    let unknown = format!(
        "{strays}.map(k, ' ' + k).join('') +\n{emptied}.map(s, ' spec.' + s).join('') + \
         variables.nested"
    );
    let is_changed = format!(
        "oldObject == null || object.spec != oldObject.spec || {strays}.exists(k, !(k in \
         dyn(oldObject)))"
    );
    let advice = format!("; `kubectl explain {plural}.spec` lists the valid ones");
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]},
        // An object that already has an unknown field can still lose a finalizer.
        "matchConditions": [{"name": "changed", "expression": is_changed}],
        "variables": [
            {"name": "spec", "expression": "dyn(object.spec)"},
            {"name": "fields", "expression": format!("{:#}", json!(fields))},
            {"name": "nested", "expression": nested},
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
            "Checks, limits and changes the requests of its targets, and of the rules that name \
             it.",
        ),
        (
            "backendpolicies",
            "Sets how raftgate balances, checks and limits the endpoints of Services.",
        ),
        (
            "consumers",
            "A caller with API keys or passwords, which the policies of its namespace can \
             identify.",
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
