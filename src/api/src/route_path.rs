//! The way of a route's requests through the gateway.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The listeners, rules, policies and services of a route, as the responding node serves it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RoutePath {
    /// The host patterns. Empty if the route matches every host.
    pub hostnames: Vec<String>,
    /// The listeners that can pass requests to the route.
    pub listeners: Vec<PathListener>,
    /// The rules, in the order of the spec.
    pub rules: Vec<PathRule>,
    /// The reason why the route is not served, or null if it is.
    pub not_served: Option<String>,
}

/// A listener of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PathListener {
    /// The listener's name.
    pub name: String,
    /// The configured port.
    pub port: u16,
    /// Whether the listener uses TLS.
    pub tls: bool,
}

/// A rule of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PathRule {
    /// The rule's name, if it has one.
    pub name: Option<String>,
    /// The alternative conditions.
    pub matches: Vec<PathCondition>,
    /// The time limit for a request, such as `3s`, if there is one.
    pub timeout: Option<String>,
    /// Whether the rule responds with a redirect.
    pub redirects: bool,
    /// The policies of the rule, its route and its listeners, in the order of their first checks.
    pub policies: Vec<PathPolicy>,
    /// The services that share the requests.
    pub backends: Vec<PathBackend>,
}

/// One match of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PathCondition {
    /// The type of the path, such as `PathPrefix`.
    pub r#type: String,
    /// The path.
    pub path: String,
    /// The method, or null for any.
    pub method: Option<String>,
    /// The names of the headers and query parameters that must match too.
    pub others: Vec<String>,
}

/// A policy that is attached to a rule's requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PathPolicy {
    /// The policy's name.
    pub name: String,
    /// The place of the attachment: `rule`, `route`, `service` or `listener`.
    pub from: String,
    /// The policy's sections, such as `rateLimit`.
    pub sections: Vec<String>,
    /// The main settings in a few words, such as `200 per 1s by address`. Empty outside the scope.
    pub summary: String,
    /// The effect: `applies`, `off`, or `missing`, which fails closed.
    pub state: String,
}

/// A backend of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PathBackend {
    /// The service's name.
    pub service: String,
    /// The backend's weight among the rule's backends.
    pub weight: u32,
    /// Whether the service exists.
    pub exists: bool,
    /// The policies that the service adds.
    pub policies: Vec<PathPolicy>,
}
