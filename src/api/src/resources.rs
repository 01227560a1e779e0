//! Resources, lists of resources and the whole configuration.

use raftgate_model::{Name, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::JsonObject;

/// A stored resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "Resource", bound = "S: Default")]
pub struct Resource<S = Value> {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The revision that created the resource, or most recently recreated it.
    pub created_revision: Revision,
    /// The last revision that changed the resource. It is also the `ETag`.
    pub revision: Revision,
    /// The time of the last change.
    #[schemars(extend("format" = "date-time"))]
    pub updated_at: String,
    /// The resource's settings, with each secret replaced by its digest.
    #[schemars(with = "JsonObject")]
    pub spec: S,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "{T}List")]
pub struct Page<T> {
    /// The items. A filtered page may be short or empty although more pages follow.
    pub items: Vec<T>,
    /// The `continue` parameter that requests the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#continue: Option<String>,
}

/// A set of resources.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// The resources.
    pub items: Vec<ConfigItem>,
}

/// A resource without its revisions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ConfigItem")]
pub struct ConfigItem<S = Value> {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub name: String,
    /// The resource's settings. In responses, each secret is replaced by its digest.
    #[schemars(with = "JsonObject")]
    pub spec: S,
}
