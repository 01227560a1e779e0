//! The `init` command, which writes the configuration files and certificates for a new cluster that
//! runs on this machine or on the given hosts.
//!
//! All files are built in memory first, so nothing is written if a host is invalid or a file
//! already exists.

use std::fs;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use itertools::Itertools as _;
use raftgate_config::NodeConfig;
use raftgate_identity::tls::{Authority, Issued, Subject};
use serde_json::json;
use zeroize::Zeroizing;

use crate::arguments::{CA_DAYS, CERTIFICATE_DAYS, InitArguments};
use crate::cluster::certs::{KEY_MODE, PUBLIC_MODE, write};
use crate::output::print::{out, warning};

const LOOPBACK: &str = "127.0.0.1";
/// The ports of node 1. On a single machine, each additional node uses the next port.
const PEER_PORT: usize = 7081;
const ADMIN_PORT: usize = 9081;
const HTTP_PORT: usize = 8081;
const HTTPS_PORT: usize = 8441;

/// A planned cluster and the files generated for it so far.
struct Plan<'a> {
    /// The output directory, as an absolute path.
    dir: PathBuf,
    nodes: usize,
    /// The host of each node, or empty if all nodes run on this machine.
    hosts: &'a [String],
    tls: bool,
    /// Each file's path (relative to `dir`), contents and mode.
    files: Vec<(String, Zeroizing<String>, u32)>,
}

/// Writes the files and prints the next steps.
///
/// # Errors
///
/// Returns an error if the arguments are inconsistent, or if a file already exists or cannot be
/// written.
pub fn init(arguments: &InitArguments) -> anyhow::Result<()> {
    let InitArguments {
        nodes,
        tls,
        hosts,
        dir,
    } = arguments;
    let nodes = nodes.map_or(hosts.len().max(1), usize::from);
    ensure!(
        hosts.is_empty() || hosts.len() == nodes,
        "--nodes is {nodes}, but --host lists {}; specify one host per node",
        hosts.len()
    );
    ensure!(
        hosts.iter().all_unique(),
        "--host: each node needs its own host; without --host all nodes run on this machine"
    );
    let mut plan = Plan {
        dir: std::path::absolute(dir)?,
        nodes,
        hosts,
        tls: *tls || !hosts.is_empty(),
        files: Vec::new(),
    };
    if plan.tls {
        plan.add_certificates()?;
    }
    for id in 1..=nodes {
        plan.add(plan.config_name(id), &plan.config(id), PUBLIC_MODE);
    }
    plan.add(
        "client.env".to_owned(),
        &plan.client_environment(),
        PUBLIC_MODE,
    );
    if let Some(path) = plan
        .files
        .iter()
        .map(|(name, ..)| dir.join(name))
        .find(|path| path.exists())
    {
        bail!(
            "{} already exists, so nothing was written; choose another directory with --dir",
            path.display()
        );
    }
    for (name, text, mode) in &plan.files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap_or(dir))
            .with_context(|| format!("cannot create the parent directory of {}", path.display()))?;
        write(&path, text.as_bytes(), *mode)?;
    }
    if nodes.is_multiple_of(2) {
        warning(&format!(
            "{nodes} nodes tolerate no more failures than {}, because changes require a majority",
            nodes - 1
        ));
    }
    plan.print_next_steps(dir);
    Ok(())
}

/// Prints the addresses of a node that was started without a configuration, and the next steps.
pub fn announce_standalone(config: &NodeConfig) {
    let proxy = config
        .listeners
        .iter()
        .map(|listener| listener.address)
        .join(", ");
    let data = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    if Path::new("node1.toml").exists() {
        warning(
            "node1.toml is not used; to start that node, run: raftgate serve --config node1.toml",
        );
    }
    out(format!(
        "\nOne node is running with the defaults; `raftgate init` writes a configuration to \
         edit.\n  proxy  http://{proxy}\n  admin  http://{}\n  peers  {}\n  data   {}\n\
         Next, with your backend on port 9001:\n  raftgate route set app --to 127.0.0.1:9001\n  \
         curl -i http://{proxy}/\n",
        config.admin.address,
        config.cluster.peer_address,
        data.display()
    ));
}

/// Quotes a path as a TOML string. JSON escapes are also valid in TOML.
pub(crate) fn toml_string(path: &Path) -> String {
    json!(path.to_string_lossy()).to_string()
}

pub(crate) fn shell_quote(text: &str) -> String {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/._-:,".contains(&byte));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

impl Plan<'_> {
    fn add(&mut self, name: String, text: &str, mode: u32) {
        self.files
            .push((name, Zeroizing::new(text.to_owned()), mode));
    }

    fn add_pair(&mut self, name: &str, issued: &Issued) {
        self.add(format!("{name}.pem"), &issued.certificate, PUBLIC_MODE);
        self.add(format!("{name}-key.pem"), &issued.key, KEY_MODE);
    }

    /// Adds the CA and certificates. `certs/` has the same layout as the output of
    /// `raftgate certs`, so that command can be used to renew them.
    fn add_certificates(&mut self) -> anyhow::Result<()> {
        let ca = Authority::create(CA_DAYS)?;
        let authority = Authority::load(&ca.certificate, &ca.key)?;
        self.add_pair("certs/ca", &ca);
        self.add_pair(
            "certs/client-admin",
            &authority.issue(Subject::Caller("admin"), CERTIFICATE_DAYS)?,
        );
        for id in 1..=self.nodes {
            // Include loopback so that commands can be run on the node itself or through a
            // forwarded port.
            let hosts: Vec<String> = self
                .hosts
                .get(id - 1)
                .cloned()
                .into_iter()
                .chain([LOOPBACK.to_owned()])
                .collect();
            let subject = Subject::Node {
                cluster: "raftgate",
                id: id as u64,
                hosts: &hosts,
            };
            let issued = authority
                .issue(subject, CERTIFICATE_DAYS)
                .context("--host")?;
            self.add_pair(&format!("certs/node{id}"), &issued);
            if !self.hosts.is_empty() {
                self.add_pair(&format!("node{id}/node{id}"), &issued);
                self.add(format!("node{id}/ca.pem"), &ca.certificate, PUBLIC_MODE);
            }
        }
        Ok(())
    }

    fn config_name(&self, id: usize) -> String {
        if self.hosts.is_empty() {
            format!("node{id}.toml")
        } else {
            format!("node{id}/node.toml")
        }
    }

    /// Returns the address that node `id` listens on, and the address that others connect to.
    fn addresses(&self, id: usize, port: usize) -> [String; 2] {
        match self.hosts.get(id - 1) {
            None => [(); 2].map(|()| format!("{LOOPBACK}:{}", port + id - 1)),
            Some(host) if host.parse::<Ipv6Addr>().is_ok() => {
                [format!("[::]:{port}"), format!("[{host}]:{port}")]
            }
            Some(host) => [format!("0.0.0.0:{port}"), format!("{host}:{port}")],
        }
    }

    fn config(&self, id: usize) -> String {
        let (data, certs, log, http, https) = if self.hosts.is_empty() {
            // A single node reuses the data directory that `serve` uses when it has no
            // configuration.
            let data = self.dir.join(if self.nodes == 1 {
                "data".to_owned()
            } else {
                format!("data{id}")
            });
            (
                data,
                self.dir.join("certs"),
                self.dir.join(format!("access{id}.log")),
                HTTP_PORT,
                HTTPS_PORT,
            )
        } else {
            (
                "/var/lib/raftgate".into(),
                "/etc/raftgate".into(),
                "/var/log/raftgate/access.log".into(),
                80,
                443,
            )
        };
        let [[peer, _], [admin, _], [http, _], [https, _]] =
            [PEER_PORT, ADMIN_PORT, http, https].map(|port| self.addresses(id, port));
        let [ca, cert, key] = [
            "ca.pem".to_owned(),
            format!("node{id}.pem"),
            format!("node{id}-key.pem"),
        ]
        .map(|name| toml_string(&certs.join(name)));
        let members = (1..=self.nodes)
            .map(|id| format!("{id} = \"{}\"", self.addresses(id, PEER_PORT)[1]))
            .join(", ");
        let nodes = self.nodes;
        let data = toml_string(&data);
        let log = toml_string(&log);
        let off = if self.tls { "" } else { "# " };
        format!(
            r#"# Node {id} of {nodes}. docs/reference/node.md lists all keys. Validate changes with `raftgate check FILE`.
# Routes are not in this file: `raftgate route set` and `raftgate apply` send them to any node.

node_id = {id}
data_dir = {data}

[cluster]
# The address that other nodes connect to.
peer_address = "{peer}"
# Used only on the first start. The cluster forms once all of these nodes are running.
initial_members = {{ {members} }}
# Mutual TLS, required on addresses other than loopback. `raftgate certs` creates and renews the files.
{off}tls = {{ ca = {ca}, cert = {cert}, key = {key} }}

[admin]
# The address of the admin API, which serves the command line, /metrics and /readyz.
address = "{admin}"
{off}tls = {{ cert = {cert}, key = {key}, client_ca = {ca} }}

[[listener]]
address = "{http}"
# Redirects all requests to HTTPS, except ACME challenges.
{off}redirect_to_https = true
# Load balancers whose X-Forwarded-For is trusted.
# trusted_proxies = ["10.0.0.0/8"]

# An HTTPS listener. Add its certificates with `raftgate certificate auto` or `set`.
{off}[[listener]]
{off}name = "https"
{off}address = "{https}"
{off}tls = true
# Also serves HTTP/3, if firewalls let UDP reach this port.
{off}http3 = true

# Logs one JSON object per request. The path "-" means standard output.
# [access_log]
# path = {log}

# Sends traces to an OpenTelemetry collector.
# [tracing]
# otlp_endpoint = "http://127.0.0.1:4317"
# sample_ratio = 0.01
"#
        )
    }

    fn client_environment(&self) -> String {
        let servers = (1..=self.nodes)
            .map(|id| self.addresses(id, ADMIN_PORT)[1].clone())
            .join(",");
        let files = [
            ("CA", "ca.pem"),
            ("CERT", "client-admin.pem"),
            ("KEY", "client-admin-key.pem"),
        ]
        .into_iter()
        .filter(|_| self.tls);
        let files = files.map(|(variable, name)| {
            (
                variable,
                self.dir.join("certs").join(name).display().to_string(),
            )
        });
        let mut lines = [("SERVER", servers)]
            .into_iter()
            .chain(files)
            .map(|(name, value)| format!("export RAFTGATE_{name}={}\n", shell_quote(&value)));
        lines.join("")
    }

    /// Prints how to start the cluster. `dir` is the directory as the user typed it.
    fn print_next_steps(&self, dir: &Path) {
        let path = |name: &str| shell_quote(&dir.join(name).to_string_lossy());
        if self.hosts.is_empty() {
            out("The configuration has been written. Start each node:");
            (1..=self.nodes).for_each(|id| {
                out(format!(
                    "  raftgate serve --config {} &",
                    path(&self.config_name(id))
                ))
            });
        } else {
            for (host, id) in self.hosts.iter().zip(1..) {
                out(format!(
                    "Copy {} to {host}, and run the following there:",
                    path(&format!("node{id}"))
                ));
                out(format!(
                    "  install -g raftgate -m 640 node{id}/* /etc/raftgate && systemctl enable \
                     --now raftgate"
                ));
            }
        }
        out(format!(
            "Then:\n  . {}\n  raftgate cluster status\n  raftgate route set app --to HOST:PORT",
            path("client.env")
        ));
        if self.tls {
            out(
                "  raftgate certificate auto letsencrypt --agree-to-terms    # for the hosts of \
                 routes",
            );
            out("  raftgate certificate set app --cert FILE --key FILE       # or your own");
            out(format!(
                "Keep {} private, because it signs the certificates of new nodes. Node \
                 certificates are valid for {CERTIFICATE_DAYS} days.",
                path("certs/ca-key.pem")
            ));
        }
    }
}
