//! `Discovery`: a service registry, and what a service takes from one.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use serde_json::Value;

use super::secret::Secret;
use super::tls::ServiceTls;
use crate::model::Name;

/// A service registry, and how its answers are used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySpec {
    /// Which registry.
    pub registry: Registry,
    /// When instances that the registry no longer lists are kept for a while.
    pub guard: DropGuard,
    /// Makes a route for every service that the registry lists.
    pub routes: Option<RouteTemplate>,
}

/// What the routes look like that are made by themselves. `{service}` stands for the name in the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTemplate {
    /// Names that get one; `*` stands for any text.
    pub include: Vec<String>,
    /// Names that get none all the same.
    pub exclude: Vec<String>,
    /// Tags that an instance must have for its service to get a route.
    pub tags: Vec<String>,
    /// Metadata that it must have.
    pub metadata: BTreeMap<String, String>,
    /// Hosts; none: all.
    pub hostnames: Vec<String>,
    /// What paths begin with.
    pub path: String,
    /// Whether that stays in what is sent to the service.
    pub keep_prefix: bool,
    /// How long a route stays after the registry listed its service last.
    pub forget_after: Duration,
    /// The spec of the services, without endpoints.
    pub service: Value,
}

impl RouteTemplate {
    /// Returns true if services get a route only if their instances ask for it.
    pub fn is_opt_in(&self) -> bool {
        !self.tags.is_empty() || !self.metadata.is_empty()
    }

    /// Whether the service of this name gets a route.
    pub fn includes(&self, service: &str) -> bool {
        let is_any = |patterns: &[String]| patterns.iter().any(|pattern| is_like(pattern, service));
        is_any(&self.include) && !is_any(&self.exclude)
    }
}

/// Whether `text` is `pattern`, in which `*` stands for any text.
fn is_like(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        // The first place leaves the most for the others.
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

/// A registry of one type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Registry {
    /// HashiCorp Consul.
    Consul(Consul),
    /// etcd 3.4 and later.
    Etcd(Etcd),
    /// Nacos 2.0 and later.
    Nacos(Nacos),
    /// Names with A, AAAA or SRV records.
    Dns(Dns),
}

/// The addresses of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryServers {
    /// Tried in turn, at least one.
    pub addresses: Vec<ServerAddress>,
    /// For those with `https`.
    pub tls: Arc<ServiceTls>,
}

/// `http://host:port` or `https://host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerAddress {
    /// Whether it is `https`.
    pub is_tls: bool,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// Consul, through any of its agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consul {
    /// Agents or servers.
    pub servers: RegistryServers,
    /// Of Consul's ACL system.
    pub token: Option<Secret>,
    /// `None`: the agent's.
    pub datacenter: Option<String>,
    /// Of Consul Enterprise.
    pub namespace: Option<String>,
    /// Of Consul Enterprise.
    pub partition: Option<String>,
    /// Whether servers without contact to Consul's leader may answer.
    pub is_stale_allowed: bool,
}

/// Keys and values in etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Etcd {
    /// Members of the cluster.
    pub servers: RegistryServers,
    /// User and password.
    pub login: Option<(String, Secret)>,
    /// What stands before the name of a service in keys.
    pub prefix: String,
    /// How keys and values are written.
    pub format: EtcdFormat,
}

/// How services write themselves into etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EtcdFormat {
    /// The address is in the value; its form is recognised.
    #[default]
    Auto,
    /// The address is in the key: `.../{version}/{host:port,...}`.
    GoFrame,
}

/// Nacos.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nacos {
    /// Members of the cluster, by their HTTP port; gRPC is 1,000 above.
    pub servers: RegistryServers,
    /// User and password.
    pub login: Option<(String, Secret)>,
    /// The id of the namespace.
    pub namespace: String,
    /// The group.
    pub group: String,
}

/// DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dns {
    /// None: those of the system.
    pub servers: Vec<SocketAddr>,
    /// How long an address is used after the last response that had it.
    pub keep: Duration,
    /// For DNS over TLS (RFC 7858). With this or `key` there is at least one server.
    pub tls: Option<Arc<ServiceTls>>,
    /// Signs queries and verifies responses.
    pub key: Option<DnsKey>,
    /// Whether all names are looked up as SRV records, and not only those that start with `_`.
    pub is_always_srv: bool,
}

/// A TSIG key (RFC 8945).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsKey {
    /// As the server knows it.
    pub name: hickory_proto::rr::Name,
    /// One of the HMACs over SHA-2.
    pub algorithm: TsigAlgorithm,
    /// In base64.
    pub secret: Secret,
}

/// Protects from a registry that lost its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropGuard {
    /// If this share of a service's instances or more disappear within a minute, they are kept for a while. 100: only if none is listed.
    pub max_drop_percent: u32,
    /// For how long. Zero: the guard is off.
    pub hold: Duration,
}

/// Which instances a service takes from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceDiscovery {
    /// The `Discovery` resource.
    pub source: Name,
    /// The name in the registry; `None`: that of the `Service`.
    pub service: Option<String>,
    /// Tags that an instance must have.
    pub tags: Vec<String>,
    /// Metadata that it must have.
    pub metadata: BTreeMap<String, String>,
    /// Used in place of the instance's port.
    pub port: Option<u16>,
}

impl DropGuard {
    /// What applies unless the resource says otherwise.
    pub const DEFAULT: DropGuard = DropGuard {
        max_drop_percent: 50,
        hold: Duration::from_secs(60),
    };
}

impl Registry {
    /// The value of `type`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Registry::Consul(_) => "Consul",
            Registry::Etcd(_) => "Etcd",
            Registry::Nacos(_) => "Nacos",
            Registry::Dns(_) => "DNS",
        }
    }

    /// Its secrets, by the field that holds them.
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
        };
        secret.map(|secret| (field, secret)).into_iter()
    }

    /// The addresses that it is reached at, unless it is DNS.
    pub fn servers(&self) -> Option<&RegistryServers> {
        match self {
            Registry::Consul(consul) => Some(&consul.servers),
            Registry::Etcd(etcd) => Some(&etcd.servers),
            Registry::Nacos(nacos) => Some(&nacos.servers),
            Registry::Dns(_) => None,
        }
    }
}

impl Dns {
    /// Whether `name` is looked up as SRV records, which have a port, and not as A and AAAA records.
    pub fn is_srv_name(name: &str) -> bool {
        name.starts_with('_')
    }
}

impl ServiceDiscovery {
    /// The name in the registry, of the `Service` named `own`.
    pub fn service_name<'a>(&'a self, own: &'a Name) -> &'a str {
        self.service.as_deref().unwrap_or(own.as_str())
    }
}

impl ServerAddress {
    /// `host:port`.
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
    use super::is_like;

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
            assert_eq!(is_like(pattern, text), expected, "{pattern} {text}");
        }
    }
}
