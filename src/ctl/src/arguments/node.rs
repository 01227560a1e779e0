//! The commands that run a node, or open its data directory.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use raftgate_config::Overrides;

/// Options that select the local node that a command runs or operates on.
#[derive(Debug, Args)]
pub struct NodeArguments {
    /// The node's configuration (TOML)
    #[arg(long, short, value_name = "FILE", env = "RAFTGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// This node's ID (key `node_id`)
    #[arg(long, value_name = "N")]
    pub node_id: Option<u64>,
    /// Directory for persistent data (key `data_dir`)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl NodeArguments {
    /// Converts the flags to configuration overrides.
    pub fn overrides(&self) -> Overrides {
        Overrides {
            node_id: self.node_id,
            data_dir: self.data_dir.clone(),
            ..Overrides::default()
        }
    }
}

/// Flags of `serve`. Each overrides the file and the environment.
#[derive(Debug, Args)]
pub struct ServeArguments {
    /// The node to run
    #[command(flatten)]
    pub node: NodeArguments,
    /// Join a running cluster through any of these peer addresses (key `cluster.join`)
    #[arg(long, value_name = "HOST:PORT,...")]
    pub join: Option<String>,
    /// Join as a proxy that gets a new ID and leaves when it stops (key `cluster.ephemeral`)
    #[arg(long)]
    pub ephemeral: bool,
    /// Address on which to listen for other nodes (key `cluster.peer_address`)
    #[arg(long, value_name = "IP:PORT")]
    pub peer_address: Option<SocketAddr>,
    /// Address of the admin API (key `admin.address`)
    #[arg(long, value_name = "IP:PORT")]
    pub admin_address: Option<SocketAddr>,
    /// Address of the first listener (key `listener[0].address`)
    #[arg(long, value_name = "IP:PORT")]
    pub address: Option<SocketAddr>,
    /// Serve this earlier revision until the next restart, so that a change which crashes every node
    /// can be undone
    #[arg(long, value_name = "REVISION")]
    pub hold_revision: Option<u64>,
    /// Stop when stdin is closed; useful if the parent process may be killed before it can stop its
    /// nodes
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
    /// Replace the process at the other end of stdin
    #[arg(long, hide = true)]
    pub take_over: bool,
}

impl ServeArguments {
    /// Converts the flags to configuration overrides.
    pub fn overrides(&self) -> Overrides {
        Overrides {
            join: self.join.clone(),
            ephemeral: self.ephemeral,
            peer_address: self.peer_address,
            admin_address: self.admin_address,
            listener_address: self.address,
            ..self.node.overrides()
        }
    }
}

/// Flags of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// The node to recover
    #[command(flatten)]
    pub node: NodeArguments,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Flags of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// The node that becomes the first member; its data directory must be empty
    #[command(flatten)]
    pub node: NodeArguments,
    /// Backup file written by `raftgate backup`
    pub file: PathBuf,
    /// Key that decrypts the backup's secrets, as written by `raftgate secrets export`; may be
    /// repeated
    #[arg(long, value_name = "FILE")]
    pub key_file: Vec<PathBuf>,
}

/// Commands under `secrets`.
#[derive(Debug, Subcommand)]
pub enum SecretsCommand {
    /// Create a key file to use as `secrets.key_file` on all nodes of a cluster
    NewKey {
        /// Output file; must not exist
        file: PathBuf,
    },
    /// Write the node's encryption keys to a file, so that backups can be restored
    Export {
        /// The node whose data directory contains the key; any member can be used
        #[command(flatten)]
        node: NodeArguments,
        /// Output file; must not exist
        file: PathBuf,
    },
}
