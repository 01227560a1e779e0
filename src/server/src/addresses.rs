//! Binds a node's addresses early in startup, and writes them to a file so that other programs can
//! discover system-assigned ports.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::iter::once;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use raftgate_config::{EscapedSlashes, ListenerConfig, NodeConfig};
use raftgate_model::spec::CrlSource;
use raftgate_model::spec::Networks;
use raftgate_proxy::{
    self as proxy, BindError, BoundListener, ListenerOptions, ProxyHandle, Tls, TlsError,
};
use raftgate_table::OpenListener;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use super::inherited::Inherited;
use super::{ServerError, system};

/// All bound sockets of a node.
#[derive(Debug)]
pub(super) struct Bound {
    pub(super) peer: TcpListener,
    pub(super) admin: TcpListener,
    pub(super) sites: Vec<Site>,
    /// The proxy's sockets, in the same order as `sites`.
    pub(super) listeners: Vec<BoundListener>,
}

impl Bound {
    /// Binds all addresses. An error names the configuration key of the address that failed.
    pub(super) async fn take(
        config: &NodeConfig,
        inherited: &mut Inherited,
    ) -> Result<Bound, ServerError> {
        let peer = inherited.take(config.cluster.peer_address, |former| Some(former.peer));
        let peer = listen("cluster.peer_address", config.cluster.peer_address, peer).await?;
        let admin = inherited.take(config.admin.address, |former| Some(former.admin));
        let admin = listen("admin.address", config.admin.address, admin).await?;
        let mut sites = Vec::new();
        let mut listeners = Vec::new();
        for group in Group::all(&config.listeners) {
            let (site, bound) = group.bind(config.workers, inherited)?;
            sites.push(site);
            listeners.push(bound);
        }
        Ok(Bound {
            peer,
            admin,
            sites,
            listeners,
        })
    }

    /// Returns copies of the peer and admin sockets, which keep these ports open during a restart.
    pub(super) fn copy_own(&self) -> Result<Vec<OwnedFd>, ServerError> {
        let copies = [&self.peer, &self.admin].map(|socket| socket.as_fd().try_clone_to_owned());
        io::Result::from_iter(copies).map_err(system("a copy of a socket"))
    }

    /// Returns the bound addresses with their actual ports.
    pub(super) fn addresses(&self) -> Result<Addresses, ServerError> {
        let local =
            |listener: &TcpListener| listener.local_addr().map_err(system("a bound address"));
        Ok(Addresses {
            peer: local(&self.peer)?,
            admin: local(&self.admin)?,
            listeners: by_name(&self.sites),
        })
    }
}

/// A TCP or a UDP port. One of each can have the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) number: u16,
    pub(super) is_udp: bool,
}

impl Port {
    pub(super) fn of(listener: &ListenerConfig) -> Port {
        Port {
            number: listener.address.port(),
            is_udp: listener.role.is_udp(),
        }
    }
}

/// The configured listeners that share one address. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Group {
    /// The listeners' indexes in the configuration file.
    indexes: Vec<usize>,
    /// Whether the address is `[::]:P` and another listener uses `0.0.0.0:P`.
    is_ipv6_only: bool,
    /// The listeners. Those for HTTP come first, because the first one's options apply to connections.
    pub(super) listeners: Vec<ListenerConfig>,
}

/// Describes a listener for the proxy and the admin API.
pub(super) fn described(listener: &ListenerConfig) -> OpenListener {
    OpenListener::new(
        &listener.name,
        listener.address,
        listener.hostname.clone(),
        listener.role.clone(),
    )
}

impl Group {
    /// Groups listeners by address. Each listener with port 0 forms its own group.
    pub(super) fn all(listeners: &[ListenerConfig]) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        let is_ipv6_only = |own: &ListenerConfig| {
            let four = SocketAddr::from(([0; 4], own.address.port()));
            let has_ipv4 = |other: &ListenerConfig| {
                other.address == four && other.role.is_udp() == own.role.is_udp()
            };
            own.address.is_ipv6() && four.port() != 0 && listeners.iter().any(has_ipv4)
        };
        for (index, listener) in listeners.iter().enumerate() {
            let is_shared = |group: &&mut Group| {
                listener.address.port() != 0
                    && group.address() == listener.address
                    && group.port() == Port::of(listener)
            };
            match groups.iter_mut().find(is_shared) {
                Some(group) => group.add(index, listener.clone()),
                None => groups.push(Group {
                    is_ipv6_only: is_ipv6_only(listener),
                    ..Group::of(index, listener.clone())
                }),
            }
        }
        groups
    }

    pub(super) fn of(index: usize, listener: ListenerConfig) -> Group {
        Group {
            indexes: vec![index],
            is_ipv6_only: false,
            listeners: vec![listener],
        }
    }

    pub(super) fn add(&mut self, index: usize, listener: ListenerConfig) {
        let at = match listener.role.stream {
            Some(_) => self.listeners.len(),
            None => self
                .listeners
                .partition_point(|other| other.role.stream.is_none()),
        };
        self.indexes.insert(at, index);
        self.listeners.insert(at, listener);
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.listeners[0].address
    }

    pub(super) fn port(&self) -> Port {
        Port::of(&self.listeners[0])
    }

    /// Returns true if this group corresponds to `site`, even if its options differ. Listeners with
    /// port 0 are matched by name.
    pub(super) fn is_of(&self, site: &Site) -> bool {
        let own = &self.listeners[0];
        let existing = &site.listeners[0];
        own.address == existing.address
            && self.port().is_udp == site.is_udp()
            && (own.address.port() != 0 || own.name == existing.name)
    }

    /// Returns the first listener's options, which apply to connections, and the options of the
    /// other listeners on the same address.
    ///
    /// # Errors
    ///
    /// Fails if a listener's TLS settings are invalid.
    pub(super) fn options(&self) -> Result<(ListenerOptions, Vec<ListenerOptions>), ServerError> {
        let of = |at: usize| options(self.indexes[at], &self.listeners[at]);
        let sharing = (1..self.listeners.len()).map(of);
        Ok((of(0)?, sharing.collect::<Result<_, _>>()?))
    }

    /// Returns the site that replaces `old`. Unchanged TLS settings keep their session tickets.
    ///
    /// # Errors
    ///
    /// Fails if a listener's TLS settings are invalid.
    pub(super) fn replacing(self, old: &Site) -> Result<Site, ServerError> {
        let (mut first, mut sharing) = self.options()?;
        for new in once(&mut first).chain(&mut sharing) {
            let mut all = once(&old.options.0).chain(&old.options.1);
            if let Some(same) = all.find(|it| it.name == new.name && it.tls == new.tls) {
                new.tls.clone_from(&same.tls);
            }
        }
        Ok(Site {
            address: old.address,
            roles: self.listeners.iter().map(described).collect(),
            listeners: self.listeners,
            options: (first, sharing),
        })
    }

    /// Binds the address.
    ///
    /// # Errors
    ///
    /// Fails if the address is unavailable or a listener's TLS settings are invalid.
    pub(super) fn bind(
        self,
        workers: usize,
        inherited: &mut Inherited,
    ) -> Result<(Site, BoundListener), ServerError> {
        let options = self.options()?;
        let address = self.address();
        let first = options.0.clone();
        // A socket that has left IPv4 to another one cannot start to accept it.
        let gains_ipv4 = address.ip() == Ipv6Addr::UNSPECIFIED
            && !self.is_ipv6_only
            && inherited.has(([0; 4], address.port()).into());
        let former = |former: &Addresses| former.listeners.get(&options.0.name).copied();
        let bound = if self.port().is_udp {
            let sockets = inherited.take_udp(address, former).unwrap_or_default();
            proxy::bind_udp(first, address, self.is_ipv6_only, workers, sockets)
        } else {
            match inherited.take(address, former) {
                Some(sockets) if !gains_ipv4 => proxy::inherit(first, address, workers, sockets),
                _ if self.is_ipv6_only => proxy::bind_ipv6_only(first, address, workers),
                _ => proxy::bind(first, address, workers),
            }
        };
        let bound = bound.map_err(
            |BindError {
                 address, source, ..
             }| {
                let key = format!("listener[{}].address", self.indexes[0]);
                ServerError::Bind {
                    key,
                    address,
                    source: inherited.explain(address.port(), source),
                }
            },
        );
        let mut bound = bound?;
        options
            .1
            .iter()
            .for_each(|options| bound.share(options.clone()));
        let roles: Arc<[OpenListener]> = self.listeners.iter().map(described).collect();
        bound.set_roles(Arc::clone(&roles));
        Ok((
            Site {
                address: bound.address(),
                roles,
                listeners: self.listeners,
                options,
            },
            bound,
        ))
    }
}

/// An address that the proxy listens on, and its listeners.
#[derive(Debug, Clone)]
pub(super) struct Site {
    /// The address with its actual port.
    pub(super) address: SocketAddr,
    pub(super) listeners: Vec<ListenerConfig>,
    pub(super) roles: Arc<[OpenListener]>,
    /// The first listener's options, which apply to connections, and the other listeners' options.
    pub(super) options: (ListenerOptions, Vec<ListenerOptions>),
}

impl Site {
    pub(super) fn is_udp(&self) -> bool {
        self.listeners[0].role.is_udp()
    }

    /// Returns true if `bound` has this site's sockets.
    pub(super) fn has(&self, bound: &BoundListener) -> bool {
        self.address == bound.address() && self.is_udp() == bound.is_udp()
    }

    /// Closes the port, and returns once it is free.
    pub(super) async fn close(&self, proxy: &mut ProxyHandle) {
        if self.is_udp() {
            proxy.close_udp(self.address).await
        } else {
            proxy.close(self.address).await
        }
    }

    /// Makes new connections use this site's options.
    pub(super) fn apply(&self, proxy: &mut ProxyHandle) {
        proxy.set_with_roles(self.address, &self.options.0, &self.options.1, &self.roles);
    }
}

/// Returns the actual address of each listener by name.
pub(super) fn by_name<'a>(
    sites: impl IntoIterator<Item = &'a Site>,
) -> BTreeMap<String, SocketAddr> {
    let named = |site: &Site| {
        let address = site.address;
        site.listeners
            .iter()
            .map(|listener| (listener.name.clone(), address))
            .collect::<Vec<_>>()
    };
    sites.into_iter().flat_map(named).collect()
}

/// The addresses that a node listens on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Addresses {
    pub(super) peer: SocketAddr,
    pub(super) admin: SocketAddr,
    /// The proxy's addresses by listener name.
    pub(super) listeners: BTreeMap<String, SocketAddr>,
}

impl Addresses {
    /// Writes `addresses.json` to `dir` atomically, so that a reader never sees a partial file.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join("addresses.json");
        let temporary = dir.join("addresses.json.new");
        fs::write(
            &temporary,
            format!("{}\n", serde_json::to_string_pretty(self)?),
        )?;
        fs::rename(temporary, path)
    }
}

async fn listen(
    key: &str,
    address: SocketAddr,
    inherited: Option<Vec<std::net::TcpListener>>,
) -> Result<TcpListener, ServerError> {
    let bound = match inherited.into_iter().flatten().next() {
        Some(socket) => TcpListener::from_std(socket),
        None => TcpListener::bind(address).await,
    };
    bound.map_err(|source| ServerError::Bind {
        key: key.to_owned(),
        address,
        source,
    })
}

/// Returns the trusted networks as pairs of a network address and a prefix length.
pub(super) fn trusted_proxies(config: &ListenerConfig) -> Vec<(IpAddr, u8)> {
    config
        .trusted_proxies
        .iter()
        .map(|network| (network.network(), network.prefix_len()))
        .collect()
}

fn options(index: usize, config: &ListenerConfig) -> Result<ListenerOptions, ServerError> {
    let tls = config
        .tls
        .as_ref()
        .map(|tls| Tls::with_role(tls, config.http2, &config.role))
        .transpose();
    let tls = tls.map_err(|source| ServerError::Tls {
        key: match (&source, &config.role.client_crl) {
            (TlsError::ClientCa { path, .. }, Some(CrlSource::File(lists))) if path == lists => {
                format!("listener[{index}].tls.client_crl")
            }
            _ => format!("listener[{index}].tls.{}", source.key()),
        },
        source,
    })?;
    Ok(ListenerOptions {
        tls,
        name: config.name.clone(),
        hostname: config.hostname.clone(),
        redirect_to_https: config.redirect_to_https,
        http2: config.http2,
        proxy_protocol: config.proxy_protocol,
        proxy_protocol_from: config.proxy_protocol_from.clone().map(Networks::of),
        debug_headers: config.debug_headers,
        hide_names: config.hide_names,
        min_revision: config.min_revision,
        trusted_proxies: trusted_proxies(config),
        drain_timeout: config.drain_timeout,
        escaped_slashes: config.escaped_slashes.unwrap_or(EscapedSlashes::Refuse),
        header_bytes_max: config.header_bytes_max,
        header_read_timeout: config.header_read_timeout,
        body_bytes_max: config.body_bytes_max,
        body_rate_min: config.body_rate_min,
        body_rate_window: config.body_rate_window,
        connections_max: config.connections_max,
        connections_per_address_max: config.connections_per_address_max,
        idle_timeout: config.idle_timeout,
        stream_idle_timeout: config.stream_idle_timeout,
    })
}
