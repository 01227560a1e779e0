//! The kinds of resources, and the results of a search.

use raftgate_model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds that the node supports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Kinds {
    /// The kinds, in the order in which a search visits them.
    pub items: Vec<KindDescription>,
}

/// A kind of resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KindDescription {
    /// The name in documents, such as `Route`.
    pub name: String,
    /// The path segment in this API, such as `routes`.
    pub plural: String,
    /// The purpose of the kind.
    pub description: String,
    /// The headings of the `cells` of a search result.
    pub columns: Vec<String>,
    /// Whether an account with a scope may write the kind.
    pub delegable: bool,
    /// Whether resources of the kind match requests.
    pub route: bool,
    /// Whether `/v1/traffic` counts the requests of each resource, as a `route` or as a `service`.
    pub traffic: bool,
}

/// A resource that a search found.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SearchHit {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The last revision that changed the resource.
    pub revision: Revision,
    /// The time of the last change.
    #[schemars(extend("format" = "date-time"))]
    pub updated_at: String,
    /// A summary of the spec, with one text for each column of the kind.
    pub cells: Vec<String>,
    /// The JSON pointer of the first matching field, or null if the name matches.
    pub field: Option<String>,
    /// The health of a `Service` that the responding node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<ServiceHealth>,
    /// The policies of a route that the responding node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
}

/// The policies that apply to a route, including those of its listeners and services.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Protection {
    /// The names of the policies.
    pub policies: Vec<String>,
    /// The rules that restrict their callers: `all`, `some` or `none`. Redirects do not count.
    pub guarded: String,
}

/// The health of a service on all nodes that responded.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceHealth {
    /// The number of endpoints that have a weight.
    pub endpoints: usize,
    /// The number of those endpoints that no node excludes.
    pub healthy: usize,
}
