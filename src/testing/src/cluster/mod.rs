//! Runs nodes as processes.
//!
//! Node N has the address `.N` in a [`Subnet`], and the default ports. A restarted node keeps its
//! address, and clusters of parallel tests do not collide.

mod node;

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

pub use self::node::{Node, bare};
use crate::ports::Subnet;

/// The program, addresses and directory of one cluster. Drop its nodes first.
#[derive(Debug)]
pub struct Testbed {
    program: PathBuf,
    subnet: Subnet,
    directory: TempDir,
    is_under_test: bool,
}

impl Testbed {
    /// Reserves a subnet, and creates a directory in `parent`.
    pub fn new(program: impl Into<PathBuf>, parent: impl AsRef<Path>) -> Testbed {
        Testbed {
            program: program.into(),
            subnet: Subnet::claim(),
            directory: TempDir::with_prefix_in("raftgate-", parent).unwrap(),
            is_under_test: false,
        }
    }

    /// Sets [`Node::is_under_test`] for all nodes. Benchmarks do not.
    pub fn under_test(self) -> Testbed {
        Testbed {
            is_under_test: true,
            ..self
        }
    }

    /// Returns an address in the cluster's subnet.
    pub fn host(&self, number: usize) -> String {
        self.subnet.host(number)
    }

    /// Returns the directory that contains the nodes' directories.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Configures node `id` of the `count` nodes that found the cluster `name`. `rest` follows the
    /// listener's address.
    pub fn founder(&self, id: usize, count: usize, name: &str, rest: &str) -> Node {
        let member = |id| format!("{id} = \"{}:7081\"", self.host(id));
        let members: Vec<String> = (1..=count).map(member).collect();
        let origin = format!("initial_members = {{ {} }}", members.join(", "));
        self.node(id, &format!("node_id = {id}\n"), name, &origin, rest)
    }

    /// Configures a node that has no ID yet, and joins through the member at `host`.
    pub fn joining(&self, number: usize, host: &str, name: &str, rest: &str) -> Node {
        self.node(number, "", name, &format!("join = \"{host}:7081\""), rest)
    }

    fn node(&self, number: usize, id: &str, name: &str, origin: &str, rest: &str) -> Node {
        let host = self.host(number);
        let dir = self.path().join(format!("node{number}"));
        fs::create_dir_all(&dir).unwrap();
        let mut node = Node::new(self.program.clone(), number, host.clone(), dir);
        node.is_under_test = self.is_under_test;
        let config = format!(
            "{id}data_dir = {:?}\n[cluster]\nname = \"{name}\"\npeer_address = \
             \"{host}:7081\"\n{origin}\n[admin]\naddress = \"{host}:9081\"\n[[listener]]\naddress \
             = \"{host}:8081\"\n{rest}",
            node.data_dir(),
        );
        fs::write(node.config_file(), config).unwrap();
        node
    }
}
