//! Chooses the demo's ports on the loopback address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context, bail};

use crate::output::print::note;

pub(super) const NODES: usize = 3;
/// The first node's ports for the proxy, the admin API, HTTPS, TCP routes and its peers. The other nodes count up.
const USUAL: [u16; 5] = [8081, 9081, 8441, 6081, 7081];
const COUNT: usize = USUAL.len() * NODES;
/// The position of HTTPS in `USUAL`. HTTP/3 needs the same port for UDP.
const HTTPS: usize = 2;

/// For each purpose in the order of `USUAL`, the address of each node.
type Addresses = [Vec<SocketAddr>; USUAL.len()];

/// Returns consecutive ports from `first`. Without it, returns the usual ports, or any free ones if one is taken.
pub(super) fn choose(first: Option<u16>) -> anyhow::Result<Addresses> {
    if let Some(first) = first {
        let Some(last) = first.checked_add(COUNT as u16 - 1) else {
            bail!(
                "the demo needs {COUNT} ports in a row; choose a lower --first-port than {first}"
            );
        };
        let advice =
            || format!("the demo needs the ports {first} to {last}; choose another --first-port");
        return check(first..=last).with_context(advice);
    }
    let usual = USUAL
        .into_iter()
        .flat_map(|first| first..first + NODES as u16);
    check(usual).or_else(|error| {
        note(format!(
            "{error:#}, so the demo uses other ports. Choose them with --first-port PORT."
        ));
        check([0; COUNT]).context("cannot find free loopback ports")
    })
}

/// Binds all ports at the same time, so that port 0 never yields one twice, and releases them.
fn check(ports: impl IntoIterator<Item = u16>) -> anyhow::Result<Addresses> {
    let mut bound = Vec::new();
    for (index, port) in ports.into_iter().enumerate() {
        let bind = || -> io::Result<_> {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
            let address = listener.local_addr()?;
            if index / NODES == HTTPS && port != 0 {
                UdpSocket::bind(address)?;
            }
            Ok((address, listener))
        };
        bound.push(bind().with_context(|| format!("cannot use port {port}"))?);
    }
    let of_purpose = |purpose| {
        bound
            .iter()
            .skip(purpose * NODES)
            .take(NODES)
            .map(|(address, _)| *address)
            .collect()
    };
    Ok(std::array::from_fn(of_purpose))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_port_that_is_taken_or_too_high_names_the_flag() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = format!("{:#}", choose(Some(port)).unwrap_err());
        assert!(
            error.contains("--first-port") && error.contains(&format!("cannot use port {port}")),
            "{error}"
        );
        let error = choose(Some(65_530)).unwrap_err().to_string();
        assert!(error.contains("choose a lower --first-port"), "{error}");
    }
}
