//! The spec of a `Discovery` (a service registry), and the `discovery` field of a service.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use serde_json::Value;

use crate::Name;
use crate::spec::ServiceTls;
use crate::spec::{ApiAccess, DockerSpec, Eureka, KubernetesSpec, Secret};

/// A service registry and the settings for using its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySpec {
    /// The registry's type and connection settings.
    pub registry: Registry,
    /// The conditions for temporarily keeping instances that the registry no longer lists.
    pub guard: DropGuard,
    /// A template that generates a route for each service in the registry.
    pub routes: Option<RouteTemplate>,
}

/// The template for generated routes. `{service}` is replaced by the service's name in the
/// registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTemplate {
    /// Name patterns for the services that get a route. `*` matches any text.
    pub include: Vec<String>,
    /// Name patterns for the services that do not get a route, even if they match `include`.
    pub exclude: Vec<String>,
    /// Tags that an instance must have for its service to get a route.
    pub tags: Vec<String>,
    /// Metadata that an instance must have for its service to get a route.
    pub metadata: BTreeMap<String, String>,
    /// The hostnames of the route. An empty list matches all hosts.
    pub hostnames: Vec<String>,
    /// The path prefix of the route.
    pub path: String,
    /// Whether the path prefix is kept in the request that is sent to the service.
    pub keep_prefix: bool,
    /// Whether the service gets the removed prefix in `X-Forwarded-Prefix`.
    pub send_prefix: bool,
    /// Whether the removed prefix is restored in `Location` and cookie paths.
    pub restore_prefix: bool,
    /// How long a route is kept after its service disappears from the registry.
    pub forget_after: Duration,
    /// The spec of the generated services, without endpoints.
    pub service: Value,
}

impl RouteTemplate {
    /// Returns true if services must opt in to getting a route through instance tags or metadata.
    pub fn is_opt_in(&self) -> bool {
        !self.tags.is_empty() || !self.metadata.is_empty()
    }

    /// Returns true if the service name matches `include` and not `exclude`.
    pub fn includes(&self, service: &str) -> bool {
        let matches_any = |patterns: &[String]| {
            patterns
                .iter()
                .any(|pattern| matches_glob(pattern, service))
        };
        matches_any(&self.include) && !matches_any(&self.exclude)
    }
}

/// Returns true if `text` matches `pattern`, in which `*` matches any text.
fn matches_glob(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        // The earliest match leaves the most text for the remaining parts.
        let Some((_, after)) = text
            .split_once(part)
            .filter(|_| !part.is_empty())
            .or(part.is_empty().then_some(("", text)))
        else {
            return false;
        };
        text = after;
    }
    text.ends_with(last)
}

/// The type of a registry, with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Registry {
    /// HashiCorp Consul.
    Consul(Consul),
    /// etcd 3.4 and later.
    Etcd(Etcd),
    /// Nacos 2.0 and later.
    Nacos(Nacos),
    /// DNS names with A, AAAA or SRV records.
    Dns(Dns),
    /// Netflix Eureka.
    Eureka(Eureka),
    /// The API server of a Kubernetes cluster.
    Kubernetes(Box<KubernetesSpec>),
    /// The Docker engines of the nodes.
    Docker(DockerSpec),
}

/// The addresses of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryServers {
    /// The addresses, which are tried in turn. Never empty.
    pub addresses: Vec<ServerAddress>,
    /// The TLS settings for `https` addresses.
    pub tls: Arc<ServiceTls>,
}

/// An address of the form `http://host:port` or `https://host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerAddress {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// A hostname or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The settings for Consul, which can be reached through any of its agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consul {
    /// The addresses of Consul agents or servers.
    pub servers: RegistryServers,
    /// The Consul ACL token.
    pub token: Option<Secret>,
    /// The datacenter. Defaults to the agent's datacenter.
    pub datacenter: Option<String>,
    /// The namespace (Consul Enterprise only).
    pub namespace: Option<String>,
    /// The admin partition (Consul Enterprise only).
    pub partition: Option<String>,
    /// Whether servers that have lost contact with Consul's leader may respond.
    pub is_stale_allowed: bool,
}

/// The settings for a registry that is stored in etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Etcd {
    /// The addresses of the etcd members.
    pub servers: RegistryServers,
    /// The username and password.
    pub login: Option<(String, Secret)>,
    /// The key prefix that precedes a service's name.
    pub prefix: String,
    /// The format of keys and values.
    pub format: EtcdFormat,
}

/// The format in which services register in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EtcdFormat {
    /// The address is in the value, whose format is detected automatically.
    #[default]
    Auto,
    /// The address is in the key: `.../{version}/{host:port,...}`.
    GoFrame,
}

/// The settings for a Nacos registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nacos {
    /// The addresses of the Nacos members, with their HTTP ports. The gRPC port is the HTTP port
    /// plus 1,000.
    pub servers: RegistryServers,
    /// The username and password.
    pub login: Option<(String, Secret)>,
    /// The id of the namespace.
    pub namespace: String,
    /// The service group.
    pub group: String,
}

/// The settings for discovery through DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dns {
    /// The DNS servers. If empty, the system's resolvers are used.
    pub servers: Vec<SocketAddr>,
    /// How long an address stays in use after the last response that contained it.
    pub keep: Duration,
    /// The settings for DNS over TLS (RFC 7858). If this or `key` is set, `servers` must not be
    /// empty.
    pub tls: Option<Arc<ServiceTls>>,
    /// The key used to sign queries and verify responses.
    pub key: Option<DnsKey>,
    /// Whether all names are looked up as SRV records, not only those that start with `_`.
    pub is_always_srv: bool,
}

/// A TSIG key (RFC 8945).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsKey {
    /// The key's name on the DNS server.
    pub name: hickory_proto::rr::Name,
    /// The algorithm, an HMAC with SHA-2.
    pub algorithm: TsigAlgorithm,
    /// The shared secret, in base64.
    pub secret: Secret,
}

/// Settings that protect services if a registry loses its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropGuard {
    /// The percentage of a service's instances that must disappear within a minute before the guard
    /// holds them. At 100, instances are held only if the list becomes empty.
    pub max_drop_percent: u32,
    /// How long to hold the instances. Zero disables the guard.
    pub hold: Duration,
}

/// The settings that select a service's instances from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceDiscovery {
    /// The `Discovery` resource.
    pub source: Name,
    /// The service's name in the registry. Defaults to the name of the `Service`.
    pub service: Option<String>,
    /// Tags that an instance must have.
    pub tags: Vec<String>,
    /// Metadata that an instance must have.
    pub metadata: BTreeMap<String, String>,
    /// A port that overrides the instance's port.
    pub port: Option<u16>,
}

impl DropGuard {
    /// The default settings.
    pub const DEFAULT: DropGuard = DropGuard {
        max_drop_percent: 50,
        hold: Duration::from_secs(60),
    };
}

impl Registry {
    /// Returns the value of the `type` field.
    pub fn type_name(&self) -> &'static str {
        match self {
            Registry::Consul(_) => "Consul",
            Registry::Etcd(_) => "Etcd",
            Registry::Nacos(_) => "Nacos",
            Registry::Dns(_) => "DNS",
            Registry::Eureka(_) => "Eureka",
            Registry::Kubernetes(_) => "Kubernetes",
            Registry::Docker(_) => "Docker",
        }
    }

    /// Returns the registry's secrets, each with the name of its field.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &Secret)> {
        let (field, secret) = match self {
            Registry::Consul(consul) => ("token", consul.token.as_ref()),
            Registry::Etcd(etcd) => (
                "password",
                etcd.login.as_ref().map(|(_, password)| password),
            ),
            Registry::Nacos(nacos) => (
                "password",
                nacos.login.as_ref().map(|(_, password)| password),
            ),
            Registry::Dns(dns) => ("keySecret", dns.key.as_ref().map(|key| &key.secret)),
            Registry::Eureka(eureka) => (
                "password",
                eureka.login.as_ref().map(|(_, password)| password),
            ),
            Registry::Kubernetes(cluster) => match &cluster.access {
                ApiAccess::Direct(_, token) => ("token", token.as_ref()),
                _ => ("token", None),
            },
            Registry::Docker(_) => ("", None),
        };
        secret.map(|secret| (field, secret)).into_iter()
    }

    /// Returns the registry's addresses, if it has the field `addresses`.
    pub fn servers(&self) -> Option<&RegistryServers> {
        match self {
            Registry::Consul(consul) => Some(&consul.servers),
            Registry::Etcd(etcd) => Some(&etcd.servers),
            Registry::Nacos(nacos) => Some(&nacos.servers),
            Registry::Eureka(eureka) => Some(&eureka.servers),
            Registry::Kubernetes(cluster) => match &cluster.access {
                ApiAccess::Direct(servers, _) => Some(servers),
                _ => None,
            },
            Registry::Dns(_) | Registry::Docker(_) => None,
        }
    }
}

impl Dns {
    /// Returns true if `name` is looked up as SRV records, which include a port, instead of A and
    /// AAAA records.
    pub fn is_srv_name(name: &str) -> bool {
        name.starts_with('_')
    }
}

impl ServiceDiscovery {
    /// Returns the service's name in the registry. `own` is the name of the `Service`.
    pub fn service_name<'a>(&'a self, own: &'a Name) -> &'a str {
        self.service.as_deref().unwrap_or(own.as_str())
    }
}

impl ServerAddress {
    /// Returns the server of an `http` or `https` URL.
    pub fn of_url(url: &http::Uri) -> Option<ServerAddress> {
        let (is_tls, default_port) = match url.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let host = url.host().filter(|host| !host.is_empty())?;
        let has_port = !url.authority()?.as_str().ends_with(host);
        Some(ServerAddress {
            is_tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: if has_port {
                url.port_u16()?
            } else {
                default_port
            },
        })
    }

    /// Returns true for TLS and for loopback, where others can neither read nor forge messages.
    pub fn is_private(&self) -> bool {
        let is_loopback = |ip: std::net::IpAddr| ip.is_loopback();
        self.is_tls || self.host == "localhost" || self.host.parse().is_ok_and(is_loopback)
    }

    /// Returns the address as `host:port`.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            if self.is_tls { "https" } else { "http" },
            self.authority()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::matches_glob;

    #[test]
    fn patterns_have_any_number_of_stars() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*", "ab", true),
            ("*b", "ab", true),
            ("a*c", "abbc", true),
            ("a*a", "a", false),
            ("a*b*c", "aXbYc", true),
            ("a*b*c", "aXcYb", false),
            ("**", "x", true),
        ] {
            assert_eq!(matches_glob(pattern, text), expected, "{pattern} {text}");
        }
    }
}
