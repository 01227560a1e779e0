//! Arguments of `ingress check`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Output;

/// Commands under `ingress`.
#[derive(Debug, Subcommand)]
pub enum IngressCommand {
    /// Check how Ingresses that ingress-nginx serves would work here; needs no cluster
    Check(IngressArguments),
}

/// Flags of `ingress check`.
#[derive(Debug, Args)]
pub struct IngressArguments {
    /// Output of `kubectl get ingress,ingressclass,service -A -o yaml`, other objects, a directory,
    /// or - for stdin; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Check only the Ingresses of this class, and those without one
    #[arg(long, value_name = "NAME")]
    pub class: Option<String>,
    /// A host that `auth-url` may name, as in `ingress.authHosts`; may be repeated
    #[arg(long = "auth-host", value_name = "HOST")]
    pub auth_hosts: Vec<String>,
    /// An annotation that counts as absent, as in `ingress.ignoreAnnotations`; may be repeated
    #[arg(long = "ignore-annotation", value_name = "NAME")]
    pub ignored: Vec<String>,
    /// The value of `ingress.sslPassthrough` [default: as in the Deployment of ingress-nginx]
    #[arg(long, value_name = "BOOL")]
    pub ssl_passthrough: Option<bool>,
    /// The value of `ingress.keepGuardedPrefixes`
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub keep_guarded_prefixes: bool,
    /// Exit with status 3 also if an Ingress behaves differently, not only if one is refused
    #[arg(long)]
    pub strict: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}
