//! The way of a route's requests through the gateway.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The listeners, rules, policies and services of a route, as the responding node serves it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RoutePath {
    /// The host patterns. Empty if the route matches every host.
    pub(crate) hostnames: Vec<String>,
    /// The listeners that can pass requests to the route.
    pub(crate) listeners: Vec<PathListener>,
    /// The rules, in the order of the spec.
    pub(crate) rules: Vec<PathRule>,
    /// The reason why the route is not served, or null if it is.
    pub(crate) not_served: Option<String>,
}

/// A listener of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathListener {
    /// The listener's name.
    pub(crate) name: String,
    /// The configured port.
    pub(crate) port: u16,
    /// Whether the listener uses TLS.
    pub(crate) tls: bool,
}

/// A rule of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathRule {
    /// The rule's name, if it has one.
    pub(crate) name: Option<String>,
    /// The alternative conditions.
    pub(crate) matches: Vec<PathCondition>,
    /// The time limit for a request, such as `3s`, if there is one.
    pub(crate) timeout: Option<String>,
    /// Whether the rule responds with a redirect.
    pub(crate) redirects: bool,
    /// The policies of the rule, its route and its listeners, in the order of their first checks.
    pub(crate) policies: Vec<PathPolicy>,
    /// The services that share the requests.
    pub(crate) backends: Vec<PathBackend>,
}

/// One match of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathCondition {
    /// The type of the path, such as `PathPrefix`.
    pub(crate) r#type: String,
    /// The path.
    pub(crate) path: String,
    /// The method, or null for any.
    pub(crate) method: Option<String>,
    /// The names of the headers and query parameters that must match too.
    pub(crate) others: Vec<String>,
}

/// A policy that is attached to a rule's requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathPolicy {
    /// The policy's name.
    pub(crate) name: String,
    /// The place of the attachment: `rule`, `route`, `service` or `listener`.
    pub(crate) from: String,
    /// The policy's sections, such as `rateLimit`.
    pub(crate) sections: Vec<String>,
    /// The effect: `applies`, `off`, or `missing`, which fails closed.
    pub(crate) state: String,
}

/// A backend of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathBackend {
    /// The service's name.
    pub(crate) service: String,
    /// The backend's weight among the rule's backends.
    pub(crate) weight: u32,
    /// Whether the service exists.
    pub(crate) exists: bool,
    /// The policies that the service adds.
    pub(crate) policies: Vec<PathPolicy>,
}
