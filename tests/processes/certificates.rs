//! Creates certificates the way an operator would: runs `raftgate certs`, then copies the files to
//! each node.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftgate_identity::tls::{ClientFiles, client_config};
use reqwest::{Client, ClientBuilder};

use crate::harness::bare;

/// Runs `raftgate certs`, asserts that it succeeds, and returns its output.
pub(crate) fn certs(arguments: &[&str]) -> String {
    let output = bare(env!("CARGO_BIN_EXE_raftgate"))
        .arg("certs")
        .args(arguments)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "certs {arguments:?}: {text}");
    text
}

/// A directory with a CA and the certificates that it signed.
pub(crate) struct Authority {
    dir: PathBuf,
}

impl Authority {
    /// Creates a CA and a client certificate named `tester`.
    pub(crate) fn create(dir: PathBuf) -> Authority {
        let name = dir.to_str().unwrap().to_owned();
        certs(&["ca", "--dir", &name]);
        certs(&["client", "tester", "--dir", &name]);
        Authority { dir }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(crate) fn ca(&self) -> String {
        fs::read_to_string(self.path("ca.pem")).unwrap()
    }

    /// Issues a new certificate for a node, and installs it in the directory `tls`.
    pub(crate) fn certify(&self, id: usize, host: &str, tls: &Path) {
        certs(&[
            "node",
            &id.to_string(),
            "--host",
            host,
            "--cluster",
            "test",
            "--force",
            "--dir",
            self.dir.to_str().unwrap(),
        ]);
        for (from, to) in [
            (format!("node{id}-key.pem"), "node-key.pem"),
            (format!("node{id}.pem"), "node.pem"),
        ] {
            replace(
                &tls.join(to),
                &fs::read_to_string(self.path(&from)).unwrap(),
            );
        }
    }

    /// Builds an HTTPS client, which presents the certificate of `tester` if `is_known` is true.
    pub(crate) fn client(&self, is_known: bool) -> Client {
        let identity = is_known.then(|| {
            (
                self.path("client-tester.pem"),
                self.path("client-tester-key.pem"),
            )
        });
        let files = ClientFiles {
            ca: Some(self.path("ca.pem")),
            system: false,
            identity,
        };
        builder(&files)
            .timeout(Duration::from_secs(20))
            .build()
            .unwrap()
    }

    /// Returns the environment variables that make the CLI connect as `tester`.
    pub(crate) fn environment(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("RAFTGATE_CA", self.path("ca.pem")),
            ("RAFTGATE_CERT", self.path("client-tester.pem")),
            ("RAFTGATE_KEY", self.path("client-tester-key.pem")),
        ]
    }
}

/// Returns a builder for HTTP and HTTPS clients. TLS is preconfigured because reqwest has no
/// default crypto provider here.
pub(crate) fn builder(files: &ClientFiles) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(client_config(files).unwrap())
        .no_proxy()
}

/// Replaces a file atomically.
pub(crate) fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}

/// Returns the `tls` settings of the peer and admin sections, for a node whose files are in `tls`.
pub(crate) fn settings(tls: &Path) -> (String, String) {
    let [ca, cert, key] = ["ca.pem", "node.pem", "node-key.pem"].map(|name| tls.join(name));
    let peer = format!("tls = {{ ca = {ca:?}, cert = {cert:?}, key = {key:?} }}\n");
    (
        peer,
        format!("tls = {{ cert = {cert:?}, key = {key:?}, client_ca = {ca:?} }}\n"),
    )
}
