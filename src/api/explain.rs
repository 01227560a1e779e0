//! The explanation of how a request is routed.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::EndpointHealth;
use crate::model::Revision;

/// An HTTP request to explain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ExplainRequest {
    /// The method. The default is `GET`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"GET")]
    pub(crate) method: Option<String>,
    /// The URL, or only its path and query if `headers` has a `Host`.
    #[schemars(example = &"http://shop.example.com/orders?page=2")]
    pub(crate) url: String,
    /// The request's headers, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) headers: BTreeMap<String, HeaderValues>,
    /// The listener that receives the request. The default is the listener on the URL's port, or
    /// else the first listener with the URL's scheme.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) listener: Option<String>,
    /// The client's IP address. The default is `127.0.0.1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_address: Option<String>,
    /// The revision to evaluate. The default is the one that this node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<Revision>,
}

/// The values of a header.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum HeaderValues {
    /// The only value.
    One(String),
    /// One value for each occurrence of the header.
    Many(Vec<String>),
}

/// The rule that handles a request, and the reasons why other rules do not.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Explanation {
    /// The revision of the table that was searched.
    pub(crate) revision: Revision,
    /// The request after normalization.
    pub(crate) request: ExplainedRequest,
    /// The candidate that matches, or null if there is none.
    pub(crate) outcome: Option<Candidate>,
    /// The candidates whose host and path match, in order of precedence. If no path matches, the
    /// closest candidates that match only the host.
    pub(crate) candidates: Vec<Candidate>,
    /// Whether further candidates may exist.
    pub(crate) truncated: bool,
    /// The reason why no rule matches, if none does.
    pub(crate) unmatched: Option<String>,
    /// The host patterns that have rules and match the request's host, best first. `*` represents
    /// routes without hostnames.
    pub(crate) host_levels: Vec<String>,
    /// Whether errors would be reported as a gRPC status.
    pub(crate) grpc: bool,
    /// Whether the gateway responds to the request itself, as a CORS preflight.
    pub(crate) preflight: bool,
    /// The backends of the matching rule.
    pub(crate) backends: Vec<Backend>,
    /// The mirrors of the matching rule.
    pub(crate) mirrors: Vec<Mirror>,
    /// The checks of the applicable policies, in order. If the rule has several backends, only the
    /// first backend's policies are included.
    pub(crate) policies: Vec<PolicyStep>,
    /// The error response, if the gateway rejects the request regardless of policies.
    pub(crate) refused: Option<Refusal>,
    /// The handshake, if the listener uses TLS.
    pub(crate) tls: Option<Handshake>,
    /// The redirect with which the rule responds, or the listener if `outcome` is null.
    pub(crate) redirect: Option<Redirect>,
}

/// The certificate that a listener presents for a host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Handshake {
    /// The certificate's name, or null if there is none and the handshake fails.
    pub(crate) certificate: Option<String>,
    /// Whether the certificate lists the host. Otherwise it is only the default.
    pub(crate) covers_host: bool,
    /// `Valid`, `Expired` or `NotYetValid`.
    pub(crate) state: Option<String>,
    /// The certificate's expiry.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) expires_at: Option<String>,
}

/// A redirect of the gateway.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Redirect {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The `Location` header.
    pub(crate) location: String,
}

/// A request as it is matched.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ExplainedRequest {
    /// The listener that accepts the request.
    pub(crate) listener: String,
    /// The host, in lowercase and without a port.
    pub(crate) host: String,
    /// The normalized path.
    pub(crate) path: String,
    /// The method.
    pub(crate) method: String,
}

/// One match of one rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Candidate {
    /// The route's kind: `Route` or `GRPCRoute`.
    pub(crate) kind: String,
    /// The route's name.
    pub(crate) route: String,
    /// The rule's index in the route, starting at 0.
    pub(crate) rule: usize,
    /// The rule's name, if it has one.
    pub(crate) rule_name: Option<String>,
    /// The match's index in the rule, starting at 0.
    pub(crate) match_index: usize,
    /// The host pattern, or `*` for a route without hostnames.
    pub(crate) host: String,
    /// The match type and path, such as `Exact /orders`.
    pub(crate) path: String,
    /// The reason why this node responds with 500 for this rule, or null if it can serve the rule.
    pub(crate) unservable: Option<String>,
    /// The reason why the candidate was skipped, or null if it handles the request.
    pub(crate) passed_over: Option<PassedOver>,
}

/// The first condition that a skipped candidate fails.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PassedOver {
    /// The condition: `path`, `listener`, `grpc`, `method`, `header`, `query` or `precedence`.
    pub(crate) condition: String,
    /// A description of the expected and actual values.
    pub(crate) detail: String,
}

/// A service that a rule refers to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ReferencedService {
    /// The service's name.
    pub(crate) service: String,
    /// Whether the service exists.
    pub(crate) exists: bool,
    /// The endpoints as this node sees them, or null if the service does not exist or is outside
    /// the scope.
    pub(crate) endpoints: Option<Vec<EndpointHealth>>,
    /// The service's protocol, or null if the service does not exist.
    pub(crate) protocol: Option<String>,
    /// The certificate that the gateway presents to the endpoints, if any.
    pub(crate) client_certificate: Option<ClientCertificate>,
    /// The time until which the service's circuit breaker is open, or null if it is closed.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) breaker_open_until: Option<String>,
}

/// The client certificate of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClientCertificate {
    /// The name of the `Certificate` resource.
    pub(crate) name: String,
    /// Whether this node can use the certificate.
    pub(crate) served: bool,
}

/// A backend of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Backend {
    #[serde(flatten)]
    pub(crate) target: ReferencedService,
    /// The backend's weight among the rule's backends.
    pub(crate) weight: u32,
    /// Whether a redirect filter responds instead of the service.
    pub(crate) redirects: bool,
}

/// A service that receives copies of requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mirror {
    #[serde(flatten)]
    pub(crate) target: ReferencedService,
    /// The fraction of requests that are copied.
    pub(crate) fraction: Fraction,
}

/// A fraction of requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Fraction {
    /// The numerator, at most the denominator.
    pub(crate) numerator: u32,
    /// The denominator, at least 1.
    pub(crate) denominator: u32,
}

/// One check of a policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PolicyStep {
    /// The policy's name.
    pub(crate) policy: String,
    /// The filter, route, service or listener to which the policy is attached.
    pub(crate) from: String,
    /// The section of the policy, such as `rateLimit`, or null if the policy is missing.
    pub(crate) section: Option<String>,
    /// A description of the result.
    pub(crate) verdict: String,
}

/// An error response of the gateway.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Refusal {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The reason for the rejection.
    pub(crate) detail: String,
}
