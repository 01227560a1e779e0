//! Arguments of the `certificate` commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::Output;

/// Commands under `certificate`.
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Obtain and renew certificates for the hosts of routes, from an ACME CA
    Auto(AutoArguments),
    /// Show whether a route's host is served, or what its owner has to set in the DNS
    Status {
        /// An entry in a route's hostnames
        host: String,
        /// Wait up to this long until all nodes serve its certificate, and fail if they do not
        #[arg(long, value_name = "DURATION", value_parser = super::deploy::waiting_time)]
        wait: Option<Duration>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Order an automatic certificate now
    Renew {
        /// The name of a Certificate with `acme`, or the host of a route
        name: String,
    },
    /// Replace an issuer's account at its CA, and order its failed certificates, or else the next one
    ReplaceAccount {
        /// The name of the ACMEIssuer
        issuer: String,
    },
    /// Create or replace a Certificate resource from PEM files
    Set {
        /// The resource's name
        name: String,
        /// The certificate, followed by its chain
        #[arg(long = "cert", value_name = "FILE")]
        chain: PathBuf,
        /// The certificate's private key, unencrypted
        #[arg(long = "key", value_name = "FILE")]
        private_key: PathBuf,
        /// Use this certificate for hosts that no other certificate covers [default: unchanged]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        default: Option<bool>,
        /// Wait until all nodes serve the change
        #[arg(long)]
        wait: bool,
    },
}

/// Arguments of `certificate auto`.
#[derive(Debug, Args)]
pub struct AutoArguments {
    /// letsencrypt, letsencrypt-staging, or the URL of an ACME directory
    #[arg(value_name = "CA")]
    pub directory: String,
    /// Accept the CA's terms of service
    #[arg(long, required = true)]
    pub agree_to_terms: bool,
    /// Address at which the CA can reach you
    #[arg(long)]
    pub email: Option<String>,
    /// Host or wildcard that gets certificates; may be repeated. A new issuer covers every host
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Public name or address of the cluster; may be repeated. A new host is ordered only once it leads there
    #[arg(long, value_name = "NAME_OR_ADDRESS")]
    pub points_to: Vec<String>,
    /// Root certificate of a private CA's own HTTPS server
    #[arg(long, value_name = "FILE")]
    pub root: Option<PathBuf>,
    /// Name of the ACMEIssuer resource
    #[arg(long, default_value = "auto")]
    pub name: String,
}
