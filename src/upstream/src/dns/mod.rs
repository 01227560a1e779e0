//! Resolves hostnames to addresses.
//!
//! [`Resolver::look_up`] reads the hosts file and queries the DNS servers in `resolv.conf`,
//! applying the search list. [`look_up_by_system`] uses the operating system's resolver, which may
//! have more sources but blocks a thread.
//!
//! Servers are queried over UDP, and again over TCP if the response may be incomplete. This is
//! necessary because Consul returns at most three addresses over UDP without marking the response
//! as truncated. Each TCP query uses a new connection, because dnsmasq keeps serving the data that
//! it had when the connection was opened.

mod records;
mod servers;
pub mod signed;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use hickory_resolver::Hosts;
use hickory_resolver::config::{ConnectionConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use itertools::Itertools as _;
use thiserror::Error;

pub use self::records::{RecordResolver, RecordSource, Records};
use self::servers::{QueryError, Transport, query_in_turn};

/// The system files that configure the resolver.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
/// The timeout for connecting and receiving a response over TCP.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// A UDP response with this many addresses may be incomplete.
const ADDRESSES_OVER_UDP: usize = 3;
/// The TTL of addresses from the hosts file. The file is reread whenever it changes.
const HOSTS_TTL: Duration = Duration::from_secs(60);

/// The result of a successful lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The addresses, sorted and without duplicates. Never empty.
    pub(crate) addresses: Vec<IpAddr>,
    /// The lowest TTL of the records.
    pub(crate) ttl: Duration,
}

/// The reason why a lookup returned no addresses.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LookupError {
    /// A server confirmed that the name has no addresses.
    #[error("the name does not exist or has no address")]
    NotFound,
    /// The lookup failed, so the addresses are unknown.
    #[error("{0}")]
    Failed(String),
}

/// A resolver built from a snapshot of the system files. It runs on the caller's runtime.
pub(crate) struct Resolver {
    hosts: Hosts,
    servers: Vec<SocketAddr>,
    search: Vec<Name>,
    /// The minimum number of dots for a name to be tried as is before the search list is applied.
    ndots: usize,
    timeout: Duration,
    udp: Transport,
    tcp: Transport,
    modified_times: [Option<SystemTime>; 2],
}

impl Resolver {
    /// Builds a resolver from the system files, ignoring any that are missing or malformed.
    pub(crate) fn from_system() -> Resolver {
        // Read the modification times first, so that a concurrent change is noticed later.
        let modified_times = modified_times();
        let (config, options) = read_system_conf().unwrap_or_else(|error| {
            tracing::warn!(%error, "/etc/resolv.conf is not usable; resolving hostnames only via /etc/hosts and \
                 the system resolver");
            (ResolverConfig::from_parts(None, Vec::new(), Vec::new()), ResolverOpts::default())
        });
        Resolver::new(
            &config,
            &options,
            Hosts::from_system().unwrap_or_default(),
            modified_times,
        )
    }

    fn new(
        config: &ResolverConfig,
        options: &ResolverOpts,
        hosts: Hosts,
        modified_times: [Option<SystemTime>; 2],
    ) -> Resolver {
        Resolver {
            hosts,
            servers: config
                .name_servers()
                .iter()
                .map(|server| SocketAddr::new(server.ip, 53))
                .collect(),
            search: config
                .domain()
                .into_iter()
                .chain(config.search())
                .cloned()
                .collect(),
            ndots: options.ndots,
            timeout: options.timeout,
            udp: Transport::new(ConnectionConfig::udp(), options.clone(), options.timeout),
            tcp: Transport::new(
                ConnectionConfig::tcp(),
                options.clone(),
                TCP_TIMEOUT.min(options.timeout),
            ),
            modified_times,
        }
    }

    /// Returns true if the system files have changed since they were read.
    pub(crate) fn is_outdated(&self) -> bool {
        self.modified_times != modified_times()
    }

    /// Returns the addresses of `host`.
    ///
    /// # Errors
    ///
    /// Returns an error if the name has no addresses, or if no server responds successfully.
    pub(crate) async fn look_up(&self, host: &str) -> Result<Answer, LookupError> {
        if host.eq_ignore_ascii_case("localhost") {
            // Ignore the hosts file, because a local server may listen on either address.
            return Ok(Answer {
                addresses: vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
                ttl: HOSTS_TTL,
            });
        }
        if let Some(addresses) = self.look_up_in_hosts(host) {
            return Ok(Answer {
                addresses,
                ttl: HOSTS_TTL,
            });
        }
        let name =
            Name::from_str_relaxed(host).map_err(|error| LookupError::Failed(error.to_string()))?;
        let candidates = self.candidates(name);
        let Records { found, ttl } = query_in_turn(&self.servers, self.timeout, |server| {
            self.search_at(server, &candidates)
        })
        .await?;
        if found.is_empty() {
            Err(LookupError::NotFound)
        } else {
            Ok(Answer {
                addresses: found,
                ttl,
            })
        }
    }

    /// Returns the absolute names that `name` may expand to, in the order specified by
    /// resolv.conf(5).
    fn candidates(&self, mut name: Name) -> Vec<Name> {
        if name.is_fqdn() {
            return vec![name];
        }
        let mut candidates: Vec<Name> = self
            .search
            .iter()
            .filter_map(|domain| name.clone().append_domain(domain).ok())
            .collect();
        let position = if usize::from(name.num_labels()) > self.ndots {
            0
        } else {
            candidates.len()
        };
        name.set_fqdn(true);
        candidates.insert(position, name);
        candidates.into_iter().unique().collect()
    }

    /// Returns the addresses of the first candidate that has any. The result is empty only if the
    /// server confirms that no candidate has an address in either family.
    async fn search_at(
        &self,
        server: SocketAddr,
        candidates: &[Name],
    ) -> Result<Records<IpAddr>, QueryError> {
        let mut first_error = None;
        for name in candidates {
            let (ipv4, ipv6) = tokio::join!(
                self.query(server, name, RecordType::A),
                self.query(server, name, RecordType::AAAA)
            );
            let (mut families, errors): (Vec<_>, Vec<_>) =
                [ipv4, ipv6].into_iter().partition_result();
            families.retain(|records| records.found.iter().any(|data| data.ip_addr().is_some()));
            if let Some(ttl) = families.iter().map(|records| records.ttl).min() {
                let addresses = families
                    .iter()
                    .flat_map(|records| &records.found)
                    .filter_map(RData::ip_addr);
                return Ok(Records {
                    found: sorted(addresses),
                    ttl,
                });
            }
            first_error = first_error.or(errors.into_iter().next());
        }
        first_error.map_or(
            Ok(Records {
                found: Vec::new(),
                ttl: Duration::ZERO,
            }),
            Err,
        )
    }

    async fn query(
        &self,
        server: SocketAddr,
        name: &Name,
        kind: RecordType,
    ) -> Result<Records<RData>, QueryError> {
        let over_udp = self.udp.query(server, name, kind).await;
        let needs_tcp = match &over_udp {
            Ok(records) => {
                records.found.iter().filter_map(RData::ip_addr).count() >= ADDRESSES_OVER_UDP
            }
            // The response was truncated, or UDP is blocked.
            Err(error) => matches!(error, QueryError::Transport(_)),
        };
        if needs_tcp {
            self.tcp.query(server, name, kind).await.or(over_udp)
        } else {
            over_udp
        }
    }

    /// Looks up `host` in the hosts file. A name found there is not sent to DNS, even if the file
    /// lists addresses for only one family.
    fn look_up_in_hosts(&self, host: &str) -> Option<Vec<IpAddr>> {
        let name = Name::from_str_relaxed(host).ok()?;
        let of_type = |kind| {
            self.hosts
                .lookup_static_host(&Query::query(name.clone(), kind))
        };
        let found = [of_type(RecordType::A), of_type(RecordType::AAAA)]
            .into_iter()
            .flatten();
        let addresses = found.flat_map(|lookup| {
            lookup
                .answers()
                .iter()
                .filter_map(|record| record.data.ip_addr())
                .collect::<Vec<_>>()
        });
        Some(sorted(addresses)).filter(|addresses| !addresses.is_empty())
    }
}

/// Returns the addresses of `host` from the operating system's resolver.
///
/// # Errors
///
/// Returns an error if the name has no addresses or the lookup fails.
pub(crate) async fn look_up_by_system(host: &str) -> io::Result<Vec<IpAddr>> {
    let found = tokio::net::lookup_host((host, 0)).await?;
    Ok(sorted(found.map(|address| address.ip())))
}

/// Removes the addresses that this machine has no route to, unless none would remain. This matters
/// because many machines have no IPv6 connectivity.
pub(crate) fn routable(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let reachable: Vec<IpAddr> = addresses
        .iter()
        .copied()
        .filter(|address| has_route(*address))
        .collect();
    if reachable.is_empty() {
        addresses
    } else {
        reachable
    }
}

/// Checks the routing table for `address`, without sending a packet.
fn has_route(address: IpAddr) -> bool {
    let any: IpAddr = if address.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect((address, 9)))
        .is_ok()
}

fn sorted(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = addresses.collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

fn modified_times() -> [Option<SystemTime>; 2] {
    FILES.map(|file| fs::metadata(file).and_then(|file| file.modified()).ok())
}
