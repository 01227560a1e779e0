//! Records as DNS servers have them: names are absolute, and neither the hosts file nor a search list counts.
//!
//! Servers are asked over TCP first, because a response over UDP may lack records without saying so.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use itertools::Itertools as _;

use super::{LookupError, TCP_TIMEOUT, resolver, sorted};

/// What a server says, and for how long; nothing if there are no such records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Records<T> {
    /// Without an order.
    pub(crate) found: Vec<T>,
    /// The least TTL.
    pub(crate) ttl: Duration,
}

/// Where a service runs (RFC 2782).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceRecord {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    pub(crate) target: String,
}

/// A way to ask DNS servers.
pub(crate) trait RecordSource {
    /// The records of an absolute name, with the aliases that lead to them.
    async fn query(&self, name: Name, record_type: RecordType) -> Result<Records<RData>, LookupError>;

    /// Addresses of one family.
    ///
    /// # Errors
    ///
    /// No server knows.
    async fn addresses(&self, name: &str, is_ipv6: bool) -> Result<Records<IpAddr>, LookupError> {
        let record_type = if is_ipv6 { RecordType::AAAA } else { RecordType::A };
        let records = self.ask(name, record_type, |data| data.ip_addr()).await?;
        Ok(Records { found: sorted(records.found.into_iter()), ttl: records.ttl })
    }

    /// Where the service of this name runs.
    ///
    /// # Errors
    ///
    /// No server knows.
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
        self.ask(name, RecordType::SRV, read).await
    }

    async fn ask<T>(
        &self,
        name: &str,
        record_type: RecordType,
        read: impl Fn(&RData) -> Option<T>,
    ) -> Result<Records<T>, LookupError> {
        let mut name = Name::from_utf8(name).map_err(|_| {
            let advice = if name.contains(':') { ": a port belongs in `port`" } else { "" };
            LookupError::Failed(format!("not a DNS name{advice}"))
        })?;
        name.set_fqdn(true);
        let Records { found, ttl } = self.query(name, record_type).await?;
        Ok(Records { found: found.iter().filter_map(read).collect(), ttl })
    }
}

/// Asks for records. It runs on the runtime that it is used on.
pub(crate) struct RecordResolver {
    tcp: ResolverConfig,
    udp: ResolverConfig,
    options: ResolverOpts,
    servers: Vec<SocketAddr>,
}

impl RecordResolver {
    /// Asks `servers`, or those of the system if there are none.
    ///
    /// # Errors
    ///
    /// The system names no servers.
    pub(crate) fn new(servers: &[SocketAddr]) -> io::Result<RecordResolver> {
        let servers = match servers {
            [] => {
                let (config, _) = read_system_conf().map_err(io::Error::other)?;
                config.name_servers().iter().map(|server| SocketAddr::new(server.ip, 53)).collect()
            }
            named => named.to_vec(),
        };
        if servers.is_empty() {
            return Err(io::Error::other("/etc/resolv.conf names no server"));
        }
        let mut options = ResolverOpts::default();
        options.cache_size = 0;
        options.use_hosts_file = ResolveHosts::Never;
        options.attempts = 1;
        options.timeout = TCP_TIMEOUT;
        options.num_concurrent_reqs = 1;
        let with = |connection: fn() -> ConnectionConfig| {
            let server = |address: &SocketAddr| {
                let (mut server, mut connection) = (NameServerConfig::udp(address.ip()), connection());
                connection.port = address.port();
                server.connections = vec![connection];
                server
            };
            ResolverConfig::from_parts(None, Vec::new(), servers.iter().map(server).collect())
        };
        Ok(RecordResolver { tcp: with(ConnectionConfig::tcp), udp: with(ConnectionConfig::udp), options, servers })
    }
}

impl RecordSource for RecordResolver {
    async fn query(&self, name: Name, record_type: RecordType) -> Result<Records<RData>, LookupError> {
        // A connection for each query, as `Resolver` has.
        let over = async |config: &ResolverConfig| -> Result<Lookup, NetError> {
            resolver(config.clone(), self.options.clone())?.lookup(name.clone(), record_type).await
        };
        let mut answer = over(&self.tcp).await;
        if let Err(error) = &answer
            && !matches!(error, NetError::Dns(DnsError::NoRecordsFound(_)))
        {
            // The way for TCP may be closed.
            answer = over(&self.udp).await;
        }
        match answer {
            Ok(found) => {
                let ttl = found.answers().iter().map(|record| record.ttl).min().unwrap_or(0);
                let found = found.answers().iter().map(|record| record.data.clone()).collect();
                Ok(Records { found, ttl: Duration::from_secs(ttl.into()) })
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(none)))
                if matches!(none.response_code, ResponseCode::NXDomain | ResponseCode::NoError) =>
            {
                let ttl = Duration::from_secs(none.negative_ttl.unwrap_or(0).into());
                Ok(Records { found: Vec::new(), ttl })
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
                Err(LookupError::Failed(format!("the DNS server responded with {}", none.response_code)))
            }
            Err(error) => Err(LookupError::Failed(format!("{}: {error}", self.servers.iter().join(", ")))),
        }
    }
}
