//! raftgate's own kinds of Kubernetes objects, whose fields are derived from those of resources.
//!
//! A new field of a policy, service or consumer appears here by itself, unless its [`Reach`] reserves
//! it for administrators. One walk converts an object's values by their declared types.
//!
//! [`Reach`]: crate::schema::Reach

use std::sync::LazyLock;

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use super::InvalidField;
use crate::schema::{Field, Type, escaped};
use crate::spelling::suggestion;
use crate::{Kind, Name};

/// The API group of the objects.
pub const OBJECT_GROUP: &str = "raftgate.internal";
/// The label that a Secret needs, with the value `true`, before an object can refer to it.
pub const SECRET_LABEL: &str = "raftgate.internal/secret";

const TARGETS: &str = "targetRefs";
const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The kinds that a RequestPolicy can target, each with its group. A BackendPolicy has only the first.
const TARGET_KINDS: [(&str, &str); 9] = [
    ("Service", ""),
    ("Gateway", GATEWAY_GROUP),
    ("ListenerSet", GATEWAY_GROUP),
    ("HTTPRoute", GATEWAY_GROUP),
    ("GRPCRoute", GATEWAY_GROUP),
    ("TLSRoute", GATEWAY_GROUP),
    ("TCPRoute", GATEWAY_GROUP),
    ("UDPRoute", GATEWAY_GROUP),
    ("Ingress", "networking.k8s.io"),
];

/// A kind of object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectType {
    /// Becomes a `Policy`.
    RequestPolicy,
    /// Becomes settings of the services for its targets.
    BackendPolicy,
    /// Becomes a `Consumer`.
    Consumer,
}

/// The source of the values that an object refers to.
pub trait Resolver {
    /// Returns the entry `key` of a Secret, for the field at `path`.
    ///
    /// # Errors
    ///
    /// Returns the problem, and its fix.
    fn secret(&mut self, path: &str, name: &str, key: &str) -> Result<String, String>;

    /// Returns the resource of `kind` for a reference as it is written.
    ///
    /// # Errors
    ///
    /// Returns the problem, and its fix.
    fn reference(&mut self, kind: Kind, written: &str) -> Result<Name, String>;
}

/// Returns the error of the field at `path`.
pub fn invalid(path: &str, message: impl Into<String>) -> InvalidField {
    InvalidField {
        path: path.to_owned(),
        message: message.into(),
    }
}

impl ObjectType {
    /// All kinds.
    pub const ALL: [ObjectType; 3] = [Self::RequestPolicy, Self::BackendPolicy, Self::Consumer];

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<ObjectType> {
        Self::ALL.into_iter().find(|it| format!("{it:?}") == name)
    }

    /// Returns the kind of resource whose fields the object has.
    pub fn kind(self) -> Kind {
        match self {
            Self::RequestPolicy => Kind::Policy,
            Self::BackendPolicy => Kind::Service,
            Self::Consumer => Kind::Consumer,
        }
    }

    /// Returns the declaration of the object's spec.
    pub fn spec(self) -> &'static Type {
        static ALL: LazyLock<[Type; 3]> =
            LazyLock::new(|| ObjectType::ALL.map(ObjectType::declare));
        &ALL[self as usize]
    }

    fn declare(self) -> Type {
        let open = self
            .kind()
            .info()
            .spec()
            .retaining(&|it| it.is_open_to_namespaces() || it.name == "offeredTo");
        let fields = open
            .fields()
            .filter(|it| !matches!(it.name, "endpoints" | "policies"));
        let target = |kinds: &[(&'static str, &str)]| {
            let target = Type::object([
                Field::new(
                    "group",
                    Type::Text(0..=253),
                    "The target's API group. Defaults to that of `kind`.",
                ),
                Field::required("kind", Type::choice(kinds), "The target's kind."),
                Field::required("name", Type::text(253), "The target's name."),
                Field::new(
                    "sectionName",
                    Type::text(253),
                    "The name of one listener, rule or port. Defaults to all.",
                ),
            ]);
            target.list(16)
        };
        let doc = "The objects in this namespace to which the policy applies.";
        let targets = match self {
            Self::RequestPolicy => Some(Field::new(TARGETS, target(&TARGET_KINDS), doc)),
            Self::BackendPolicy => Some(Field::required(TARGETS, target(&TARGET_KINDS[..1]), doc)),
            Self::Consumer => None,
        };
        Type::object(targets.into_iter().chain(fields.cloned()))
    }

    /// Splits a reference of an object in `namespace`. Only a service has a port, and may be in another namespace.
    ///
    /// # Errors
    ///
    /// Returns the form that the reference must have.
    pub fn parse_reference<'a>(
        kind: Kind,
        written: &'a str,
        namespace: &'a str,
    ) -> Result<(&'a str, &'a str, u16), String> {
        // The names of resources have `_` between their parts.
        let is_name = |text: &str| Name::new(text).is_ok() && !text.contains('_');
        if kind != Kind::Service {
            let found = is_name(written).then_some((namespace, written, 0));
            return found
                .ok_or_else(|| "must be the name of an object in this namespace".to_owned());
        }
        let parts = || {
            let (service, port) = written.split_once(':')?;
            let (namespace, name) = service.split_once('/').unwrap_or((namespace, service));
            (is_name(namespace) && is_name(name)).then_some((namespace, name, port.parse().ok()?))
        };
        parts().ok_or_else(|| {
            "must be a Service and its port, as in auth:80 or NAMESPACE/auth:80".to_owned()
        })
    }

    /// Completes the converted spec of a BackendPolicy to a service that can be validated.
    pub fn example_service(mut spec: Value) -> Value {
        if spec["protocol"].is_null() && !spec["tls"].is_null() {
            spec["protocol"] = "https".into();
        }
        // A gRPC check needs HTTP/2, which the Service's port can select too.
        if spec["healthCheck"]["active"]["type"] == "GRPC" || spec["grpcWeb"] == true {
            match spec["protocol"].as_str() {
                None => spec["protocol"] = "h2c".into(),
                Some("https") => spec["protocol"] = "h2".into(),
                Some(_) => {}
            }
        }
        spec["endpoints"] = json!([{"address": "backend.example:443"}]);
        spec
    }

    /// Converts an object's spec to that of its resource, which still has to be validated.
    ///
    /// # Errors
    ///
    /// Returns the first unknown field, or the first reference that cannot be resolved.
    pub fn convert(self, spec: &Value, resolver: &mut dyn Resolver) -> Result<Value, InvalidField> {
        let mut converted = convert(self.spec(), spec, "", resolver)?;
        let targets = converted.as_object_mut().and_then(|it| it.remove(TARGETS));
        if let Some(field) = self.spec().field(TARGETS) {
            check_targets(field, &targets.unwrap_or_default())?;
        }
        // An empty list of issuers must not count as a method.
        if let Some(Value::Object(methods)) = converted.get_mut("authentication") {
            methods.retain(|name, value| name != "jwt" || *value != json!([]));
        }
        // An omitted list would keep the stored credentials.
        for list in ["apiKeys", "passwords"]
            .into_iter()
            .filter(|_| self == Self::Consumer)
        {
            if converted[list].is_null() {
                converted[list] = json!([]);
            }
        }
        let written = spec["script"]["services"].as_array().into_iter().flatten();
        for (index, name) in written.filter_map(Value::as_str).enumerate() {
            let script = &mut converted["script"];
            script["serviceNames"][name] = script["services"][index].clone();
        }
        Ok(converted)
    }
}

fn check_targets(field: &Field, targets: &Value) -> Result<(), InvalidField> {
    let targets = targets.as_array().map_or(&[][..], Vec::as_slice);
    if field.is_required && targets.is_empty() {
        return Err(invalid(
            &format!("/{TARGETS}"),
            "must name at least one Service",
        ));
    }
    let kinds = &TARGET_KINDS[..if field.is_required {
        1
    } else {
        TARGET_KINDS.len()
    }];
    for (index, target) in targets.iter().enumerate() {
        let fail =
            |name, message: &str| Err(invalid(&format!("/{TARGETS}/{index}/{name}"), message));
        let Some((kind, group)) = kinds.iter().find(|(kind, _)| target["kind"] == *kind) else {
            return fail(
                "kind",
                &format!(
                    "valid values are {}",
                    kinds.iter().map(|it| it.0).join(", ")
                ),
            );
        };
        if target.get("group").is_some_and(|it| it != group) {
            return fail("group", &format!("must be {group:?} for the kind {kind}"));
        }
        if !target["name"].is_string() {
            return fail("name", "must be a string");
        }
        if target.get("sectionName").is_some_and(|it| !it.is_string()) {
            return fail("sectionName", "must be a string");
        }
    }
    Ok(())
}

/// Converts one value. Other forms of lists and objects are refused, because they could hide a reference.
fn convert(
    ty: &Type,
    value: &Value,
    path: &str,
    resolver: &mut dyn Resolver,
) -> Result<Value, InvalidField> {
    let below = |name: &str| format!("{path}/{}", escaped(name));
    match (ty, value) {
        (Type::Object(_) | Type::Map(..), Value::Object(members)) => {
            let mut converted = Map::new();
            for (name, value) in members {
                let ty = match (ty, ty.field(name)) {
                    (Type::Map(element, _), _) => &**element,
                    // A slip in the indentation must not remove a guard.
                    (_, Some(field))
                        if value.is_null()
                            && matches!(field.ty, Type::Object(_) | Type::List(..)) =>
                    {
                        return Err(invalid(
                            &below(name),
                            "has no value; give it one, or remove it",
                        ));
                    }
                    (_, Some(_)) if value.is_null() => continue,
                    (_, Some(field)) => &field.ty,
                    (_, None) => {
                        let names = || ty.fields().map(|it| it.name);
                        let (hint, valid) = (suggestion(name, names()), names().join(", "));
                        return Err(invalid(
                            &below(name),
                            format!("unknown field; valid fields are {valid}{hint}"),
                        ));
                    }
                };
                converted.insert(name.clone(), convert(ty, value, &below(name), resolver)?);
            }
            Ok(converted.into())
        }
        (Type::List(element, _), Value::Array(values)) => {
            let each = |(index, value): (usize, _)| {
                convert(element, value, &below(&index.to_string()), resolver)
            };
            values.iter().enumerate().map(each).collect()
        }
        (Type::Object(_) | Type::Map(..), _) => Err(invalid(path, "must be an object")),
        (Type::List(..), _) => Err(invalid(path, "must be a list")),
        (Type::Secret(_), _) => {
            let [name, key] = ["name", "key"].map(|it| value["secretKeyRef"][it].as_str());
            let is_exact = |(name, key): &(&str, &str)| {
                *value == json!({"secretKeyRef": {"name": name, "key": key}})
            };
            let wrong_form = || "must be {secretKeyRef: {name: SECRET, key: KEY}}".to_owned();
            let found = name.zip(key).filter(is_exact).ok_or_else(wrong_form);
            let text = found.and_then(|(name, key)| resolver.secret(path, name, key));
            // `kubectl create secret --from-file` keeps the marks that editors add.
            let text = text.map_err(|problem| invalid(path, problem))?;
            Ok(text
                .trim_start_matches('\u{feff}')
                .trim_end_matches(['\r', '\n'])
                .into())
        }
        (Type::Reference(target), Value::String(written)) => {
            let name = resolver.reference(target.kind, written);
            Ok(json!(name.map_err(|problem| invalid(path, problem))?))
        }
        (Type::Reference(_), _) => Err(invalid(path, "must be a string")),
        _ => Ok(value.clone()),
    }
}
