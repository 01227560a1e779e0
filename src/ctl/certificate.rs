//! The `certificate set` command, which builds a `Certificate` resource from two PEM files.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use reqwest::Method;
use serde_json::json;

use super::apply::print_written;
use super::arguments::CertificateCommand;
use super::client::Client;
use super::node_warning::in_flags;
use super::stored::{find, put};
use crate::api::Transaction;
use crate::model::limits::DOCUMENT_BYTES_MAX;

pub(super) async fn run(client: &Client, command: &CertificateCommand) -> anyhow::Result<()> {
    let CertificateCommand::Set {
        name,
        chain,
        private_key,
        default,
        wait,
    } = command;
    let read =
        |flag, path: &Path| read_pem(path).with_context(|| format!("{flag} {}", path.display()));
    let mut spec =
        json!({"certificate": read("--cert", chain)?, "privateKey": read("--key", private_key)?});
    // A renewal keeps the stored `default` setting unless the flag is given.
    let was_default = find(client, "certificates", name)
        .await?
        .is_some_and(|stored| stored.spec["default"] == true);
    if default.unwrap_or(was_default) {
        spec["default"] = json!(true);
    }
    let body = Transaction {
        preconditions: Vec::new(),
        operations: vec![put("Certificate", name, spec)],
    };
    let path = if *wait {
        "/v1/transactions?wait=live"
    } else {
        "/v1/transactions"
    };
    let outcome = client.write(Method::POST, path, &body).await;
    print_written(
        &in_flags(
            outcome,
            &[("/certificate", "--cert"), ("/privateKey", "--key")],
        )?,
        *wait,
    )
}

fn read_pem(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(DOCUMENT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() <= DOCUMENT_BYTES_MAX,
        "the file is larger than {DOCUMENT_BYTES_MAX} bytes"
    );
    String::from_utf8(bytes).map_err(|_| {
        anyhow!("the file is not PEM text; convert DER and PKCS #12 with openssl first")
    })
}
