//! Arguments of `raftgate certs`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The default validity period of a CA, in days.
pub(crate) const CA_DAYS: u32 = 3650;
/// The default validity period of a node or client certificate, in days.
pub(crate) const CERTIFICATE_DAYS: u32 = 365;

/// Commands under `certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create the cluster CA (ca.pem and ca-key.pem)
    Ca {
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CA_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create a node certificate for peer connections and the admin API (nodeN.pem and
    /// nodeN-key.pem)
    Node {
        /// Node ID (key `node_id`)
        #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Hostname or IP address that peers and clients use to reach the node, without a port;
        /// may be repeated
        #[arg(long = "host", value_name = "NAME|IP", required = true)]
        hosts: Vec<String>,
        /// The cluster's name (key `cluster.name`)
        #[arg(long, value_name = "NAME", default_value = "raftgate")]
        cluster: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create the certificate that all ephemeral nodes share (proxy.pem and proxy-key.pem)
    Proxy {
        /// The cluster's name (key `cluster.name`)
        #[arg(long, value_name = "NAME", default_value = "raftgate")]
        cluster: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create a client certificate for the admin API (client-NAME.pem and client-NAME-key.pem)
    Client {
        /// Client name, as shown in the history
        name: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
    /// Renew all node, proxy and client certificates in the directory, with the same identities
    Renew(RenewArguments),
    /// Create or renew the Secrets of the Helm chart; runs in a pod
    Kubernetes(SecretsArguments),
}

/// Flags of `certs renew`.
#[derive(Debug, Args)]
pub struct RenewArguments {
    /// Directory of the CA and the certificates it has signed
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub dir: PathBuf,
    /// Validity period in days
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
    pub days: u32,
}

/// Flags of `certs kubernetes`.
#[derive(Debug, Args)]
pub struct SecretsArguments {
    /// Name of the StatefulSet, with which the Secrets' names start
    #[arg(long, value_name = "NAME", default_value = "raftgate")]
    pub name: String,
    /// Number of voters
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub voters: u64,
    /// The cluster's name (key `cluster.name`)
    #[arg(long, value_name = "NAME", default_value = "raftgate")]
    pub cluster: String,
    /// Validity period in days; certificates are renewed in its last third
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
    pub days: u32,
}

/// Flags shared by all `certs` commands.
#[derive(Debug, Clone, Args)]
pub struct CertsArguments {
    /// Directory for the CA and the certificates it signs
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    pub force: bool,
}

/// Returns the parser for a validity period.
pub fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}
