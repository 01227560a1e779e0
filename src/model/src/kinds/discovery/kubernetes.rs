//! A `Discovery` of type Kubernetes.

use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde_json::Value;

use super::ingress::{self, IngressSettings};
use super::parse::{TYPES, servers, text};
use crate::kinds::listener::{proxy_senders, proxy_senders_field};
use crate::kinds::policy::networks::parse_network;
use crate::managed::{self, Grants, namespace};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Type, host};
use crate::spec::{RegistryServers, Secret, http3_obstacle};

const TEXT: Type = Type::Text(1..=253);
const VIAS: [(&str, Via); 3] = [
    ("Pod", Via::Pod),
    ("NodePort", Via::NodePort),
    ("LoadBalancer", Via::LoadBalancer),
];
/// Each mode, with whether a Gateway gets a Service.
const MODES: [(&str, bool); 2] = [("Service", true), ("Shared", false)];
const SERVICE_TYPES: [(&str, &str); 3] = [
    ("LoadBalancer", "LoadBalancer"),
    ("NodePort", "NodePort"),
    ("ClusterIP", "ClusterIP"),
];
const TRAFFIC_POLICIES: [(&str, &str); 2] = [("Local", "Local"), ("Cluster", "Cluster")];

/// The parsed spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesSpec {
    /// The way to the API server.
    pub access: ApiAccess,
    /// The namespaces to read. If empty, all are read.
    pub namespaces: Vec<String>,
    /// The addresses that become endpoints.
    pub via: Via,
    /// The networks that may contain endpoints. If empty, all may.
    pub allowed_networks: Vec<IpNet>,
    /// The settings of the Gateway API controller, if it runs.
    pub gateway: Option<GatewaySettings>,
    /// The settings of the Ingress controller, if it runs.
    pub ingress: Option<IngressSettings>,
    /// The rights of namespaces, if their policies are read.
    pub policies: Option<Grants>,
    /// The unsupported fields that count as absent, such as `Gateway.spec.defaultScope`.
    pub ignored_fields: Vec<String>,
    /// Whether the controller leaves its resources as they are.
    pub is_paused: bool,
}

/// The address of an API server, and the credentials for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiAccess {
    /// A table in each node's file.
    Named(String),
    /// The servers, and a bearer token.
    Direct(RegistryServers, Option<Secret>),
}

/// The addresses at which the pods of a Service are reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// The pods' own addresses.
    Pod,
    /// The Service's port on the nodes.
    NodePort,
    /// The Service's load balancer.
    LoadBalancer,
}

/// The settings of the Gateway API controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewaySettings {
    /// The `controllerName` of the GatewayClasses, if it is not the default.
    pub controller_name: Option<String>,
    /// The origin of the Gateways' addresses.
    pub mode: GatewayMode,
    /// The namespace and name of the Service whose pods serve the clients.
    pub pods: Option<(String, String)>,
    /// The load balancers.
    pub front: Front,
}

/// The load balancers in front of a controller's listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Front {
    proxy_protocol: bool,
    proxy_protocol_from: Option<Vec<IpNet>>,
    trusted_proxies: Vec<IpNet>,
    /// Whether HTTPS listeners have HTTP/3, so that the load balancers must pass UDP too.
    pub http3: bool,
}

impl Front {
    pub(super) fn fields() -> [Field; 4] {
        [
            Field::new(
                "proxyProtocol",
                Type::Bool,
                "Whether the load balancer starts each connection with a PROXY header.",
            )
            .or(false),
            proxy_senders_field(),
            Field::new(
                "trustedProxies",
                TEXT.list(1024),
                "The networks whose forwarding headers are trusted.",
            ),
            Field::new(
                "http3",
                Type::Bool,
                "Whether HTTPS listeners also serve HTTP/3, on the same port for UDP.",
            )
            .or(false),
        ]
    }

    pub(super) fn parse(object: &Object<'_>, report: &mut Report) -> Option<Front> {
        let proxy_protocol = object.boolean("proxyProtocol", report)?;
        let front = Front {
            trusted_proxies: networks(object, "trustedProxies", report),
            proxy_protocol,
            proxy_protocol_from: proxy_senders(object, proxy_protocol, report),
            http3: object.boolean("http3", report)?,
        };
        if let Some(obstacle) =
            http3_obstacle(Some(&[]), front.proxy_protocol).filter(|_| front.http3)
        {
            object.get("http3")?.fail(report, obstacle);
        }
        Some(front)
    }

    /// Adds the settings to the spec of a `Listener`.
    pub fn write(&self, listener: &mut Value) {
        if self.proxy_protocol {
            listener["proxyProtocol"] = true.into();
        }
        if let Some(senders) = &self.proxy_protocol_from {
            listener["proxyProtocolFrom"] = senders.iter().map(ToString::to_string).collect();
        }
        if self.http3 && listener["protocol"] == "HTTPS" {
            listener["http3"] = true.into();
        }
        let has_headers = listener["protocol"]
            .as_str()
            .is_some_and(|it| it.starts_with("HTTP"));
        // The names of resources contain namespaces and Services.
        if has_headers {
            listener["hideNames"] = true.into();
        }
        if has_headers && !self.trusted_proxies.is_empty() {
            listener["trustedProxies"] = self
                .trusted_proxies
                .iter()
                .map(ToString::to_string)
                .collect();
        }
    }
}

/// The origin of the Gateways' addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayMode {
    /// All Gateways have these addresses, and their ports are bound as they are.
    Shared(Vec<String>),
    /// Each Gateway has a Service.
    Service {
        /// The Service's `type`.
        service_type: &'static str,
        /// The Service's `externalTrafficPolicy`.
        traffic_policy: &'static str,
        /// The Service's `loadBalancerClass`.
        class: Option<String>,
        /// The ports that the pods bind.
        ports: RangeInclusive<u16>,
    },
}

pub(super) fn fields() -> [Field; 10] {
    let [proxy_protocol, proxy_protocol_from, trusted_proxies, http3] = Front::fields();
    let gateway = Type::object([
        Field::new(
            "controllerName",
            TEXT,
            "The name that selects GatewayClasses. Defaults to `raftgate.internal/` and the \
             cluster's name.",
        ),
        Field::new(
            "pods",
            TEXT,
            "The Service whose pods serve the clients, as `NAMESPACE/NAME`.",
        ),
        Field::new(
            "mode",
            Type::choice(&MODES),
            "Whether each Gateway gets a Service, or all share the nodes' addresses. Defaults to \
             `Service` with `pods`.",
        ),
        Field::new(
            "addresses",
            TEXT.list(16),
            "For `Shared`. The IP addresses or hostnames that the Gateways report.",
        ),
        Field::new(
            "serviceType",
            Type::choice(&SERVICE_TYPES),
            "For `Service`. The type of the Services.",
        )
        .or("LoadBalancer"),
        Field::new(
            "loadBalancerClass",
            TEXT,
            "For the type `LoadBalancer`. Kubernetes cannot change it in an existing Service.",
        ),
        Field::new(
            "externalTrafficPolicy",
            Type::choice(&TRAFFIC_POLICIES),
            "For `Service`. `Local` keeps the addresses of clients.",
        )
        .or("Local"),
        Field::new(
            "ports",
            TEXT,
            "For `Service`. The ports that the pods bind, which must be in their `allowed_ports`.",
        )
        .or("10000-19999"),
        proxy_protocol,
        proxy_protocol_from,
        trusted_proxies,
        http3,
    ]);
    [
        Field::new(
            "connection",
            TEXT,
            "The name of a table `[kubernetes.NAME]` in the nodes' files, instead of `addresses`.",
        ),
        Field::new(
            "namespaces",
            TEXT.list(64),
            "The namespaces to read. Defaults to all.",
        ),
        Field::new(
            "via",
            Type::choice(&VIAS),
            "The addresses that become endpoints.",
        )
        .or("Pod"),
        Field::new(
            "allowedNetworks",
            TEXT.list(64),
            "The networks that may contain endpoints. Defaults to all but loopback and link-local \
             addresses.",
        ),
        Field::new("gateway", gateway, "Runs the Gateway API controller."),
        ingress::field(),
        Grants::field(),
        Field::new(
            "ignoreFields",
            TEXT.list(256),
            "The unsupported fields of objects that count as absent, even if they may restrict \
             access, such as `Gateway.spec.defaultScope`.",
        ),
        Field::new(
            "paused",
            Type::Bool,
            "Stops the controllers, so that their resources can be edited. Endpoints are still \
             followed.",
        )
        .or(false),
        managed::field(),
    ]
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<KubernetesSpec> {
    let object = cursor.object(report)?;
    object.tag(&TYPES, report)?;
    let access = access(&object, report);
    let namespaces = object.each(
        "namespaces",
        |it, report| it.read(namespace, report),
        report,
    );
    let allowed_networks = networks(&object, "allowedNetworks", report);
    let via = object.choice("via", &VIAS, report);
    let gateway = object.optional("gateway", |it| gateway(it, report));
    let is_paused = object.boolean("paused", report)?;
    let ingress = object.optional("ingress", |it| ingress::parse(it, report));
    let ignored_fields: Vec<String> = object.each(
        "ignoreFields",
        |it, report| it.read(field_name, report),
        report,
    );
    let has_controller = object.get("gateway").or(object.get("ingress")).is_some();
    if !ignored_fields.is_empty() && !has_controller {
        report.error("/ignoreFields", "needs `gateway` or `ingress`");
    }
    let policies = object.optional("policies", |it| Grants::parse(it, report));
    if object.get("policies").is_some() && !has_controller {
        report.error("/policies", "needs `gateway` or `ingress`");
    }
    if is_paused && !has_controller {
        report.error(
            "/paused",
            "needs `gateway` or `ingress`, because endpoints are always followed",
        );
    }
    Some(KubernetesSpec {
        access: access?,
        namespaces,
        via: via?,
        allowed_networks,
        gateway: gateway?,
        ingress: ingress?,
        policies: policies?,
        ignored_fields,
        is_paused,
    })
}

fn field_name(text: &str) -> Result<String, &'static str> {
    let is_word = |it: &str| {
        !it.is_empty()
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_of_kind = text.starts_with(|it: char| it.is_ascii_uppercase());
    match is_of_kind
        && text.split('.').nth(1) == Some("spec")
        && text.contains(".spec.")
        && text.split('.').all(is_word)
    {
        true => Ok(text.to_owned()),
        false => Err(
            "must be a kind and the path of a field, without indexes, such as \
             \"Gateway.spec.listeners.filters\"",
        ),
    }
}

fn networks(object: &Object<'_>, name: &'static str, report: &mut Report) -> Vec<IpNet> {
    object.each(name, |it, report| it.read(parse_network, report), report)
}

fn access(object: &Object<'_>, report: &mut Report) -> Option<ApiAccess> {
    let Some(connection) = object.get("connection") else {
        if object.get("addresses").is_none() {
            report.error(
                "/connection",
                "is required, unless `addresses` names the API server",
            );
            return None;
        }
        let token = object.optional("token", |it| secret(it, report));
        return Some(ApiAccess::Direct(servers(object, 443, report)?, token?));
    };
    for field in ["addresses", "token", "tls"]
        .into_iter()
        .filter_map(|it| object.get(it))
    {
        field.fail(
            report,
            "cannot be combined with `connection`; remove one of them",
        );
    }
    text(&connection, report).map(ApiAccess::Named)
}

fn gateway(cursor: &Cursor<'_>, report: &mut Report) -> Option<GatewaySettings> {
    let object = cursor.object(report)?;
    let controller_name = object.optional("controllerName", |it| it.read(controller_name, report));
    let pods = object.optional("pods", |it| it.read(service_name, report));
    let has_pods = object.get("pods").is_some();
    let has_services = object
        .optional("mode", |it| it.choice(&MODES, report))?
        .unwrap_or(has_pods);
    let (strays, owner): (&[_], _) = match has_services {
        true => (&["addresses"], "Shared"),
        false => (
            &[
                "serviceType",
                "loadBalancerClass",
                "externalTrafficPolicy",
                "ports",
            ],
            "Service",
        ),
    };
    for field in strays.iter().filter_map(|name| object.get(name)) {
        field.fail(report, format!("applies only to `mode` {owner}"));
    }
    let mode = if has_services {
        object.require("pods", report)?;
        let service_type = object.choice("serviceType", &SERVICE_TYPES, report)?;
        let class = |field: &Cursor<'_>| {
            if service_type != "LoadBalancer" {
                field.fail(report, "applies only to `serviceType` LoadBalancer");
            }
            field.string(report).map(str::to_owned)
        };
        GatewayMode::Service {
            service_type,
            class: object.optional("loadBalancerClass", class)?,
            traffic_policy: object.choice("externalTrafficPolicy", &TRAFFIC_POLICIES, report)?,
            ports: object.read("ports", ports, report)?,
        }
    } else {
        GatewayMode::Shared(object.each("addresses", |it, report| it.read(address, report), report))
    };
    Some(GatewaySettings {
        front: Front::parse(&object, report)?,
        controller_name: controller_name?,
        pods: pods?,
        mode,
    })
}

fn controller_name(text: &str) -> Result<String, &'static str> {
    match text.split_once('/') {
        Some((domain, path))
            if host::hostname(domain).is_ok() && !path.is_empty() && !path.contains(' ') =>
        {
            Ok(text.to_owned())
        }
        _ => Err("must be a domain and a path, such as \"raftgate.internal/edge\""),
    }
}

pub(super) fn service_name(text: &str) -> Result<(String, String), &'static str> {
    let parts = text
        .split_once('/')
        .and_then(|(one, other)| namespace(one).ok().zip(namespace(other).ok()));
    parts.ok_or("must be the namespace and name of a Service, such as \"raftgate/raftgate\"")
}

fn ports(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    match text
        .split_once('-')
        .map(|(first, last)| (first.trim().parse(), last.trim().parse()))
    {
        Some((Ok(first @ 1..), Ok(last))) if first <= last => Ok(first..=last),
        _ => Err("must be a range of ports, such as \"10000-19999\""),
    }
}

/// Parses an IP address or a hostname.
pub(super) fn address(text: &str) -> Result<String, String> {
    let ip = text.parse::<std::net::IpAddr>().map(|it| it.to_string());
    ip.or_else(|_| host::hostname(text).map_err(|it| it.to_string()))
}
