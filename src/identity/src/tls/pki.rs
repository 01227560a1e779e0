//! Certificates for tests.

#![allow(
    clippy::unwrap_used,
    clippy::new_without_default,
    reason = "only for tests"
)]

use std::fs;
use std::path::{Path, PathBuf};

use raftgate_model::NodeId;

use super::{AdminFiles, Authority, ClientFiles, Issued, PeerFiles, PeerTls, Subject};

/// A CA and a directory of the certificates that it signed.
pub struct Pki {
    directory: tempfile::TempDir,
    authority: Authority,
}

impl Pki {
    /// Creates a CA in a new temporary directory.
    pub fn new() -> Pki {
        let directory = tempfile::tempdir().unwrap();
        let issued = Authority::create(365).unwrap();
        write(directory.path(), "ca", &issued);
        Pki {
            authority: Authority::load(&issued.certificate, &issued.key).unwrap(),
            directory,
        }
    }

    /// Returns the path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Issues a node certificate, replacing any existing one.
    pub fn node(&self, cluster: &str, id: NodeId, hosts: &[&str]) -> PeerFiles {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        self.sign(
            &format!("node{id}"),
            Subject::Node {
                cluster,
                id,
                hosts: &hosts,
            },
            30,
        )
    }

    /// Issues a client certificate and returns its files in the same form as a node's.
    pub(crate) fn caller(&self, name: &str) -> PeerFiles {
        self.sign(name, Subject::Caller(name), 30)
    }

    pub(super) fn sign(&self, file: &str, subject: Subject<'_>, days: u32) -> PeerFiles {
        let (cert, key) = write(
            self.directory.path(),
            file,
            &self.authority.issue(subject, days).unwrap(),
        );
        PeerFiles {
            ca: self.path("ca.pem"),
            cert,
            key,
        }
    }

    /// Returns the identity of a node of the cluster `test` on 127.0.0.1.
    pub fn peer(&self, id: NodeId) -> PeerTls {
        PeerTls::load(self.node("test", id, &["127.0.0.1"]), "test").unwrap()
    }

    /// Issues the certificate of the ephemeral nodes of the cluster `test`.
    pub fn proxy(&self) -> PeerFiles {
        self.sign("proxy", Subject::Proxy { cluster: "test" }, 30)
    }

    /// Returns the files for an admin API on 127.0.0.1 that accepts client certificates from this
    /// CA.
    pub fn admin(&self) -> AdminFiles {
        let PeerFiles { ca, cert, key } = self.node("test", 1, &["127.0.0.1", "localhost"]);
        AdminFiles {
            cert,
            key,
            client_ca: Some(ca),
        }
    }

    /// Returns the files for a client that trusts this CA and presents a certificate for `name`, if
    /// given.
    pub fn client(&self, name: Option<&str>) -> ClientFiles {
        let identity = name
            .map(|name| self.caller(name))
            .map(|files| (files.cert, files.key));
        ClientFiles {
            ca: Some(self.path("ca.pem")),
            system: false,
            identity,
        }
    }
}

fn write(dir: &Path, name: &str, issued: &Issued) -> (PathBuf, PathBuf) {
    let cert = dir.join(format!("{name}.pem"));
    let key = dir.join(format!("{name}-key.pem"));
    fs::write(&cert, &issued.certificate).unwrap();
    fs::write(&key, &*issued.key).unwrap();
    (cert, key)
}
