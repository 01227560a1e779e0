//! Arguments of the commands for a cluster that runs itself.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};

use super::{ClusterCommand, Connection};

/// The `cluster` commands.
#[derive(Debug, Subcommand)]
pub enum AnyClusterCommand {
    /// The commands that set up this machine.
    #[command(flatten)]
    Setup(Box<SetupCommand>),
    /// Create an invitation for one new node, or list or revoke invitations
    Invite(InviteArguments),
    /// Set the number of voters that the cluster maintains by itself
    Voters {
        /// Number of voters, or `manual` to leave them to `promote` and `demote`
        #[arg(value_parser = ["3", "5", "manual"])]
        goal: String,
        /// Time after which a spare replaces a failed voter [default: 5m]
        #[arg(long, value_name = "DURATION")]
        exchange_after: Option<String>,
    },
    /// Replace the CA and the cluster's keys, so that a removed node's disk is worthless
    Rotate {
        /// Distrust the old CA, and replace the keys; this ends all logins
        #[arg(long)]
        finish: bool,
        /// Do not prompt for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// The commands for single members.
    #[command(flatten)]
    Members(ClusterCommand),
}

/// The commands that set up this machine.
#[derive(Debug, Subcommand)]
pub enum SetupCommand {
    /// Set up the first node of a secure cluster, and print an invitation for two more
    Create(CreateArguments),
    /// Set up a node with an invitation
    Join {
        /// Invitation, a file that contains it, or - for standard input
        #[arg(required = true)]
        invitation: Vec<String>,
        /// Host at which the other nodes reach this one [default: that in node.toml, or the outgoing address]
        #[arg(long, value_name = "NAME|IP")]
        host: Option<String>,
        /// The node's place and addresses
        #[command(flatten)]
        machine: MachineArguments,
    },
}

/// Arguments of `cluster create`.
#[derive(Debug, Args)]
pub struct CreateArguments {
    /// Host at which the other nodes reach this one
    #[arg(long, value_name = "NAME|IP")]
    pub host: String,
    /// Backup to restore
    #[arg(long, value_name = "BACKUP")]
    pub from: Option<PathBuf>,
    /// File from `secrets export` with the backup's keys
    #[arg(long, value_name = "FILE", requires = "from")]
    pub key_file: Vec<PathBuf>,
    /// The node's place and addresses
    #[command(flatten)]
    pub machine: MachineArguments,
}

/// The place and the addresses of a new node.
#[derive(Debug, Args)]
pub struct MachineArguments {
    /// Install and start a systemd service; needs root
    #[arg(long, conflicts_with = "dir")]
    pub service: bool,
    /// Directory for node.toml, the data and the backups
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Address for other nodes [default: port 7081 on all addresses]
    #[arg(long, value_name = "IP:PORT")]
    pub peer_address: Option<SocketAddr>,
    /// Address of the admin API [default: port 9081 on all addresses]
    #[arg(long, value_name = "IP:PORT")]
    pub admin_address: Option<SocketAddr>,
    /// Address of one plain listener, instead of HTTPS on port 443 and a redirect on port 80
    #[arg(long, value_name = "IP:PORT")]
    pub address: Option<SocketAddr>,
}

/// Arguments of `cluster invite`.
#[derive(Debug, Args)]
pub struct InviteArguments {
    /// Member to remove once the new node has taken its place
    #[arg(long, value_name = "ID")]
    pub replace: Option<u64>,
    /// Time for which the invitation is valid, up to 7d [default: 1h]
    #[arg(long, value_name = "DURATION")]
    pub expires: Option<String>,
    /// List the open invitations
    #[arg(long, conflicts_with_all = ["replace", "expires", "revoke"])]
    pub list: bool,
    /// Revoke an invitation
    #[arg(long, value_name = "ID", conflicts_with_all = ["replace", "expires"])]
    pub revoke: Option<String>,
}

/// The node on this machine whose certificate is the credential.
#[derive(Debug, Clone, Default, Args)]
pub struct OwnNode {
    /// File of a node on this machine; connects to that node with its own certificate
    #[arg(
        long = "node-config",
        id = "node-config",
        help_heading = "Connection options",
        global = true,
        value_name = "FILE"
    )]
    pub config: Option<PathBuf>,
    /// Whether the system's node was chosen because nothing names another.
    #[arg(skip)]
    pub is_implied: bool,
}

impl Connection {
    /// Lets `--node-config` override the variables, and defaults to the system's node.
    pub(super) fn choose_node(&mut self, matches: &ArgMatches) {
        let is_from = |id: &str, source| matches.value_source(id) >= Some(source);
        if self.node.config.is_none()
            && !["server", "token", "ca", "cert", "key"]
                .iter()
                .any(|id| is_from(id, ValueSource::EnvVariable))
        {
            self.node.config = crate::cluster::setup::system_node();
            self.node.is_implied = self.node.config.is_some();
        }
        if self.node.config.is_some() {
            self.server
                .retain(|_| is_from("server", ValueSource::CommandLine));
            self.token
                .take_if(|_| !is_from("token", ValueSource::CommandLine));
            for (id, file) in [
                ("ca", &mut self.ca),
                ("cert", &mut self.cert),
                ("key", &mut self.key),
            ] {
                file.take_if(|_| !is_from(id, ValueSource::CommandLine));
            }
        }
    }
}
