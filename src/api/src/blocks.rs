//! The blocks of callers, which are no revisions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// A request to block callers. A client with a scope blocks them only on its own routes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BlockRequest {
    /// The IP addresses and networks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The names of consumers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumers: Vec<String>,
    /// The duration, from `1s` to `365d`. The default is `1h`. A block that lasts longer is kept.
    #[serde(rename = "for", default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
    /// Whether a network may contain a proxy, or be larger than a /8 of IPv4 or a /16 of IPv6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_broad: bool,
}

/// A request to end blocks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UnblockRequest {
    /// The IP addresses and networks, exactly as they were blocked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The names of consumers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumers: Vec<String>,
}

/// The blocks that have not ended.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Blocks {
    /// The blocks with the most hits, and then the newest.
    pub items: Vec<Block>,
    /// The number of all blocks that the client may see.
    pub total: usize,
    /// The members whose hits are not included.
    pub missing: Vec<MissingNode>,
}

/// A block.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Block {
    /// `address` or `consumer`.
    pub kind: String,
    /// The address, the network or the consumer's name.
    pub name: String,
    /// The name prefixes of the routes on which a team has set the block. Empty if it applies to all requests.
    pub prefixes: Vec<String>,
    /// The author.
    pub actor: String,
    /// The author's reason.
    pub message: Option<String>,
    /// The time at which it was set, in RFC 3339.
    pub since: String,
    /// The time at which it ends.
    pub until: String,
    /// The requests and connections that it has refused. A node's count begins again when the node restarts.
    pub hits: u64,
}
