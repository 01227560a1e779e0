//! The text of a new node's file. It has no ID, so a node that loses its data keeps its settings.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener};

use anyhow::{Context as _, ensure};
use itertools::Itertools as _;
use raftgate_config::NodeConfig;
use serde_json::json;

use super::host;
use super::layout::{Layout, MARK};
use crate::arguments::MachineArguments;
use crate::start::init::toml_string;

pub(super) struct NodeFile<'a> {
    layout: &'a Layout,
    host: String,
    resolved: Vec<IpAddr>,
    pub(super) peer: SocketAddr,
    admin: SocketAddr,
    listeners: Vec<SocketAddr>,
}

impl<'a> NodeFile<'a> {
    /// Takes the addresses from the arguments, which an earlier file must agree with.
    pub(super) fn new(
        layout: &'a Layout,
        machine: &MachineArguments,
        host: &str,
    ) -> anyhow::Result<NodeFile<'a>> {
        let host = host.trim().trim_matches(['[', ']']).to_owned();
        let ip = host.parse::<IpAddr>().ok();
        let is_name = !host.is_empty()
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        ensure!(
            ip.map_or(is_name, |ip| !ip.is_unspecified()),
            "--host must be one name or IP address of this machine, without a port"
        );
        let resolved = host::resolve(&host);
        let any = match ip {
            Some(ip) if ip.is_loopback() => ip,
            _ => host::wildcard_for(&resolved),
        };
        let [peer, admin, http, https] =
            [7081, 9081, 80, 443].map(|port| SocketAddr::new(any, port));
        let mut file = NodeFile {
            layout,
            host,
            resolved,
            peer: machine.peer_address.unwrap_or(peer),
            admin: machine.admin_address.unwrap_or(admin),
            listeners: machine
                .address
                .map_or(vec![http, https], |address| vec![address]),
        };
        ensure!(
            file.peer.port() != 0 && file.admin.port() != 0,
            "the peer and admin addresses need fixed ports instead of 0"
        );
        let path = layout.config.display();
        let config = NodeConfig::parse(&file.text(super::CLUSTER_NAME, &[]), &layout.config)
            .with_context(|| path.to_string())?;
        file.peer = config.cluster.peer_address;
        file.admin = config.admin.address;
        file.listeners = config
            .listeners
            .iter()
            .map(|listener| listener.address)
            .unique()
            .collect();
        let given = [machine.peer_address, machine.admin_address, machine.address];
        let agrees = config.cluster.advertise == Some(file.advertised())
            && config.data_dir == layout.data
            && given
                .iter()
                .flatten()
                .all(|address| file.addresses().contains(address));
        let fix = if layout.has_node() {
            "to change the address, edit that file, start the node again, and run `raftgate \
             cluster move`"
        } else {
            "repeat its --host, or edit the addresses in that file"
        };
        ensure!(
            agrees,
            "{path} describes the node at {}, whose addresses or directories differ, so nothing \
             was changed; {fix}",
            config.cluster.advertise.unwrap_or_default()
        );
        Ok(file)
    }

    /// Warns of a host that may be a typo. It is no error, because a router may translate it.
    pub(super) fn check_host(&self) {
        if !host::is_own(&self.resolved) {
            crate::output::print::warning(&format!(
                "{} is no address of this machine; if that is a mistake, correct \
                 `cluster.advertise` in {}, start the node again, and run `raftgate cluster move \
                 1 HOST:{}`",
                self.host,
                self.layout.config.display(),
                self.peer.port()
            ));
        }
    }

    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        [self.peer, self.admin]
            .into_iter()
            .chain(self.listeners.iter().copied())
    }

    pub(super) fn advertised(&self) -> String {
        let port = self.peer.port();
        self.host.parse().map_or_else(
            |_| format!("{}:{port}", self.host),
            |ip| SocketAddr::new(ip, port).to_string(),
        )
    }

    /// Returns the hosts for the node's certificate, including those at which this machine reaches it.
    pub(super) fn hosts(&self) -> Vec<String> {
        let admin = Some(self.admin.ip())
            .filter(|ip| !ip.is_unspecified())
            .map(|ip| ip.to_string());
        [&self.host, "127.0.0.1", "::1"]
            .map(str::to_owned)
            .into_iter()
            .chain(admin)
            .unique()
            .collect()
    }

    pub(super) fn check_ports(&self) -> anyhow::Result<()> {
        let flags = ["--peer-address", "--admin-address"]
            .into_iter()
            .chain(std::iter::repeat("--address"));
        for (address, flag) in self.addresses().zip(flags) {
            TcpListener::bind(address).map_err(|error| {
                anyhow::anyhow!(
                    "cannot listen on {address}: {error}; free it, or choose another with {flag}"
                )
            })?;
        }
        Ok(())
    }

    pub(super) fn write(&self, cluster: &str, voters: &[String]) -> anyhow::Result<()> {
        let path = &self.layout.config;
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        crate::cluster::certs::write(path, self.text(cluster, voters).as_bytes(), 0o640)
    }

    /// Returns the earlier text or a new one, with these values of `cluster.name` and `cluster.join`.
    pub(super) fn text(&self, cluster: &str, voters: &[String]) -> String {
        let mut text = String::new();
        let mut is_in_cluster = false;
        for line in self
            .layout
            .earlier
            .clone()
            .unwrap_or_else(|| self.template())
            .lines()
        {
            let key = line.split(['=', '#']).next().unwrap_or_default().trim();
            if key.starts_with('[') {
                is_in_cluster = key == "[cluster]";
            }
            if !(is_in_cluster && matches!(key, "name" | "join")) {
                text.extend([line, "\n"]);
            }
            if key == "[cluster]" {
                text += &format!("name = {}\n", json!(cluster));
                text.extend(
                    voters
                        .first()
                        .map(|_| format!("join = {}\n", json!(voters.join(",")))),
                );
            }
        }
        text
    }

    fn template(&self) -> String {
        let NodeFile {
            layout,
            peer,
            admin,
            ..
        } = self;
        let [ca, ca_key, cert, key] = ["ca.pem", "ca-key.pem", "node.pem", "node-key.pem"]
            .map(|name| toml_string(&layout.tls(name)));
        let [data, backups] = [&layout.data, &layout.backups].map(|path| toml_string(path));
        let advertise = self.advertised();
        let options: &[&str] = if self.listeners.len() == 1 {
            &[""]
        } else {
            &[
                "redirect_to_https = true\n",
                "name = \"https\"\ntls = true\nhttp3 = true\n",
            ]
        };
        let listener =
            |(address, options)| format!("\n[[listener]]\naddress = \"{address}\"\n{options}");
        let listeners = self.listeners.iter().zip(options).map(listener).join("");
        format!(
            r#"{MARK}
# docs/reference/node.md lists all keys. Validate changes with `raftgate check FILE`.
data_dir = {data}

[cluster]
peer_address = "{peer}"
advertise = "{advertise}"

[cluster.tls]
ca = {ca}
cert = {cert}
key = {key}
# The node renews its own certificate with this key.
ca_key = {ca_key}

[admin]
address = "{admin}"

[admin.tls]
cert = {cert}
key = {key}
client_ca = {ca}

[backup]
dir = {backups}
{listeners}"#
        )
    }
}
