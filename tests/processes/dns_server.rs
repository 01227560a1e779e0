//! Runs dnsmasq, BIND or unbound at the address of a cluster's first node.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::Cluster;

/// A DNS server process for the zone `test`, whose records have a one-second TTL.
pub(crate) struct DnsServer {
    program: &'static str,
    pub(crate) host: String,
    dir: PathBuf,
    process: Option<Child>,
    /// The TTL of dnsmasq's records, in seconds.
    pub(crate) ttl: u32,
    /// Extra text for BIND's `options` block.
    pub(crate) options: String,
    /// Extra statements appended to the configuration of BIND or unbound.
    pub(crate) statements: String,
}

impl DnsServer {
    /// Prepares a server without starting it. Panics if `program` is not installed or the user is
    /// not root.
    pub(crate) fn new(program: &'static str, cluster: &Cluster) -> DnsServer {
        let version = Command::new(program)
            .arg(if program == "unbound" { "-V" } else { "-v" })
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        assert!(version.is_ok(), "{program} is not installed");
        assert!(
            rustix::process::geteuid().is_root(),
            "only root may listen on port 53"
        );
        let host = cluster.nodes[0].host.clone();
        let dir = cluster.path().join("dns");
        fs::create_dir(&dir).unwrap();
        // BIND only listens on addresses that are explicitly assigned to an interface.
        let has_address = program != "named" || address_of_loopback("add", &host);
        assert!(has_address, "cannot add {host} to the loopback interface");
        DnsServer {
            program,
            host,
            dir,
            process: None,
            ttl: 1,
            options: String::new(),
            statements: String::new(),
        }
    }

    pub(crate) fn start(&mut self) {
        let host = &self.host;
        let dir = self.dir.display();
        let options = &self.options;
        let ttl = self.ttl;
        let arguments = match self.program {
            "dnsmasq" => format!(
                "--keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --user=root \
                 --pid-file= --local-ttl={ttl} --local=/test/ --bind-interfaces \
                 --listen-address={host} --addn-hosts={dir}/hosts"
            ),
            "unbound" => {
                // A caching resolver backed by the zone file. It refuses other names and queries no
                // other server.
                let settings = format!(
                    r#"auth-zone: name: test zonefile: zone for-downstream: no for-upstream: yes fallback-enabled: no
                    server: interface: {host} directory: "{dir}" username: "" chroot: "" pidfile: "" use-syslog: no do-ip6: no
                    module-config: iterator local-zone: . refuse local-zone: test. transparent do-not-query-address: 0.0.0.0/0
                    "#
                );
                fs::write(self.dir.join("unbound.conf"), settings + &self.statements).unwrap();
                format!("-d -c {dir}/unbound.conf")
            }
            _ => {
                let settings = format!(
                    "options {{ directory \"{dir}\"; listen-on {{ {host}; }}; listen-on-v6 {{ \
                     none; }}; recursion no; pid-file none; session-keyfile none; \
                     dnssec-validation no; {options} }};\ncontrols {{ }};\nzone \"test\" {{ type \
                     primary; file \"zone\"; }};\n"
                );
                fs::write(self.dir.join("named.conf"), settings + &self.statements).unwrap();
                format!("-f -c {dir}/named.conf")
            }
        };
        let log = fs::File::create(self.dir.join("log")).unwrap();
        let mut command = Command::new(self.program);
        command
            .args(arguments.split_whitespace())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    /// Makes `app.test` resolve to `addresses`.
    pub(crate) fn set(&self, addresses: &[String], serial: u32) {
        let hosts: String = addresses
            .iter()
            .map(|address| format!("{address} app.test\n"))
            .collect();
        fs::write(self.dir.join("hosts"), hosts).unwrap();
        let records: String = addresses
            .iter()
            .map(|address| format!("app A {address}\n"))
            .collect();
        self.set_records(&records, serial);
    }

    /// Replaces the records in the zone file of BIND or unbound, and reloads the server.
    pub(crate) fn set_records(&self, records: &str, serial: u32) {
        let zone = format!(
            "$TTL 1\n@ SOA ns root {serial} 60 60 60 1\n@ NS ns\nns A {}\n{records}",
            self.host
        );
        fs::write(self.dir.join("zone"), zone).unwrap();
        if let Some(process) = &self.process {
            kill_process(Pid::from_child(process), Signal::HUP).unwrap();
        }
    }

    pub(crate) fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.stop();
        if self.program == "named" {
            address_of_loopback("del", &self.host);
        }
    }
}

fn address_of_loopback(change: &str, host: &str) -> bool {
    let arguments = ["address", change, &format!("{host}/32"), "dev", "lo"];
    Command::new("ip")
        .args(arguments)
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}
