//! The kinds of objects that are read.

use std::fmt;

use raftgate_model::Kind;
use raftgate_model::managed::{OBJECT_GROUP, ObjectType};

/// The API group of Gateway API.
pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// A kind, with its name in Kubernetes. Writes to the API server happen in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ObjectKind {
    EndpointSlice,
    Service,
    GatewayClass,
    Gateway,
    ListenerSet,
    HTTPRoute,
    GRPCRoute,
    TLSRoute,
    TCPRoute,
    UDPRoute,
    BackendTLSPolicy,
    RequestPolicy,
    BackendPolicy,
    Consumer,
    Ingress,
    Event,
    IngressClass,
    ReferenceGrant,
    Namespace,
    Secret,
    /// A Secret that has the label for policies and consumers. These have their own watch.
    LabelledSecret,
    ConfigMap,
    Node,
}

impl ObjectKind {
    /// The kinds that only the Gateway API controller reads.
    pub(crate) const OF_GATEWAYS: [ObjectKind; 13] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::HTTPRoute,
        Self::GRPCRoute,
        Self::TLSRoute,
        Self::TCPRoute,
        Self::UDPRoute,
        Self::BackendTLSPolicy,
        Self::ReferenceGrant,
        Self::Namespace,
        Self::Secret,
        Self::ConfigMap,
    ];

    /// The kinds that the Ingress controller reads besides Services.
    pub(crate) const OF_INGRESSES: [ObjectKind; 3] =
        [Self::IngressClass, Self::Ingress, Self::Secret];

    /// The kinds that are read only if policies are enabled.
    pub(crate) const OF_POLICIES: [ObjectKind; 4] = [
        Self::RequestPolicy,
        Self::BackendPolicy,
        Self::Consumer,
        Self::LabelledSecret,
    ];

    /// Returns the declaration of one of raftgate's own kinds.
    pub(crate) fn own_type(self) -> Option<ObjectType> {
        match self {
            Self::RequestPolicy => Some(ObjectType::RequestPolicy),
            Self::BackendPolicy => Some(ObjectType::BackendPolicy),
            Self::Consumer => Some(ObjectType::Consumer),
            _ => None,
        }
    }

    /// Returns the kind that a policy's target names, even in another letter case.
    pub(crate) fn of_target(name: &str) -> Option<ObjectKind> {
        let mut all = Self::OF_GATEWAYS
            .into_iter()
            .chain([Self::Service, Self::Ingress]);
        all.find(|kind| kind.to_string().eq_ignore_ascii_case(name))
    }

    pub(crate) fn group(self) -> &'static str {
        match self {
            Self::Service
            | Self::Namespace
            | Self::Secret
            | Self::LabelledSecret
            | Self::ConfigMap
            | Self::Node
            | Self::Event => "",
            Self::Ingress | Self::IngressClass => "networking.k8s.io",
            Self::EndpointSlice => "discovery.k8s.io",
            Self::RequestPolicy | Self::BackendPolicy | Self::Consumer => OBJECT_GROUP,
            _ => GATEWAY_GROUP,
        }
    }

    /// Returns the versions that can be read, newest first.
    pub(super) fn versions(self) -> &'static [&'static str] {
        match self {
            Self::ReferenceGrant => &["v1", "v1beta1"],
            Self::TLSRoute => &["v1", "v1alpha3", "v1alpha2"],
            Self::TCPRoute | Self::UDPRoute => &["v1", "v1alpha2"],
            Self::BackendTLSPolicy => &["v1", "v1alpha3"],
            _ => &["v1"],
        }
    }

    pub(crate) fn is_namespaced(self) -> bool {
        !matches!(
            self,
            Self::GatewayClass | Self::IngressClass | Self::Namespace | Self::Node
        )
    }

    /// Returns true if the controller writes the status, so that it is no input.
    pub(super) fn has_our_status(self) -> bool {
        matches!(self.group(), GATEWAY_GROUP | OBJECT_GROUP) || self == Self::Ingress
    }

    /// Returns true if the objects become routes.
    pub(crate) fn has_routes(self) -> bool {
        self.route().is_some() || self == Self::Ingress
    }

    /// Returns the kind of resource that a route becomes.
    pub(crate) fn route(self) -> Option<Kind> {
        match self {
            Self::HTTPRoute => Some(Kind::Route),
            Self::GRPCRoute => Some(Kind::GrpcRoute),
            Self::TLSRoute => Some(Kind::TlsRoute),
            Self::TCPRoute => Some(Kind::TcpRoute),
            Self::UDPRoute => Some(Kind::UdpRoute),
            _ => None,
        }
    }

    /// Returns the path of the objects in `namespace`, or in all namespaces if that is empty.
    pub(super) fn path(self, version: &str, namespace: &str) -> String {
        let root = match self.group() {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        };
        let plural = match self {
            Self::GatewayClass | Self::IngressClass | Self::Ingress => {
                format!("{self}es").to_lowercase()
            }
            _ => format!("{self}s")
                .to_lowercase()
                .replace("policys", "policies"),
        };
        match namespace {
            "" => format!("{root}/{plural}"),
            _ => format!("{root}/namespaces/{namespace}/{plural}"),
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LabelledSecret => f.write_str("Secret"),
            _ => fmt::Debug::fmt(self, f),
        }
    }
}
