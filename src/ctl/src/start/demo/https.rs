//! The certificate for the demo's HTTPS listeners.

use std::path::PathBuf;

use raftgate_identity::tls::{Authority, Subject};
use reqwest::Method;
use serde_json::json;

use super::nodes::Nodes;

const DAYS: u32 = 90;

/// Stores a certificate for `localhost`, and returns the file with its CA.
pub(super) async fn add_certificate(nodes: &Nodes) -> anyhow::Result<PathBuf> {
    let root = Authority::create(DAYS)?;
    let subject = Subject::Node {
        cluster: "demo",
        id: 1,
        hosts: &["localhost".to_owned()],
    };
    let issued = Authority::load(&root.certificate, &root.key)?.issue(subject, DAYS)?;
    let spec = json!({"certificate": issued.certificate, "privateKey": *issued.key});
    let admin = nodes.node(0).client()?;
    let admin = admin.with_message("Add a certificate for localhost");
    admin
        .write(Method::PUT, "/v1/certificates/localhost?wait=live", &spec)
        .await?;
    let file = nodes.dir().join("ca.pem");
    std::fs::write(&file, &root.certificate)?;
    Ok(file)
}
