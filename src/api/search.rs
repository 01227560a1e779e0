//! The kinds of resources, and the results of a search.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::Revision;

/// The kinds that the node supports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Kinds {
    /// The kinds, in the order in which a search visits them.
    pub(crate) items: Vec<KindDescription>,
}

/// A kind of resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct KindDescription {
    /// The name in documents, such as `Route`.
    pub(crate) name: String,
    /// The path segment in this API, such as `routes`.
    pub(crate) plural: String,
    /// The purpose of the kind.
    pub(crate) description: String,
    /// The headings of the `cells` of a search result.
    pub(crate) columns: Vec<String>,
    /// Whether an account with a scope may write the kind.
    pub(crate) delegable: bool,
}

/// A resource that a search found.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SearchHit {
    /// The resource's kind, such as `Route`.
    pub(crate) kind: String,
    /// The resource's name.
    pub(crate) name: String,
    /// The last revision that changed the resource.
    pub(crate) revision: Revision,
    /// The time of the last change.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) updated_at: String,
    /// A summary of the spec, with one text for each column of the kind.
    pub(crate) cells: Vec<String>,
    /// The JSON pointer of the first matching field, or null if the name matches.
    pub(crate) field: Option<String>,
    /// The health of a `Service` that the responding node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) health: Option<ServiceHealth>,
}

/// The health of a service on all nodes that responded.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceHealth {
    /// The number of endpoints that have a weight.
    pub(crate) endpoints: usize,
    /// The number of those endpoints that no node excludes.
    pub(crate) healthy: usize,
}
