//! Resources that a controller derives from Kubernetes objects or Docker labels, and the resources that those
//! objects may refer to.

mod budget;
mod derived;
mod grants;
mod objects;
mod rules;

use std::fmt;
use std::sync::{Arc, LazyLock};

use crate::Timestamp;
use memchr::memmem::Finder;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

pub use self::budget::Budget;
pub use self::derived::{InvalidField, digest, resource_name, validated};
pub use self::grants::{Grants, Rights};
pub use self::objects::{OBJECT_GROUP, ObjectType, Resolver, SECRET_LABEL, invalid};
pub use self::rules::RuleConverter;
pub use crate::kinds::route::parse::filters::FilterType;
use crate::schema::cursor::Object;
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::{Kind, Name, Resource, ResourceKey, Revision, State};

/// The number of regular expressions in a controller's routes, which is half of the cluster's limit.
pub const PATTERNS_MAX: usize = 5_000;
/// The part of [`PATTERNS_MAX`] that the routes of one namespace may have.
pub(crate) const NAMESPACE_PATTERNS_MAX: usize = PATTERNS_MAX / 5 * 4;

/// The start of the ages of managed routes, which are younger than all routes that users write.
const AGES: u64 = 1 << 48;

/// The object from which a resource is derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManagedBy {
    /// The `Discovery` that writes the resource.
    pub discovery: Name,
    /// The object's kind.
    pub kind: String,
    /// The object's namespace, or an empty string.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The version of the object's spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The object's `creationTimestamp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at: Option<String>,
    /// The hosts for which any listener may serve a certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
}

/// The state of the controller that owns a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// The controller writes the resource.
    Active,
    /// The controller will write the resource again.
    Paused,
}

impl ManagedBy {
    /// Names an object without its version.
    pub fn new(discovery: &Name, kind: &str, namespace: &str, name: &str) -> ManagedBy {
        ManagedBy {
            discovery: discovery.clone(),
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            generation: None,
            created_at: None,
            hosts: Vec::new(),
        }
    }

    /// Returns the owner in a stored spec.
    pub fn of(spec: &[u8]) -> Option<ManagedBy> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Spec {
            managed_by: ManagedBy,
        }
        static MARKER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""managedBy":"#));
        MARKER.find(spec)?;
        serde_json::from_slice(spec)
            .ok()
            .map(|it: Spec| it.managed_by)
    }

    /// Returns the state of the owner's controller, or `None` if it no longer exists.
    pub fn control(&self, state: &State) -> Option<Control> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Spec {
            r#type: Option<String>,
            gateway: Option<IgnoredAny>,
            ingress: Option<IgnoredAny>,
            #[serde(default)]
            paused: bool,
        }
        let discovery = state.get(&ResourceKey::new(Kind::Discovery, self.discovery.clone()))?;
        let spec: Spec = serde_json::from_slice(&discovery.spec).ok()?;
        let has_controller = if self.is_of_docker() {
            spec.r#type.as_deref() == Some("Docker")
        } else {
            spec.gateway.is_some() || spec.ingress.is_some() || self.is_file()
        };
        has_controller.then_some(if spec.paused {
            Control::Paused
        } else {
            Control::Active
        })
    }

    /// Returns the start of the names in the object's namespace, if its identities count only there.
    pub fn confinement(&self) -> Option<Arc<str>> {
        ObjectType::named(&self.kind)
            .map(|_| namespace_prefix(&self.discovery, &self.namespace).into())
    }

    /// Returns true for a resource that is derived from the labels of containers.
    pub fn is_of_docker(&self) -> bool {
        self.kind == crate::docker::OWNER_KIND
    }

    /// Returns true for a `Discovery` that the leader reads from a file.
    pub fn is_file(&self) -> bool {
        self.kind == "File"
    }
}

impl fmt::Display for ManagedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(
            f,
            "{} {}{separator}{}",
            self.kind, self.namespace, self.name
        )?;
        self.generation
            .map_or(Ok(()), |it| write!(f, " (generation {it})"))
    }
}

/// Returns the start of the names of a namespace's resources.
pub fn namespace_prefix(discovery: &Name, namespace: &str) -> String {
    format!("{discovery}_{namespace}_")
}

/// Returns the BackendPolicy whose settings a stored service has.
pub fn backend_policy(spec: &[u8]) -> Option<ManagedBy> {
    ManagedBy::of(spec)?;
    let spec: serde_json::Value = serde_json::from_slice(spec).ok()?;
    ManagedBy::deserialize(&spec["managedBy"]["policy"]).ok()
}

/// Returns true if a stored route has lost its listeners. It then serves no request, but keeps its
/// requests from reaching its backends without its guards.
pub fn is_detached(spec: &[u8]) -> bool {
    static MARKER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""detached":true"#));
    MARKER.find(spec).is_some() && has_flag(spec, "detached")
}

/// Returns true if a stored policy replaces a guard that its controller can no longer read.
pub fn is_unread(spec: &[u8]) -> bool {
    has_flag(spec, "unread")
}

fn has_flag(spec: &[u8], name: &str) -> bool {
    serde_json::from_slice(spec)
        .is_ok_and(|spec: serde_json::Value| spec["managedBy"][name] == true)
}

/// Returns true if a spec belongs to a controller that exists, so that `--prune` and rollbacks skip it.
pub fn is_controlled(spec: &[u8], state: &State) -> bool {
    ManagedBy::of(spec).is_some_and(|it| it.control(state).is_some())
}

/// Returns the value by which a route's age is compared. That of a managed route does not depend
/// on the order in which the objects were read.
pub fn age(route: &Resource) -> Revision {
    let seconds = || {
        let owner = ManagedBy::of(&route.spec)?;
        if owner.is_of_docker() {
            return Some(0);
        }
        let created = Timestamp::parse(&owner.created_at?)?;
        Some(created.seconds().unsigned_abs())
    };
    seconds().map_or(route.created_revision, |it| Revision(AGES + it))
}

/// Returns true if a stored `Policy` or `ACMEIssuer` is offered to this namespace of `discovery`.
pub fn is_offered(spec: &[u8], discovery: &Name, namespace: &str) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Spec {
        offered_to: Vec<String>,
    }
    let covers = |entry: &String| {
        let (cluster, name) = entry.split_once('/').unwrap_or((discovery.as_str(), entry));
        cluster == discovery.as_str() && (name == "*" || name == namespace)
    };
    serde_json::from_slice(spec).is_ok_and(|it: Spec| it.offered_to.iter().any(covers))
}

pub(crate) fn field() -> Field {
    Field::new(
        "managedBy",
        Type::Json,
        "The Kubernetes object from which the resource is derived. The controller sets it.",
    )
    .reach(Reach::Cluster("the resource would belong to a controller"))
}

pub(crate) fn offers_field() -> Field {
    Field::new(
        "offeredTo",
        Type::text(512).list(1024),
        "The Kubernetes namespaces whose objects may use it: `NAMESPACE`, `DISCOVERY/NAMESPACE` \
         or `*`. Defaults to none.",
    )
    .reach(Reach::Cluster(
        "the routes of Kubernetes could use the resource",
    ))
}

/// Validates `offeredTo`, and returns true if it has an entry.
pub(crate) fn offers(object: &Object<'_>, report: &mut Report) -> bool {
    let entry = |text: &str| {
        let (discovery, name) = text.split_once('/').unwrap_or(("any", text));
        Name::new(discovery).map_err(|error| error.to_string())?;
        if name == "*" {
            Ok(())
        } else {
            namespace(name).map(drop).map_err(str::to_owned)
        }
    };
    let entries: Vec<()> = object.each("offeredTo", |it, report| it.read(entry, report), report);
    !entries.is_empty()
}

/// Parses the name of a namespace.
pub(crate) fn namespace(text: &str) -> Result<String, &'static str> {
    match Name::new(text).is_ok() && text.len() < 64 && !text.contains(['.', '_']) {
        true => Ok(text.to_owned()),
        false => Err("must be a namespace: up to 63 letters a-z, digits and `-`"),
    }
}
