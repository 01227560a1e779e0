//! The calls that invalidate something on all nodes, without a revision.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MemberLive;

/// A request to end sessions. It has either `subject` or `all`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Logout {
    /// The name of a policy with `authentication.oidc`.
    pub policy: String,
    /// The user's `sub`, `email` or `preferred_username` claim. Sessions that version 0.3.0 created
    /// may lack the username and an unverified address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Whether the sessions of all users end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
}

/// A request to remove cached responses. Without `url`, `prefix`, `tag` or `tags`, it covers the whole route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Purge {
    /// The name of a Route.
    pub route: String,
    /// A URL, or a path for all hosts, with its query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The start of such a URL or path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// A tag from the responses' `Cache-Tag` or `Surrogate-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Up to 100 such tags, of which a response needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
}

/// The use of the cache by a route's requests, since the nodes started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheUse {
    /// The number of requests by result: hit, stale, revalidated, miss or bypass.
    pub requests: std::collections::BTreeMap<String, u64>,
    /// The number of responses that were not stored, by the `detail` of their `Cache-Status`.
    pub not_stored: std::collections::BTreeMap<String, u64>,
    /// The members that have not reported.
    pub missing: Vec<super::MissingNode>,
}

/// The response to an invalidation, which is committed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Invalidation {
    /// With `wait=live`, whether every member has confirmed it, including the ephemeral ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<bool>,
    /// With `wait=live`, the result for each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberLive>>,
    /// The reasons why it may have had no effect.
    pub warnings: Vec<String>,
}
