//! Converts RequestPolicies, BackendPolicies and Consumers for `raftgate check`, which has no Secrets
//! and no Services to look at.

use raftgate_model::managed::{ManagedBy, OBJECT_GROUP, ObjectType, Resolver, digest};
use raftgate_model::{Kind, Name};
use serde_json::{Value, json};

use super::{Fields, NAMESPACE_DEFAULT, resource_name};

/// Returns valid values in place of those that an object refers to.
struct Placeholders<'a> {
    namespace: &'a str,
}

impl Resolver for Placeholders<'_> {
    fn secret(&mut self, path: &str, name: &str, key: &str) -> Result<String, String> {
        let text = digest(&format!("{}/{name}/{key}", self.namespace)).repeat(4);
        Ok(match path.ends_with("/hash") {
            true => format!("$2y$10${text:.53}"),
            false => text,
        })
    }

    fn reference(&mut self, kind: Kind, written: &str) -> Result<Name, String> {
        let (namespace, name, _) = ObjectType::parse_reference(kind, written, self.namespace)?;
        Name::new(&format!("{namespace}_{name}")).map_err(|error| error.to_string())
    }
}

/// Returns the type of a document, if it is one of raftgate's own objects.
pub(super) fn type_of(fields: &Fields) -> Option<ObjectType> {
    let version = fields.get("apiVersion")?.as_str()?;
    (version == format!("{OBJECT_GROUP}/v1"))
        .then(|| ObjectType::named(fields.get("kind")?.as_str()?))?
}

/// Returns the kind, name and spec of the resource that an object would become.
pub(super) fn resource(ty: ObjectType, fields: Fields) -> Result<(String, String, Value), String> {
    let known = ["apiVersion", "kind", "metadata", "spec", "status"];
    if let Some(unknown) = fields.keys().find(|it| !known.contains(&it.as_str())) {
        return Err(format!("/{unknown}: unknown field"));
    }
    let object = Value::Object(fields);
    let name = object["metadata"]["name"]
        .as_str()
        .ok_or("/metadata/name is missing")?;
    let namespace = object["metadata"]["namespace"]
        .as_str()
        .unwrap_or(NAMESPACE_DEFAULT);
    let converted = ty.convert(&object["spec"], &mut Placeholders { namespace });
    let mut spec = converted.map_err(|error| format!("{ty:?} {namespace}/{name}: /spec{error}"))?;
    // The checks then confine credentials to their namespace, and give advice that suits Kubernetes.
    let discovery = Name::new("k8s").map_err(|error| error.to_string())?;
    spec["managedBy"] = json!(ManagedBy::new(
        &discovery,
        &format!("{ty:?}"),
        namespace,
        name
    ));
    if ty == ObjectType::BackendPolicy {
        spec = ObjectType::example_service(spec);
        // Services with the same endpoint would count as one backend, and so could seem to have a hole.
        let host = digest(&format!("{namespace}/{name}"));
        spec["endpoints"] = json!([{"address": format!("{host}.example:443")}]);
    }
    Ok((ty.kind().to_string(), resource_name(namespace, name)?, spec))
}

/// Returns the filter that an `extensionRef` would become.
pub(super) fn policy_filter(reference: &Value, namespace: &str) -> Result<Value, String> {
    let name = match ["group", "kind", "name"].map(|field| reference[field].as_str()) {
        [Some(OBJECT_GROUP), Some("RequestPolicy"), Some(name)] => resource_name(namespace, name)?,
        [Some(OBJECT_GROUP), Some("Policy"), Some(name)] => name.to_owned(),
        _ => {
            return Err(format!(
                "expected the group {OBJECT_GROUP}, the kind RequestPolicy or Policy, and a name"
            ));
        }
    };
    Ok(json!({"type": "Policy", "policy": {"name": name}}))
}
