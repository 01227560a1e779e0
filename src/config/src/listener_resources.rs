//! The `listener_resources` section: the ports on which a node opens `Listener` resources.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use raftgate_model::spec::{self, ListenerSpec};

use super::file::ListenerResourcesFile;
use super::validate::{Checked, hides_names, proxy_senders};
use super::{ClientAuth, ConfigError, ListenerConfig, ListenerTlsConfig, TlsVersion};

/// The addresses that `Listener` resources may use on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerResources {
    /// The IP address that is bound.
    pub address: IpAddr,
    allowed_ports: Vec<RangeInclusive<u16>>,
    /// The senders of PROXY headers for resources that list none.
    /// Unlike their field, it works during an upgrade.
    proxy_protocol_from: Option<Vec<IpNet>>,
}

impl ListenerResources {
    /// Returns true if `allowed_ports` contains the port.
    pub fn allows(&self, port: u16) -> bool {
        self.allowed_ports.iter().any(|it| it.contains(&port))
    }

    /// Returns the key because of which two resources cannot share their port.
    pub fn disagreement(one: &ListenerSpec, other: &ListenerSpec) -> Option<&'static str> {
        let section = ListenerResources {
            address: IpAddr::from([0; 4]),
            allowed_ports: Vec::new(),
            proxy_protocol_from: None,
        };
        let [first, second] = [one, other].map(|it| section.listener("", it));
        super::disagreement(&first, &second)
    }

    /// Returns the settings that a `[[listener]]` with the keys of `spec` would have.
    pub fn listener(&self, name: &str, spec: &ListenerSpec) -> ListenerConfig {
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let tls = spec.tls.as_ref().map(|tls| ListenerTlsConfig {
            min_version: match tls.min_version {
                spec::TlsVersion::V1_2 => TlsVersion::Tls12,
                spec::TlsVersion::V1_3 => TlsVersion::Tls13,
            },
            cipher_suites: tls.cipher_suites.clone(),
            client_ca: None,
            client_auth: if tls.requires_client {
                ClientAuth::Require
            } else {
                ClientAuth::Request
            },
            session_tickets: tls.session_tickets,
        });
        let default_senders = self
            .proxy_protocol_from
            .as_ref()
            .filter(|_| spec.proxy_protocol);
        ListenerConfig {
            name: name.to_owned(),
            address: SocketAddr::new(self.address, spec.bind_port),
            hostname: spec.hostname.clone(),
            tls,
            redirect_to_https: spec.redirect_to_https,
            http2: spec.http2,
            proxy_protocol: spec.proxy_protocol,
            debug_headers: spec.debug_headers,
            proxy_protocol_from: spec
                .proxy_protocol_from
                .as_ref()
                .or(default_senders)
                .cloned(),
            hide_names: hides_names(spec.hide_names, self.address),
            min_revision: spec.min_revision,
            trusted_proxies: spec.trusted_proxies.clone(),
            drain_timeout: spec.drain_timeout,
            escaped_slashes: spec.escaped_slashes,
            role: spec.role.clone(),
            header_bytes_max: size(spec.header_bytes_max),
            header_read_timeout: spec.header_read_timeout,
            idle_timeout: spec.idle_timeout,
            stream_idle_timeout: spec.stream_idle_timeout,
            body_bytes_max: spec.body_bytes_max,
            body_rate_min: spec.body_rate_min,
            body_rate_window: spec.body_rate_window,
            connections_max: size(spec.connections_max.into()),
            connections_per_address_max: spec.connections_per_address_max.map(|it| size(it.into())),
        }
    }
}

pub(super) fn resolve(file: &ListenerResourcesFile) -> Checked<ListenerResources> {
    const PORTS: &str = "listener_resources.allowed_ports";
    let text = &file.address;
    let address = text
        .trim()
        .trim_start_matches('[')
        .trim_end_matches(']')
        .parse();
    let address = address.map_err(|_| {
        let problem =
            format!("`{text}` is not an IP address without a port, such as 0.0.0.0 or [::]");
        ConfigError::key("listener_resources.address", problem)
    })?;
    if file.allowed_ports.is_empty() {
        return Err(ConfigError::key(
            PORTS,
            "must not be empty; remove the section to allow no port",
        ));
    }
    let range = |value: &toml::Value| {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let (first, last) = text.split_once('-').unwrap_or((&text, &text));
        match (first.trim().parse(), last.trim().parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
            _ => Err(ConfigError::key(
                PORTS,
                format!("`{text}` is not a port or a range, such as \"5000-5999\""),
            )),
        }
    };
    let senders = file.proxy_protocol_from.as_deref();
    let senders =
        senders.map(|texts| proxy_senders("listener_resources.proxy_protocol_from", texts, true));
    Ok(ListenerResources {
        address,
        proxy_protocol_from: senders.transpose()?,
        allowed_ports: file
            .allowed_ports
            .iter()
            .map(range)
            .collect::<Checked<_>>()?,
    })
}
