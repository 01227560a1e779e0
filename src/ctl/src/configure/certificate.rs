//! The `certificate` commands, which store PEM files or switch on automatic certificates.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use raftgate_api::{
    AccountReplacement, AccountReplacementResult, Renewal, RenewalResult, Transaction,
};
use raftgate_model::Kind;
use raftgate_model::limits::DOCUMENT_BYTES_MAX;
use raftgate_model::text::decoded;
use reqwest::Method;
use serde_json::json;

use crate::arguments::{AutoArguments, CertificateCommand};
use crate::client::Client;
use crate::configure::apply::print_awaited;
use crate::configure::apply::print_written;
use crate::configure::stored::{add_if_unchanged, find, put};
use crate::output::node_warning::in_flags;
use crate::output::print::{out, warning};

pub(crate) async fn run(client: &Client, command: &CertificateCommand) -> anyhow::Result<()> {
    match command {
        CertificateCommand::Auto(arguments) => auto(client, arguments).await,
        CertificateCommand::Status { host, wait, output } => {
            super::domain::status(client, host, *wait, *output).await
        }
        CertificateCommand::Renew { name } => {
            let body = Renewal { name: name.clone() };
            let result: RenewalResult = client.ask("/v1/renewals", &body).await?;
            let RenewalResult {
                name,
                next_attempt_at,
                waits_for,
            } = result;
            let reason = if waits_for.is_empty() {
                waits_for
            } else {
                format!(", and waits for {waits_for}")
            };
            out(format!(
                "certificate {name} is due at {next_attempt_at}{reason}; see `raftgate get certificate {name}`"
            ));
            Ok(())
        }
        CertificateCommand::ReplaceAccount { issuer } => {
            let body = AccountReplacement {
                issuer: issuer.clone(),
            };
            let result: AccountReplacementResult = client.ask("/v1/acme-accounts", &body).await?;
            out(format!(
                "the next order creates a new account for {} (orders requested: {}); `raftgate \
                 get certificates` shows its URL for CAA records",
                result.issuers.join(", "),
                result.orders
            ));
            Ok(())
        }
        CertificateCommand::Set {
            name,
            chain,
            private_key,
            default,
            wait,
        } => set(client, name, chain, private_key, *default, *wait).await,
    }
}

/// Creates an issuer for the hosts of routes, or changes the given fields of the stored one.
async fn auto(client: &Client, arguments: &AutoArguments) -> anyhow::Result<()> {
    let kind = Kind::AcmeIssuer;
    let stored = find(client, kind.plural(), &arguments.name).await?;
    let mut spec = stored
        .as_ref()
        .map_or_else(|| json!({}), |it| it.spec.clone());
    if spec["server"] != arguments.directory
        && let Some(fields) = spec.as_object_mut()
    {
        for name in ["tls", "externalAccountBinding"] {
            if fields.remove(name).is_some() && !(name == "tls" && arguments.root.is_some()) {
                warning(&format!("`{name}` of the former CA is removed"));
            }
        }
    }
    spec["server"] = json!(arguments.directory);
    spec["agreeToTerms"] = json!(arguments.agree_to_terms);
    if spec.get("routes").is_none() {
        spec["routes"] = json!({});
    }
    if !arguments.hosts.is_empty() {
        spec["routes"]["hostnames"] = json!(arguments.hosts);
    }
    if !arguments.points_to.is_empty() {
        spec["routes"]["pointsTo"] = json!(arguments.points_to);
    }
    if let Some(email) = &arguments.email {
        spec["email"] = json!(email);
    }
    if let Some(path) = &arguments.root {
        let root = read_pem(path).with_context(|| format!("--root {}", path.display()))?;
        spec["tls"]["caCertificates"] = json!(root);
    }
    let mut body = Transaction::default();
    add_if_unchanged(
        &mut body,
        put(kind.as_str(), &arguments.name, spec),
        stored.as_ref(),
    );
    let outcome = client.write(Method::POST, "/v1/transactions", &body).await;
    let flags = [
        ("/server", "CA"),
        ("/email", "--email"),
        ("/hostnames", "--host"),
        ("/pointsTo", "--points-to"),
        ("/tls", "--root"),
    ];
    print_written(&in_flags(outcome, &flags)?);
    out("`raftgate get certificates` shows the progress, and the reason for any failure");
    Ok(())
}

async fn set(
    client: &Client,
    name: &str,
    chain: &Path,
    private_key: &Path,
    default: Option<bool>,
    wait: bool,
) -> anyhow::Result<()> {
    let read =
        |flag, path: &Path| read_pem(path).with_context(|| format!("{flag} {}", path.display()));
    let mut spec =
        json!({"certificate": read("--cert", chain)?, "privateKey": read("--key", private_key)?});
    // A renewal keeps the stored `default` setting unless the flag is given.
    let stored = find(client, "certificates", name).await?;
    let stored = stored.map(|it| it.spec).unwrap_or_default();
    let was_default = stored["default"] == true;
    if default.unwrap_or(was_default) {
        spec["default"] = json!(true);
    }
    let body = Transaction {
        preconditions: Vec::new(),
        operations: vec![put("Certificate", name, spec)],
    };
    let path = if wait {
        "/v1/transactions?wait=live"
    } else {
        "/v1/transactions"
    };
    let outcome = client.write(Method::POST, path, &body).await;
    if outcome.is_ok() && stored.get("acme").is_some() {
        warning(&format!(
            "Certificate {name} no longer has `acme`, so it is not renewed; to serve the upload \
             only until the CA has issued, add `acme` again with `raftgate apply`"
        ));
    }
    print_awaited(
        client,
        &in_flags(
            outcome,
            &[("/certificate", "--cert"), ("/privateKey", "--key")],
        )?,
        wait,
    )
}

fn read_pem(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    decoded(File::open(path)?)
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
