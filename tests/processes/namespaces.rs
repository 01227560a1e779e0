//! Tests three nodes on non-loopback addresses, each in its own network namespace and without the
//! `insecure` option.
//!
//! The test needs root and `ip`, and fails with a message if either is missing. The nodes are
//! connected through a namespace that acts as a switch, so the machine's own network is untouched.
//! The namespaces are removed regardless of how the test ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::certificates::{Authority, replace, settings};
use crate::harness::{Node, PROGRAM, bare, eventually};

/// The names of network namespaces, which are removed on drop.
struct Namespaces(Vec<String>);

fn ip(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip")
        .args(arguments.split(' '))
        .output()
        .map_err(|error| format!("ip: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("ip {arguments}: {}", stderr.trim()))
    }
}

impl Namespaces {
    /// Creates a switch at 10.78.0.254, and nodes 1 to `count` at 10.78.0.N.
    fn create(count: usize) -> Result<Namespaces, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("this user is not root".to_owned());
        }
        let process = std::process::id();
        let mut namespaces = Namespaces(Vec::new());
        let switch = namespaces.add(&format!("raftgate-{process}-switch"))?;
        for line in [
            "link add nodes type bridge",
            "addr add 10.78.0.254/24 dev nodes",
            "link set nodes up",
            "link set lo up",
        ] {
            ip(&format!("-n {switch} {line}"))?;
        }
        for number in 1..=count {
            let node = namespaces.add(&format!("raftgate-{process}-{number}"))?;
            ip(&format!(
                "-n {switch} link add port{number} type veth peer name eth0 netns {node}"
            ))?;
            ip(&format!(
                "-n {switch} link set port{number} master nodes up"
            ))?;
            for line in [
                &*format!("addr add {}/24 dev eth0", host(number)),
                "link set eth0 up",
                "link set lo up",
            ] {
                ip(&format!("-n {node} {line}"))?;
            }
        }
        Ok(namespaces)
    }

    fn add(&mut self, name: &str) -> Result<String, String> {
        ip(&format!("netns add {name}"))?;
        self.0.push(name.to_owned());
        Ok(name.to_owned())
    }

    /// Returns the command prefix that runs a program in a namespace. Number 0 is the switch.
    fn wrapper(&self, number: usize) -> Vec<String> {
        vec![
            "nsenter".to_owned(),
            format!("--net=/run/netns/{}", self.0[number]),
            "--".to_owned(),
        ]
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in &self.0 {
            let _ = ip(&format!("netns delete {name}"));
        }
    }
}

fn host(number: usize) -> String {
    format!("10.78.0.{number}")
}

fn prepare(
    directory: &Path,
    authority: &Authority,
    ca: &Authority,
    number: usize,
    place: &str,
    wrapper: Vec<String>,
) -> Node {
    let dir = directory.join(format!("node{number}"));
    let host = host(number);
    let tls = dir.join("tls");
    fs::create_dir_all(&tls).unwrap();
    replace(&tls.join("ca.pem"), &ca.ca());
    authority.certify(number, &host, &tls);
    let (peer, admin) = settings(&tls);
    let config = format!(
        "node_id = {number}\ndata_dir = {:?}\n[cluster]\nname = \"test\"\npeer_address = \
         \"{host}:7081\"\n{place}\n{peer}[admin]\naddress = \
         \"{host}:9081\"\n{admin}[[listener]]\naddress = \"{host}:8081\"\n",
        dir.join("data"),
    );
    let mut node = Node::new(PROGRAM.into(), number, host, dir);
    node.scheme = "https";
    node.wrapper = wrapper;
    fs::write(node.config_file(), config).unwrap();
    node
}

/// Runs the CLI in the switch's namespace, with a client certificate issued by `authority`.
fn call(
    namespaces: &Namespaces,
    authority: &Authority,
    number: usize,
    arguments: &[&str],
) -> (bool, String) {
    let wrapper = namespaces.wrapper(0);
    let mut command = bare(&wrapper[0]);
    command
        .args(&wrapper[1..])
        .arg(env!("CARGO_BIN_EXE_raftgate"));
    command
        .args(["--server", &format!("https://{}:9081", host(number))])
        .args(arguments)
        .envs(authority.environment());
    let output = command.stdin(Stdio::null()).output().unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ip and root"]
async fn nodes_on_a_real_network_need_certificates_and_nothing_else() {
    // Create the namespaces first, so that they are dropped after the nodes.
    let namespaces = Namespaces::create(4).unwrap();
    let directory = TempDir::with_prefix("raftgate-").unwrap();
    let path = |name: &str| -> PathBuf { directory.path().join(name) };
    let authority = Authority::create(path("certs"));
    let other = Authority::create(path("other"));
    let members: Vec<String> = (1..=3)
        .map(|number| format!("{number} = \"{}:7081\"", host(number)))
        .collect();
    let place = format!("initial_members = {{ {} }}", members.join(", "));
    let mut nodes: Vec<Node> = (1..=3)
        .map(|number| {
            prepare(
                directory.path(),
                &authority,
                &authority,
                number,
                &place,
                namespaces.wrapper(number),
            )
        })
        .collect();
    nodes.iter_mut().for_each(Node::start);
    for number in 1..=3 {
        eventually("a write at each node", || async {
            let path = format!("/from-{number}");
            let (is_done, _) = call(
                &namespaces,
                &authority,
                number,
                &["route", "set", "a", "--path", &path, "--to", "127.0.0.1:1"],
            );
            is_done.then_some(())
        })
        .await;
    }
    let (is_done, status) = call(&namespaces, &authority, 2, &["cluster", "status"]);
    assert!(
        is_done && (1..=3).all(|number| status.contains(&format!("https://{}:9081", host(number)))),
        "{status}"
    );

    // This node trusts the cluster's CA and has a valid address, but another CA signed its
    // certificate.
    let place = format!("join = \"{}:7081\"", host(1));
    let mut stranger = prepare(
        directory.path(),
        &other,
        &authority,
        4,
        &place,
        namespaces.wrapper(4),
    );
    stranger.start();
    eventually("node 1 refuses the stranger", || async {
        let log = nodes[0].log();
        let refusal = log
            .lines()
            .find(|line| line.contains("peer connection refused"))?;
        assert!(
            refusal.contains(&host(4)) && refusal.contains("is not signed by a CA"),
            "{refusal}"
        );
        Some(())
    })
    .await;
    eventually("the stranger logs the failure", || async {
        stranger.log().contains("peer not reached").then_some(())
    })
    .await;
    let (_, status) = call(&namespaces, &authority, 1, &["cluster", "status"]);
    assert!(!status.contains(&host(4)), "{status}");
}
