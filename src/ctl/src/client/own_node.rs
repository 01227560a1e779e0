//! Finds a node's address and credential in its file, for `--node-config`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context as _;
use raftgate_config::{NodeConfig, Overrides};
use sha2::{Digest as _, Sha256};

use crate::arguments::{Connection, OwnNode};

impl Connection {
    /// Fills in the options that are missing from the node's file, if one is named.
    pub fn resolved(&self) -> anyhow::Result<Connection> {
        let mut connection = Connection {
            node: OwnNode::default(),
            ..self.clone()
        };
        let Some(path) = &self.node.config else {
            return Ok(connection);
        };
        let config = NodeConfig::load(Some(path), Overrides::default())?;
        let mut server = local_address(config.admin.address).to_string();
        if let Some(admin) = &config.admin.tls {
            let own = config
                .cluster
                .tls
                .clone()
                .filter(|_| config.shares_cluster_ca());
            let own = own.with_context(|| {
                format!(
                    "{}: the node's certificate is no credential, because `admin.tls.client_ca` \
                     is not `cluster.tls.ca`; use --server and a token",
                    path.display()
                )
            })?;
            if admin.cert == own.cert {
                connection.ca.get_or_insert(own.ca);
            } else {
                server = config.admin.advertise.clone().unwrap_or(server);
            }
            connection.cert.get_or_insert(own.cert);
            connection.key.get_or_insert(own.key);
        }
        if connection.server.is_empty() {
            connection.server.push(server);
        }
        Ok(connection)
    }

    /// Prints the fingerprint that a browser shows for the console of the node on this machine.
    pub(crate) fn print_fingerprint(&self) -> anyhow::Result<()> {
        let Some(path) = &self.node.config else {
            return Ok(());
        };
        if let Some(tls) = NodeConfig::load(Some(path), Overrides::default())?
            .admin
            .tls
            && let Some(leaf) =
                raftgate_model::pem::certificates(&std::fs::read(tls.cert)?)?.first()
        {
            let hash = raftgate_model::Digest(Sha256::digest(leaf).into());
            crate::output::print::note(format!(
                "the certificate of this node's console has the SHA-256 fingerprint {hash}"
            ));
        }
        Ok(())
    }
}

fn local_address(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, bound.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, bound.port()).into(),
    }
}
