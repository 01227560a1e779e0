//! Finds the addresses of host names.
//!
//! [`Resolver::look_up`] reads the hosts file and asks the DNS servers of `resolv.conf`, with its search list. [`look_up_by_system`] asks the
//! operating system, which may know more sources, and blocks a thread.
//!
//! Servers are asked over UDP and, if the response may be incomplete, over TCP: Consul gives three addresses over UDP, however many there are,
//! and does not mark the response as truncated. Each of these queries has a connection of its own, because dnsmasq answers all queries of one
//! connection by what it knew when it was opened.

mod records;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::{Duration, SystemTime};

use hickory_resolver::config::{
    LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts, ServerOrderingStrategy,
};
use hickory_resolver::lookup_ip::LookupIp;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use hickory_resolver::{Hosts, TokioResolver};
use thiserror::Error;

pub(crate) use self::records::{RecordResolver, RecordSource, Records, ServiceRecord};

/// What the resolver is made of.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
/// How long a connection and a response over TCP may take.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// From so many addresses on a response over UDP may be incomplete.
const ADDRESSES_OVER_UDP: usize = 3;
/// Queries in flight on one connection.
const QUERIES_MAX: usize = 512;
/// How long addresses from the hosts file are valid: it is read again when it changes.
const HOSTS_TTL: Duration = Duration::from_secs(60);

/// The addresses of a name, sorted, at least one, and how long they are valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Each once.
    pub(crate) addresses: Vec<IpAddr>,
    /// The least TTL of the records.
    pub(crate) ttl: Duration,
}

/// Why a name has no addresses.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum LookupError {
    /// A server says that there are none.
    #[error("the name does not exist or has no address")]
    NotFound,
    /// Nobody knows.
    #[error("{0}")]
    Failed(String),
}

/// Looks up names by the files of one moment. It runs on the runtime that it is used on.
pub(crate) struct Resolver {
    hosts: Hosts,
    udp: TokioResolver,
    /// For resolvers of one query each.
    tcp: (ResolverConfig, ResolverOpts),
    stamps: [Option<SystemTime>; 2],
}

impl Resolver {
    /// Reads the system's files. What is missing or malformed in them is missing here.
    ///
    /// # Errors
    ///
    /// The resolver cannot be made.
    pub(crate) fn from_system() -> Result<Resolver, NetError> {
        // Before the files are read: a change after that is noticed.
        let stamps = stamps();
        let (config, mut options) = read_system_conf().unwrap_or_else(|error| {
            tracing::warn!(%error, "/etc/resolv.conf is not usable: host names are looked up in /etc/hosts and by the system only");
            (ResolverConfig::from_parts(None, Vec::new(), Vec::new()), ResolverOpts::default())
        });
        // Whoever asks decides when to ask again.
        options.cache_size = 0;
        options.use_hosts_file = ResolveHosts::Never;
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        options.server_ordering_strategy = ServerOrderingStrategy::UserProvidedOrder;
        options.num_concurrent_reqs = 1;
        options.max_active_requests = QUERIES_MAX;
        let (domain, search, servers) = config.into_parts();
        let with = |server: fn(IpAddr) -> NameServerConfig| {
            let servers = servers.iter().map(|known| server(known.ip)).collect();
            ResolverConfig::from_parts(domain.clone(), search.clone(), servers)
        };
        let mut tcp_options = options.clone();
        tcp_options.timeout = TCP_TIMEOUT.min(options.timeout);
        tcp_options.attempts = 1;
        Ok(Resolver {
            hosts: Hosts::from_system().unwrap_or_default(),
            udp: resolver(with(NameServerConfig::udp), options)?,
            tcp: (with(NameServerConfig::tcp), tcp_options),
            stamps,
        })
    }

    /// Whether the files have changed since.
    pub(crate) fn is_outdated(&self) -> bool {
        self.stamps != stamps()
    }

    /// The addresses of `host`.
    ///
    /// # Errors
    ///
    /// There are none, or no server says what they are.
    pub(crate) async fn look_up(&self, host: &str) -> Result<Answer, LookupError> {
        if host.eq_ignore_ascii_case("localhost") {
            // Whatever the hosts file has: a server may listen at either.
            return Ok(Answer { addresses: vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], ttl: HOSTS_TTL });
        }
        if let Some(addresses) = self.look_up_in_hosts(host) {
            return Ok(Answer { addresses, ttl: HOSTS_TTL });
        }
        let found = answer(self.udp.lookup_ip(host).await);
        let is_complete = match &found {
            Ok(found) => found.addresses.len() < ADDRESSES_OVER_UDP,
            Err(LookupError::NotFound) => true,
            // Truncated, or the way for UDP is closed.
            Err(LookupError::Failed(_)) => false,
        };
        if is_complete {
            return found;
        }
        let (config, options) = self.tcp.clone();
        match resolver(config, options) {
            Ok(resolver) => answer(resolver.lookup_ip(host).await).or(found),
            Err(_) => found,
        }
    }

    /// A name that stands there is not asked for elsewhere, whichever address families it has.
    fn look_up_in_hosts(&self, host: &str) -> Option<Vec<IpAddr>> {
        let name = Name::from_utf8(host).ok()?;
        let of_type = |kind| self.hosts.lookup_static_host(&Query::query(name.clone(), kind));
        let found = [of_type(RecordType::A), of_type(RecordType::AAAA)].into_iter().flatten();
        let addresses =
            found.flat_map(|lookup| lookup.answers().iter().filter_map(|record| record.data.ip_addr()).collect::<Vec<_>>());
        Some(sorted(addresses)).filter(|addresses| !addresses.is_empty())
    }
}

fn resolver(config: ResolverConfig, options: ResolverOpts) -> Result<TokioResolver, NetError> {
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).with_options(options).build()
}

fn answer(found: Result<LookupIp, NetError>) -> Result<Answer, LookupError> {
    match found {
        Ok(found) => {
            let ttl = found.as_lookup().answers().iter().map(|record| record.ttl).min().unwrap_or(0);
            let addresses = sorted(found.iter());
            if addresses.is_empty() {
                Err(LookupError::NotFound)
            } else {
                Ok(Answer { addresses, ttl: Duration::from_secs(ttl.into()) })
            }
        }
        Err(NetError::Dns(DnsError::NoRecordsFound(none)))
            if matches!(none.response_code, ResponseCode::NXDomain | ResponseCode::NoError) =>
        {
            Err(LookupError::NotFound)
        }
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
            Err(LookupError::Failed(format!("the DNS server responded with {}", none.response_code)))
        }
        Err(error) => Err(LookupError::Failed(error.to_string())),
    }
}

/// The addresses that the operating system finds for `host`.
///
/// # Errors
///
/// It finds none, or gives up.
pub(crate) async fn look_up_by_system(host: &str) -> io::Result<Vec<IpAddr>> {
    let found = tokio::net::lookup_host((host, 0)).await?;
    Ok(sorted(found.map(|address| address.ip())))
}

/// Without those that this machine has no route to, as long as there are others: many machines have no IPv6.
pub(crate) fn routable(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let reachable: Vec<IpAddr> = addresses.iter().copied().filter(|address| has_route(*address)).collect();
    if reachable.is_empty() { addresses } else { reachable }
}

/// Asks the routing table; nothing is sent.
fn has_route(address: IpAddr) -> bool {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((address, 9))).is_ok()
}

fn sorted(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = addresses.collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

fn stamps() -> [Option<SystemTime>; 2] {
    FILES.map(|file| fs::metadata(file).and_then(|file| file.modified()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_hosts_file_and_the_system_know_this_machine() {
        let resolver = Resolver::from_system().unwrap();
        assert!(!resolver.is_outdated());
        let found = resolver.look_up("localhost").await.unwrap();
        assert!(!found.addresses.is_empty() && found.addresses.iter().all(IpAddr::is_loopback), "{found:?}");
        let found = look_up_by_system("localhost").await.unwrap();
        assert!(!found.is_empty() && found.iter().all(IpAddr::is_loopback), "{found:?}");
    }

    #[test]
    fn addresses_without_a_route_go_as_long_as_there_are_others() {
        let here = IpAddr::from(Ipv4Addr::LOCALHOST);
        // An address that the system lets nobody send to.
        let nowhere = IpAddr::from(Ipv4Addr::new(240, 0, 0, 1));
        let is_without_route = !has_route(nowhere);
        assert_eq!(routable(vec![here, nowhere]).len(), if is_without_route { 1 } else { 2 });
        assert_eq!(routable(vec![nowhere]), [nowhere]);
    }
}
