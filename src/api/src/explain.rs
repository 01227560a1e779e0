//! The explanation of how a request is routed.

use std::collections::BTreeMap;

use raftgate_model::Revision;
use raftgate_model::step_verdict::{StepResult, StepVerdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::EndpointHealth;

/// An HTTP request to explain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExplainRequest {
    /// The method. The default is `GET`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"GET")]
    pub method: Option<String>,
    /// The URL, or only its path and query if `headers` has a `Host`. `tcp://HOST:PORT` and
    /// `tls://NAME:PORT` describe a connection, and `udp://HOST:PORT` a flow.
    #[schemars(example = &"http://shop.example.com/orders?page=2")]
    pub url: String,
    /// The request's headers, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, HeaderValues>,
    /// The request's body, for rules that match a field of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The listener that receives the request. The default is the listener on the URL's port, or
    /// else the first listener with the URL's scheme.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The client's IP address. The default is `127.0.0.1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_address: Option<String>,
    /// The revision to evaluate. The default is the one that this node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
}

/// The values of a header.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum HeaderValues {
    /// The only value.
    One(String),
    /// One value for each occurrence of the header.
    Many(Vec<String>),
}

/// The rule that handles a request, and the reasons why other rules do not.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Explanation {
    /// The revision of the table that was searched.
    pub revision: Revision,
    /// The request after normalization.
    pub request: ExplainedRequest,
    /// The candidate that matches, or null if there is none.
    pub outcome: Option<Candidate>,
    /// The candidates whose host and path match, in order of precedence. If no path matches, the
    /// closest candidates that match only the host.
    pub candidates: Vec<Candidate>,
    /// Whether further candidates may exist.
    pub truncated: bool,
    /// The reason why no rule matches, if none does.
    pub unmatched: Option<String>,
    /// The host patterns that have rules and match the request's host, best first. `*` represents
    /// routes without hostnames.
    pub host_levels: Vec<String>,
    /// Whether errors would be reported as a gRPC status.
    pub grpc: bool,
    /// Whether the gateway responds to the request itself, as a CORS preflight.
    pub preflight: bool,
    /// The backends of the matching rule.
    pub backends: Vec<Backend>,
    /// The mirrors of the matching rule.
    pub mirrors: Vec<Mirror>,
    /// The checks of the applicable policies, in order. If the rule has several backends, only the
    /// first backend's policies are included.
    pub policies: Vec<PolicyStep>,
    /// The error response, if the gateway rejects the request regardless of policies.
    pub refused: Option<Refusal>,
    /// The handshake, if the listener uses TLS.
    pub tls: Option<Handshake>,
    /// The redirect with which the rule responds, or the listener if `outcome` is null.
    pub redirect: Option<Redirect>,
    /// `TCP`, `Passthrough` or `Terminate`, if the listener passes on whole connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
}

/// The certificate that a listener presents for a host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Handshake {
    /// The certificate's name, or null if there is none and the handshake fails.
    pub certificate: Option<String>,
    /// Whether the certificate lists the host. Otherwise it is only the default.
    pub covers_host: bool,
    /// `Valid`, `Expired` or `NotYetValid`.
    pub state: Option<String>,
    /// The certificate's expiry.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
}

/// A redirect of the gateway.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Redirect {
    /// The HTTP status.
    pub status: u16,
    /// The `Location` header.
    pub location: String,
}

/// A request as it is matched.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ExplainedRequest {
    /// The listener that accepts the request.
    pub listener: String,
    /// The host, in lowercase and without a port.
    pub host: String,
    /// The normalized path.
    pub path: String,
    /// The method.
    pub method: String,
}

/// One match of one rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Candidate {
    /// The route's kind: `Route`, `GRPCRoute`, `TCPRoute`, `TLSRoute` or `UDPRoute`.
    pub kind: String,
    /// The route's name.
    pub route: String,
    /// The rule's index in the route, starting at 0.
    pub rule: usize,
    /// The rule's name, if it has one.
    pub rule_name: Option<String>,
    /// The match's index in the rule, starting at 0.
    pub match_index: usize,
    /// The host pattern, or `*` for a route without hostnames.
    pub host: String,
    /// The match type and path, such as `Exact /orders`.
    pub path: String,
    /// The reason why this node responds with 500 for this rule, or null if it can serve the rule.
    pub unservable: Option<String>,
    /// The reason why the candidate was skipped, or null if it handles the request.
    pub passed_over: Option<PassedOver>,
    /// The Kubernetes object from which the route is derived. Only `outcome` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
}

/// The first condition that a skipped candidate fails.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PassedOver {
    /// The condition: `path`, `listener`, `grpc`, `method`, `header`, `query` or `precedence`.
    pub condition: String,
    /// A description of the expected and actual values.
    pub detail: String,
}

/// A service that a rule refers to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ReferencedService {
    /// The service's name.
    pub service: String,
    /// Whether the service exists.
    pub exists: bool,
    /// The endpoints as this node sees them, or null if the service does not exist or is outside
    /// the scope.
    pub endpoints: Option<Vec<EndpointHealth>>,
    /// The service's protocol, or null if the service does not exist.
    pub protocol: Option<String>,
    /// The directory and the fallback, if the service has `files`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The Kubernetes BackendPolicy whose settings the service has, as `BackendPolicy NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backend_policy: Option<String>,
    /// The certificate that the gateway presents to the endpoints, if any.
    pub client_certificate: Option<ClientCertificate>,
    /// The time until which the service's circuit breaker is open, or null if it is closed.
    #[schemars(extend("format" = "date-time"))]
    pub breaker_open_until: Option<String>,
}

/// The client certificate of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientCertificate {
    /// The name of the `Certificate` resource.
    pub name: String,
    /// Whether this node can use the certificate.
    pub served: bool,
}

/// A backend of a rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Backend {
    /// The service.
    #[serde(flatten)]
    pub target: ReferencedService,
    /// The backend's weight among the rule's backends.
    pub weight: u32,
    /// Whether a redirect filter responds instead of the service.
    pub redirects: bool,
    /// The `Host` that the service gets, unless a script or a template changes it. Absent if the
    /// service gets no request, or each endpoint gets its own address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The path that the service gets, unless a script changes it. Absent if it gets no request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The services that get the request if this one cannot serve it, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fallbacks: Vec<String>,
    /// The headers that the service's credentials set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub credentials: Vec<String>,
}

/// A service that receives copies of requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Mirror {
    /// The service.
    #[serde(flatten)]
    pub target: ReferencedService,
    /// The fraction of requests that are copied.
    pub fraction: Fraction,
}

/// A fraction of requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Fraction {
    /// The numerator, at most the denominator.
    pub numerator: u32,
    /// The denominator, at least 1.
    pub denominator: u32,
}

/// One check of a policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyStep {
    /// The policy's name.
    pub policy: String,
    /// The Kubernetes object from which the policy is derived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
    /// The filter, route, service or listener to which the policy is attached.
    pub from: String,
    /// The section of the policy, such as `rateLimit`, or null if the policy is missing.
    pub section: Option<String>,
    /// The result as `KEYWORDS` or `KEYWORDS: DETAILS`. The first keyword is `passes`, `refuses`, `switched` or `not`.
    #[schemars(with = "String")]
    pub verdict: StepVerdict,
}

impl PolicyStep {
    /// Returns true if the step ends the request.
    pub fn refuses(&self) -> bool {
        self.verdict.result == StepResult::Refuses
    }

    /// Removes the details of a step that has run, because they describe its policy.
    pub fn hide_details(&mut self) {
        if self.verdict.result != StepResult::NotRun {
            self.verdict.details = None;
        }
    }
}

/// An error response of the gateway.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Refusal {
    /// The HTTP status.
    pub status: u16,
    /// The reason for the rejection.
    pub detail: String,
}
