//! Finds the addresses of host names.
//!
//! [`Resolver::look_up`] reads the hosts file and asks the DNS servers of `resolv.conf`, with its search list. [`look_up_by_system`] asks the
//! operating system, which may know more sources, and blocks a thread.
//!
//! Servers are asked over UDP and, if the response may be incomplete, over TCP: Consul gives three addresses over UDP, however many there are,
//! and does not mark the response as truncated. Each of these queries has a connection of its own, because dnsmasq answers all queries of one
//! connection by what it knew when it was opened.

mod records;
mod servers;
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

pub(crate) use self::records::{RecordResolver, RecordSource, Records};
use self::servers::{QueryError, Transport, query_in_turn};

/// What the resolver is made of.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
/// How long a connection and a response over TCP may take.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// From so many addresses on a response over UDP may be incomplete.
const ADDRESSES_OVER_UDP: usize = 3;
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
    servers: Vec<SocketAddr>,
    search: Vec<Name>,
    /// A name with at least this many dots is tried as it is before the search list.
    ndots: usize,
    timeout: Duration,
    udp: Transport,
    tcp: Transport,
    stamps: [Option<SystemTime>; 2],
}

impl Resolver {
    /// Reads the system's files. What is missing or malformed in them is missing here.
    pub(crate) fn from_system() -> Resolver {
        // Before the files are read: a change after that is noticed.
        let stamps = stamps();
        let (config, options) = read_system_conf().unwrap_or_else(|error| {
            tracing::warn!(%error, "/etc/resolv.conf is not usable: host names are looked up in /etc/hosts and by the system only");
            (ResolverConfig::from_parts(None, Vec::new(), Vec::new()), ResolverOpts::default())
        });
        Resolver::new(
            &config,
            &options,
            Hosts::from_system().unwrap_or_default(),
            stamps,
        )
    }

    fn new(
        config: &ResolverConfig,
        options: &ResolverOpts,
        hosts: Hosts,
        stamps: [Option<SystemTime>; 2],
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
            stamps,
        }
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
        let name = Name::from_utf8(host).map_err(|error| LookupError::Failed(error.to_string()))?;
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

    /// Returns the absolute names that `name` may stand for, in the order of resolv.conf(5).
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
    /// server says so for every candidate and both address families.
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

    /// A name that stands there is not asked for elsewhere, whichever address families it has.
    fn look_up_in_hosts(&self, host: &str) -> Option<Vec<IpAddr>> {
        let name = Name::from_utf8(host).ok()?;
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

/// Asks the routing table; nothing is sent.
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

fn stamps() -> [Option<SystemTime>; 2] {
    FILES.map(|file| fs::metadata(file).and_then(|file| file.modified()).ok())
}
