//! Raw DNS record lookups. Names are absolute, and neither the hosts file nor a search list
//! applies.
//!
//! Servers are queried over TCP first, because a UDP response may silently omit records.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_resolver::config::{ConnectionConfig, ResolverOpts};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;

use super::servers::{QueryError, Transport, query_in_turn};
use super::{LookupError, TCP_TIMEOUT, sorted};

/// How long to wait for earlier servers after receiving an empty response. The wait is short
/// because most names have no AAAA records, so an unresponsive server would delay every update.
const EMPTY_GRACE: Duration = Duration::from_secs(1);

/// The records in a response, and their TTL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Records<T> {
    /// The records, in no particular order. Empty if the name has no such records.
    pub found: Vec<T>,
    /// The lowest TTL of the records.
    pub ttl: Duration,
}

/// An SRV record, which gives the location of a service (RFC 2782).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRecord {
    pub priority: u16,
    pub weight: u16,
    pub port: u16,
    pub target: String,
}

/// A client that queries DNS servers for records.
#[expect(async_fn_in_trait, reason = "callers name the type")]
pub trait RecordSource {
    /// Returns the records of an absolute name, including the aliases that lead to them.
    async fn query(
        &self,
        name: Name,
        record_type: RecordType,
    ) -> Result<Records<RData>, LookupError>;

    /// Returns the IPv4 or IPv6 addresses of `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if no server responds successfully.
    async fn addresses(&self, name: &str, is_ipv6: bool) -> Result<Records<IpAddr>, LookupError> {
        let record_type = if is_ipv6 {
            RecordType::AAAA
        } else {
            RecordType::A
        };
        let records = self
            .query_as(name, record_type, |data| data.ip_addr())
            .await?;
        Ok(Records {
            found: sorted(records.found.into_iter()),
            ttl: records.ttl,
        })
    }

    /// Returns the SRV records of `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if no server responds successfully.
    async fn services(&self, name: &str) -> Result<Records<ServiceRecord>, LookupError> {
        let read = |data: &RData| match data {
            RData::SRV(record) if !record.target.is_root() => Some(ServiceRecord {
                priority: record.priority,
                weight: record.weight,
                port: record.port,
                target: record.target.to_utf8(),
            }),
            _ => None,
        };
        self.query_as(name, RecordType::SRV, read).await
    }

    /// Returns the records of one type, converted by `read`.
    async fn query_as<T>(
        &self,
        name: &str,
        record_type: RecordType,
        read: impl Fn(&RData) -> Option<T>,
    ) -> Result<Records<T>, LookupError> {
        let mut name = Name::from_str_relaxed(name).map_err(|_| {
            let advice = if name.contains(':') {
                ": a port belongs in `port`"
            } else {
                ""
            };
            LookupError::Failed(format!("not a DNS name{advice}"))
        })?;
        name.set_fqdn(true);
        let Records { found, ttl } = self.query(name, record_type).await?;
        Ok(Records {
            found: found.iter().filter_map(read).collect(),
            ttl,
        })
    }
}

/// A [`RecordSource`] that uses plain TCP and UDP. It runs on the caller's runtime.
pub struct RecordResolver {
    tcp: Transport,
    udp: Transport,
    servers: Vec<SocketAddr>,
}

impl RecordResolver {
    /// Creates a resolver for `servers`, or for the system's servers if the list is empty.
    ///
    /// # Errors
    ///
    /// Returns an error if the system's servers are needed but not configured.
    pub fn new(servers: &[SocketAddr]) -> io::Result<RecordResolver> {
        let servers = match servers {
            [] => {
                let (config, _) = read_system_conf().map_err(io::Error::other)?;
                config
                    .name_servers()
                    .iter()
                    .map(|server| SocketAddr::new(server.ip, 53))
                    .collect()
            }
            named => named.to_vec(),
        };
        if servers.is_empty() {
            return Err(io::Error::other("/etc/resolv.conf lists no servers"));
        }
        let transport =
            |connection| Transport::new(connection, ResolverOpts::default(), TCP_TIMEOUT);
        Ok(RecordResolver {
            tcp: transport(ConnectionConfig::tcp()),
            udp: transport(ConnectionConfig::udp()),
            servers,
        })
    }

    async fn query_at(
        &self,
        server: SocketAddr,
        name: &Name,
        record_type: RecordType,
    ) -> Result<Records<RData>, QueryError> {
        match self.tcp.query(server, name, record_type).await {
            // TCP may be blocked.
            Err(QueryError::Transport(_)) => self.udp.query(server, name, record_type).await,
            result => result,
        }
    }
}

impl RecordSource for RecordResolver {
    async fn query(
        &self,
        name: Name,
        record_type: RecordType,
    ) -> Result<Records<RData>, LookupError> {
        query_in_turn(&self.servers, EMPTY_GRACE, |server| {
            self.query_at(server, &name, record_type)
        })
        .await
    }
}
