//! `raftgate keepalived`: prints the configuration for an address that follows `/readyz`.
//!
//! It uses multicast, so it names no other node, and stays valid when the members change.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ipnet::IpNet;
use raftgate_config::NodeConfig;

use crate::arguments::KeepalivedArguments;
use crate::cluster::interfaces::{IPV6_ADDRESSES, Ipv6Entry};
use crate::cluster::setup::layout::SYSTEM_FILE;
use crate::output::print::{out, warning};

const CURL: &str = "/usr/bin/curl";
/// The time for two failed checks and the takeover by another node.
const REACTION_TIME: Duration = Duration::from_secs(4);

/// Prints the content of `keepalived.conf`.
///
/// # Errors
///
/// Fails if the node would not serve the address, or keepalived could not check the node.
pub fn print_keepalived(arguments: &KeepalivedArguments) -> anyhow::Result<()> {
    ensure!(
        arguments.file.path().is_some(),
        "there is no {SYSTEM_FILE}; name the node's file with --config"
    );
    let config = arguments.file.load()?;
    let address = arguments.address.addr();
    let table = if address.is_ipv4() {
        "/proc/net/route"
    } else {
        "/proc/net/ipv6_route"
    };
    let routes = fs::read_to_string(table).context(table)?;
    let interface = arguments
        .interface
        .as_deref()
        .or_else(|| interface_of(arguments.address, &routes));
    let interface = interface.with_context(|| {
        format!(
            "{} is in no network of this machine; check the address and its prefix, or pass \
             --interface",
            arguments.address
        )
    })?;
    let devices = fs::read_to_string("/proc/net/dev")?;
    ensure!(
        devices
            .lines()
            .filter_map(|line| line.split_once(':'))
            .any(|(name, _)| name.trim() == interface),
        "this machine has no interface {interface:?}; `ip link` lists them"
    );
    let is_needed = match address {
        IpAddr::V4(address) => {
            is_source(address) && !has_other_network(interface, arguments.address, &routes)
        }
        IpAddr::V6(address) => is_own_ipv6(address, &fs::read_to_string(IPV6_ADDRESSES)?),
    };
    ensure!(
        !is_needed,
        "this machine already has {address}, and keepalived would take it away; choose an unused \
         address"
    );
    let text = render(&config, arguments.address, interface, arguments.router_id)?;
    // keepalived would ignore a check whose program is missing.
    ensure!(
        Path::new(CURL).exists(),
        "keepalived needs {CURL} to check the node; install curl"
    );
    // The system's unit sets the delay.
    let delay = if arguments.file.path() == Some(Path::new(SYSTEM_FILE)) {
        REACTION_TIME
    } else {
        config.shutdown_delay
    };
    if config
        .listeners
        .iter()
        .map(|listener| listener.drain_timeout)
        .fold(delay, Duration::min)
        < REACTION_TIME
    {
        warning(
            "a stopping node would close its ports before the address has moved; set \
             `shutdown_delay` to 5s, and no `drain_timeout` below that",
        );
    }
    out(text);
    Ok(())
}

/// Returns true if this machine would send from `address` to its neighbours. It does not use a floating
/// address for that, even while it has one. Connecting a UDP socket sends nothing.
fn is_source(address: Ipv4Addr) -> bool {
    // A neighbour may be this machine, or a broadcast address.
    (1..=3).any(|distance| {
        let source = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
            socket.connect((Ipv4Addr::from(address.to_bits() ^ distance), 9))?;
            socket.local_addr()
        });
        source.is_ok_and(|source| source.ip() == address)
    })
}

/// Returns true if `interface` is in a network without `address`, which then may float in one of its own.
fn has_other_network(interface: &str, address: IpNet, routes: &str) -> bool {
    routes
        .lines()
        .filter_map(direct_route)
        .any(|(network, name)| {
            // A cloud's gateway and the link-local network get routes without an address.
            let is_link_local = matches!(network.addr(), IpAddr::V4(ip) if ip.is_link_local());
            name == interface
                && !network.contains(&address.addr())
                && network.prefix_len() < 32
                && !is_link_local
        })
}

/// Returns true if this machine has `address`, and keepalived cannot have added it to another one.
fn is_own_ipv6(address: Ipv6Addr, table: &str) -> bool {
    let mut entries = Ipv6Entry::all(table);
    entries.retain(Ipv6Entry::is_preferred);
    let own = entries.iter().find(|entry| entry.network.addr() == address);
    own.is_some_and(|own| {
        !own.skips_detection()
            || entries
                .iter()
                .filter(|entry| entry.interface == own.interface)
                .count()
                == 1
    })
}

/// Returns the interface of the smallest directly connected network that has `address`.
fn interface_of(address: IpNet, routes: &str) -> Option<&str> {
    let matching = routes
        .lines()
        .filter_map(direct_route)
        .filter(|(network, _)| network.prefix_len() > 0 && network.contains(&address));
    Some(matching.max_by_key(|(network, _)| network.prefix_len())?.1)
}

/// Parses a line of the kernel's table, unless the route has a gateway.
fn direct_route(line: &str) -> Option<(IpNet, &str)> {
    let number = |text| u128::from_str_radix(text, 16).ok();
    let (address, prefix, gateway, name) = match Vec::from_iter(line.split_whitespace())[..] {
        [name, address, gateway, _, _, _, _, mask, _, _, _] => (
            IpAddr::from((number(address)? as u32).to_ne_bytes()),
            number(mask)?.count_ones() as u8,
            gateway,
            name,
        ),
        [address, prefix, _, _, gateway, _, _, _, _, name] => (
            IpAddr::from(number(address)?.to_be_bytes()),
            number(prefix)? as u8,
            gateway,
            name,
        ),
        _ => return None,
    };
    (number(gateway)? == 0).then_some((IpNet::new(address, prefix).ok()?, name))
}

fn render(
    config: &NodeConfig,
    network: IpNet,
    interface: &str,
    id: Option<u8>,
) -> anyhow::Result<String> {
    let address = network.addr();
    let mut bound = config
        .listeners
        .iter()
        .map(|listener| listener.address.ip())
        .chain(
            config
                .listener_resources
                .iter()
                .map(|section| section.address),
        );
    ensure!(
        bound
            .any(|own| own == address
                || own.is_unspecified() && (own.is_ipv6() || address.is_ipv4())),
        "no listener would accept connections to {address}; give one the address 0.0.0.0:PORT, or \
         [::]:PORT for IPv6"
    );
    let advertised = config
        .cluster
        .advertise
        .iter()
        .chain(config.cluster.initial_members.values());
    ensure!(
        !advertised
            .flat_map(|text| text.parse())
            .chain([config.cluster.peer_address])
            .any(|own| own.ip() == address),
        "{address} belongs to a node; choose an unused address"
    );
    let mut admin = config.admin.address;
    ensure!(
        admin.port() != 0,
        "keepalived needs a fixed port in `admin.address`"
    );
    admin.set_ip(match admin.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        own => own,
    });
    let scheme = if config.admin.tls.is_some() {
        "https"
    } else {
        "http"
    };
    let last_byte = match address {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(address) => address.octets()[15],
    };
    let id = id.unwrap_or(last_byte.max(1));
    // The machine would otherwise send from an IPv6 address that can move away.
    let lifetime = if address.is_ipv6() {
        " preferred_lft 0"
    } else {
        ""
    };
    Ok(format!(
        r#"global_defs {{
    enable_script_security
}}

# The check stays on this machine and sends no credential, so it needs no CA.
# Add no weight: with nopreempt, the address would never move.
vrrp_script raftgate_ready_{id} {{
    script "{CURL} -fsgk --noproxy * -o /dev/null {scheme}://{admin}/readyz"
    user nobody
    interval 1
    fall 2
    init_fail
}}

vrrp_instance raftgate_{id} {{
    interface {interface}
    version 3
    virtual_router_id {id}
    state BACKUP
    nopreempt
    advert_int 1
    # Two nodes can take over together. The winner must be the last to announce the address.
    higher_prio_send_advert true
    garp_master_delay 1
    garp_master_refresh 10
    virtual_ipaddress {{
        {network}{lifetime}
    }}
    track_script {{
        raftgate_ready_{id}
    }}
}}"#
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_is_that_of_the_smallest_direct_network() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
            wan 00000000 00000000 0001 0 0 0 00000000 0 0 0
            far 0000090A 0100000A 0003 0 0 0 0000FFFF 0 0 0
            small 0001000A 00000000 0001 0 0 0 00FFFFFF 0 0 0
            large 0000000A 00000000 0001 0 0 0 0000FFFF 0 0 0
            fd000000000000000000000000000000 40 0 00 0 100 1 0 1 six";
        for (address, name) in [
            ("10.0.1.9/24", Some("small")),
            ("10.0.2.9/24", Some("large")),
            ("10.9.0.1/24", None),
            ("10.0.1.9/8", None),
            ("fd00::9/64", Some("six")),
        ] {
            assert_eq!(interface_of(address.parse().unwrap(), routes), name);
        }
    }

    #[test]
    fn an_address_that_the_machine_only_holds_for_keepalived_is_not_its_own() {
        assert!(is_source([127, 0, 0, 1].into()) && !is_source([127, 0, 0, 9].into()));
        let table = "fd000000000000000000000000000001 02 40 00 80 eth0
            fd000000000000000000000000000100 02 40 00 a2 eth0
            fd000000000000000000000000000200 02 80 00 82 eth0
            fe800000000000000000000000000001 03 40 20 80 eth1
            fd010000000000000000000000000001 03 40 00 82 eth1";
        for (address, expected) in [
            ("fd00::1", true),
            ("fd00::100", false),
            ("fd00::200", false),
            ("fd00::300", false),
            ("fd01::1", true),
        ] {
            assert_eq!(
                is_own_ipv6(address.parse().unwrap(), table),
                expected,
                "{address}"
            );
        }
    }

    #[test]
    fn only_an_unused_address_that_a_listener_accepts_is_configured() {
        for (listener, address, expected) in [
            ("0.0.0.0", "10.0.0.9/24", " http://127.0.0.1:9081/readyz"),
            ("[::]", "10.0.0.9/24", "virtual_router_id 9\n"),
            ("[::]", "fd00::100/64", "virtual_router_id 1\n"),
            ("[::]", "fd00::100/64", " fd00::100/64 preferred_lft 0\n"),
            ("0.0.0.0", "10.0.0.9/32", " 10.0.0.9/32\n"),
            ("0.0.0.0", "fd00::9/64", "no listener"),
            ("10.0.0.1", "10.0.0.9/24", "no listener"),
            ("0.0.0.0", "10.0.0.1/24", "belongs to a node"),
        ] {
            let file = format!(
                "insecure = true\ndata_dir = 'd'\ncluster.peer_address = \
                 '10.0.0.1:7081'\nadmin.address = '0.0.0.0:9081'\n[[listener]]\naddress = \
                 '{listener}:80'"
            );
            let config = NodeConfig::parse(&file, Path::new("node.toml")).unwrap();
            let text = render(&config, address.parse().unwrap(), "eth0", None)
                .unwrap_or_else(|error| error.to_string());
            assert!(text.contains(expected), "{text}");
        }
    }
}
