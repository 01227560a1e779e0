//! Arguments of the commands about the node on this machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ipnet::IpNet;
use raftgate_config::{ConfigError, NodeConfig, Overrides};
use raftgate_model::units;

use crate::cluster::setup::layout::SYSTEM_FILE;

/// The file of the node on this machine.
#[derive(Debug, Args)]
pub struct NodeFile {
    /// The node's configuration [default: /etc/raftgate/node.toml, if it exists]
    #[arg(long, short, value_name = "FILE", env = "RAFTGATE_CONFIG")]
    config: Option<PathBuf>,
}

impl NodeFile {
    /// Returns the path, unless the node has no file.
    pub fn path(&self) -> Option<&Path> {
        let system = Some(Path::new(SYSTEM_FILE)).filter(|path| path.try_exists().unwrap_or(true));
        self.config.as_deref().or(system)
    }

    /// Reads the configuration as `serve` would.
    pub fn load(&self) -> Result<NodeConfig, ConfigError> {
        NodeConfig::load_or_standalone(self.path(), Overrides::default())
    }
}

/// Flags of `restart`.
#[derive(Debug, Args)]
pub struct RestartArguments {
    /// The node to restart
    #[command(flatten)]
    pub file: NodeFile,
    /// The node's data directory [default: the one in its file]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Time that the new process gets for its checks, and again for building its table
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = start_timeout)]
    pub start_timeout: Duration,
    /// Confirm that the program that started the node neither ends nor restarts it when the old process exits
    #[arg(long)]
    pub unsupervised: bool,
}

/// Arguments of `keepalived`.
#[derive(Debug, Args)]
pub struct KeepalivedArguments {
    /// An unused address in the nodes' network, such as 10.0.0.100/24
    #[arg(value_name = "ADDRESS/PREFIX", value_parser = floating_address)]
    pub address: IpNet,
    /// The node whose readiness the address follows
    #[command(flatten)]
    pub file: NodeFile,
    /// Network interface [default: the one in that network]
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,
    /// VRRP's ID, which no other floating address in the network may have [default: the address's last byte]
    #[arg(long, value_name = "1-255", value_parser = clap::value_parser!(u8).range(1..))]
    pub router_id: Option<u8>,
}

fn start_timeout(text: &str) -> Result<Duration, &'static str> {
    units::duration(text)
        .filter(|time| (1..=3_600).contains(&time.as_secs()))
        .ok_or("expected a duration between 1s and 1h")
}

fn floating_address(text: &str) -> Result<IpNet, &'static str> {
    let is_host = |net: &IpNet| {
        net.prefix_len() + 1 >= net.max_prefix_len()
            || ![net.network(), net.broadcast()].contains(&net.addr())
    };
    text.trim().parse().ok().filter(is_host).ok_or(
        "expected a host's address and the length of its network's prefix, such as 10.0.0.100/24; \
         a network's first and last addresses are reserved",
    )
}
