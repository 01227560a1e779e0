//! The `certs` commands, which write a CA and its certificates to a directory without contacting a
//! node.
//!
//! `certs renew` replaces all files, and `--force` the files of one certificate. Running nodes
//! watch these files for changes. Each file is written under a temporary name and then renamed, so
//! readers never see a partial file. The key is replaced first. If a node reads the files between
//! the two renames, it sees that the key and certificate do not match and waits for the new
//! certificate.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, bail, ensure};
use raftgate_identity::tls::{Authority, AuthorityError, Issued, Subject};
use raftgate_model::Timestamp;

use crate::arguments::{CertsArguments, CertsCommand, RenewArguments};
use crate::cluster::chart_secrets;
use crate::on_runtime;
use crate::output::print::{STRONG, out, styled, warning};

/// Owner-only permissions for private keys.
pub(crate) const KEY_MODE: u32 = 0o600;
pub(crate) const PUBLIC_MODE: u32 = 0o644;

/// A certificate file and its key file.
struct Pair {
    certificate: PathBuf,
    key: PathBuf,
}

impl Pair {
    fn new(dir: &Path, name: &str) -> Pair {
        Pair {
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        }
    }

    /// Fails if either file exists, unless `force` is set.
    fn check_free(&self, force: bool) -> anyhow::Result<()> {
        let existing = [&self.certificate, &self.key]
            .into_iter()
            .find(|path| !force && path.exists());
        existing.map_or(Ok(()), |path| {
            bail!(
                "{} already exists; use --force to replace it and its key",
                path.display()
            )
        })
    }

    fn write(&self, issued: &Issued) -> anyhow::Result<()> {
        write(&self.key, issued.key.as_bytes(), KEY_MODE)?;
        write(
            &self.certificate,
            issued.certificate.as_bytes(),
            PUBLIC_MODE,
        )
    }

    /// Prints the file names and the expiry date.
    fn print_summary(&self, issued: &Issued) {
        let certificate = self.certificate.display();
        let key = self.key.display();
        out(format!(
            "{certificate} and {key}, valid until {}",
            styled(STRONG, issued.validity)
        ));
    }
}

/// Runs a `certs` subcommand. This blocks.
///
/// # Errors
///
/// Returns an error if a file already exists or cannot be written, or if a name is not valid in a
/// certificate.
pub fn run(command: &CertsCommand) -> anyhow::Result<()> {
    match command {
        CertsCommand::Renew(arguments) => renew(arguments),
        CertsCommand::Kubernetes(arguments) => on_runtime(chart_secrets::keep(arguments))?,
        CertsCommand::Ca { common, days } => make_authority(common, *days),
        CertsCommand::Node {
            id,
            hosts,
            cluster,
            common,
            days,
        } => {
            let subject = Subject::Node {
                cluster,
                id: *id,
                hosts,
            };
            let pair = issue(common, &format!("node{id}"), subject, *days)?;
            out(for_node(*id, cluster, &common.dir, &pair));
            Ok(())
        }
        CertsCommand::Proxy {
            cluster,
            common,
            days,
        } => {
            let pair = issue(common, "proxy", Subject::Proxy { cluster }, *days)?;
            out(for_proxies(cluster, &common.dir, &pair));
            Ok(())
        }
        CertsCommand::Client { name, common, days } => {
            let pair = issue(
                common,
                &format!("client-{name}"),
                Subject::Caller(name),
                *days,
            )?;
            out(for_caller(&common.dir, &pair));
            crate::print_advice(&format!(
                "this certificate is a full admin until an account lists it; to limit it, run \
                 `raftgate account set {name} --role viewer --certificate {name}`"
            ));
            Ok(())
        }
    }
}

fn make_authority(common: &CertsArguments, days: u32) -> anyhow::Result<()> {
    let pair = Pair::new(&common.dir, "ca");
    pair.check_free(common.force)?;
    fs::create_dir_all(&common.dir)
        .with_context(|| format!("directory {}", common.dir.display()))?;
    let issued = Authority::create(days)?;
    pair.write(&issued)?;
    pair.print_summary(&issued);
    out(format!(
        "Copy {} to every node. Keep {} secret: anyone who has it can create nodes for this \
         cluster.\nNext: raftgate certs node 1 --host NAME_OR_IP",
        pair.certificate.display(),
        pair.key.display()
    ));
    Ok(())
}

fn issue(
    common: &CertsArguments,
    name: &str,
    subject: Subject<'_>,
    days: u32,
) -> anyhow::Result<Pair> {
    let pair = Pair::new(&common.dir, name);
    pair.check_free(common.force)?;
    let issued = load_authority(&common.dir)?.issue(subject, days)?;
    pair.write(&issued)?;
    pair.print_summary(&issued);
    Ok(pair)
}

fn load_authority(dir: &Path) -> anyhow::Result<Authority> {
    let ca = Pair::new(dir, "ca");
    let read = |path: &Path| {
        let text = fs::read_to_string(path).map(zeroize::Zeroizing::new);
        text.with_context(|| {
            format!(
                "file {}: set the CA's directory with --dir, or create it with `raftgate certs ca`",
                path.display()
            )
        })
    };
    let authority = Authority::load(&read(&ca.certificate)?, &read(&ca.key)?);
    authority.with_context(|| format!("{} and {}", ca.certificate.display(), ca.key.display()))
}

/// Renews the certificates in a directory. Nothing is written if one of them cannot be read.
fn renew(RenewArguments { dir, days }: &RenewArguments) -> anyhow::Result<()> {
    let authority = load_authority(dir)?;
    let validity = authority.validity();
    let now = Timestamp::of(SystemTime::now()).seconds();
    ensure!(
        validity.is_none_or(|it| it.ends_at > now),
        "the CA has expired; see docs/operate/node-tls.md to replace it"
    );
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("directory {}", dir.display()))? {
        let file = entry?.file_name();
        let name = file.to_str().and_then(|it| it.strip_suffix(".pem"));
        let name = name.filter(|name| *name != "ca" && !name.ends_with("-key"));
        names.extend(name.map(str::to_owned));
    }
    names.sort();
    let mut renewed = Vec::new();
    for name in &names {
        let pair = Pair::new(dir, name);
        let path = pair.certificate.display().to_string();
        let old = fs::read_to_string(&pair.certificate).with_context(|| format!("file {path}"))?;
        if !is_own_name(name) || old.matches("-----BEGIN").count() > 1 || pair.key.is_dir() {
            warning(&format!(
                "{path} is skipped, because `raftgate certs` has not written it in this form"
            ));
            continue;
        }
        let issued = authority.renew(&old, *days).map_err(|error| match error {
            AuthorityError::Damaged(cause) => anyhow::Error::from(cause),
            other => other.into(),
        });
        match issued.with_context(|| format!("file {path}"))? {
            Some(issued) => renewed.push((pair, issued)),
            None => warning(&format!(
                "{path} is skipped, because it is not a node, proxy or client certificate of this \
                 CA"
            )),
        }
    }
    ensure!(
        !renewed.is_empty(),
        "{} has no certificate of its CA; create one with `raftgate certs node`",
        dir.display()
    );
    for (pair, issued) in &renewed {
        replace(&pair.key, &issued.key, KEY_MODE)?;
        replace(&pair.certificate, &issued.certificate, PUBLIC_MODE)?;
        pair.print_summary(issued);
    }
    if let Some(ca) = validity
        && renewed
            .iter()
            .any(|(_, it)| it.validity.ends_at > ca.ends_at)
    {
        warning(&format!(
            "the CA is valid only until {ca}; see docs/operate/node-tls.md to replace it"
        ));
    }
    out("Replace the files on each node and client. A running node reloads them automatically.");
    Ok(())
}

/// Returns true for the file names that the `certs` commands choose. Others may be backups.
fn is_own_name(name: &str) -> bool {
    let id = name.strip_prefix("node");
    name == "proxy" || name.starts_with("client-") || id.is_some_and(|it| it.parse::<u64>().is_ok())
}

/// Replaces the target of `path` and keeps its owner and mode, so that a node can still read it.
fn replace(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let Ok(target) = fs::canonicalize(path) else {
        return write(path, text.as_bytes(), mode);
    };
    let mut prepared = target.clone().into_os_string();
    prepared.push(".renewed");
    write(prepared.as_ref(), text.as_bytes(), KEY_MODE)?;
    let replaced = fs::metadata(&target).and_then(|old| {
        chown(&prepared, Some(old.uid()), Some(old.gid()))?;
        fs::set_permissions(&prepared, old.permissions())?;
        fs::rename(&prepared, &target)
    });
    let replaced = replaced.inspect_err(|_| drop(fs::remove_file(&prepared)));
    replaced.with_context(|| format!("file {}", path.display()))
}

/// Returns instructions for configuring a node with its certificate.
fn for_node(id: u64, cluster: &str, dir: &Path, pair: &Pair) -> String {
    let ca = dir.join("ca.pem");
    let cert = &pair.certificate;
    let key = &pair.key;
    format!(
        "Copy the certificate, the key and {} to the node, and configure it:\n\nnode_id = \
         {id}\n[cluster]\nname = {cluster:?}\ntls = {{ ca = {ca:?}, cert = {cert:?}, key = \
         {key:?} }}\n[admin]\ntls = {{ cert = {cert:?}, key = {key:?}, client_ca = {ca:?} \
         }}\n\nTo renew all certificates, run `raftgate certs renew`; a running node reloads the \
         files automatically.",
        ca.display()
    )
}

/// Returns instructions for configuring ephemeral nodes.
fn for_proxies(cluster: &str, dir: &Path, pair: &Pair) -> String {
    let ca = dir.join("ca.pem");
    let cert = &pair.certificate;
    let key = &pair.key;
    format!(
        "Configure every ephemeral node with it:\n\n[cluster]\nname = {cluster:?}\nephemeral = \
         true\njoin = \"VOTER:7081\"\ntls = {{ ca = {ca:?}, cert = {cert:?}, key = {key:?} \
         }}\n\nKeep the key secret: its holder can read all data and private keys of the cluster."
    )
}

/// Returns instructions for using a client certificate.
fn for_caller(dir: &Path, pair: &Pair) -> String {
    let ca = dir.join("ca.pem");
    let cert = pair.certificate.display();
    let key = pair.key.display();
    format!(
        "To use the certificate:\n\nraftgate --server https://HOST:9081 --ca {} --cert {cert} \
         --key {key} cluster status\n\nYou can also set RAFTGATE_SERVER, RAFTGATE_CA, \
         RAFTGATE_CERT and RAFTGATE_KEY.",
        ca.display()
    )
}

/// Writes a file atomically.
pub(crate) fn write(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    raftgate_base::durable::replace(path, bytes, mode)
        .with_context(|| format!("file {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn common(dir: &Path, force: bool) -> CertsArguments {
        CertsArguments {
            dir: dir.to_owned(),
            force,
        }
    }

    fn node(dir: &Path, hosts: &[&str], force: bool) -> anyhow::Result<()> {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        run(&CertsCommand::Node {
            id: 1,
            hosts,
            cluster: "test".to_owned(),
            common: common(dir, force),
            days: 30,
        })
    }

    #[test]
    fn files_are_replaced_only_with_force_and_keys_are_private() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().join("certs");
        let missing = node(&dir, &["10.0.0.1"], false).unwrap_err();
        assert!(
            format!("{missing:#}").contains("create it with `raftgate certs ca`"),
            "{missing:#}"
        );
        let ca = |force| {
            run(&CertsCommand::Ca {
                common: common(&dir, force),
                days: 30,
            })
        };
        ca(false).unwrap();
        node(&dir, &["10.0.0.1", "gate.example"], false).unwrap();
        run(&CertsCommand::Client {
            name: "alice".to_owned(),
            common: common(&dir, false),
            days: 30,
        })
        .unwrap();
        let key = fs::read_to_string(dir.join("node1-key.pem")).unwrap();
        for error in [
            ca(false).unwrap_err(),
            node(&dir, &["10.0.0.1"], false).unwrap_err(),
        ] {
            assert!(
                error.to_string().contains("already exists; use --force"),
                "{error}"
            );
        }
        assert_eq!(fs::read_to_string(dir.join("node1-key.pem")).unwrap(), key);
        node(&dir, &["10.0.0.1"], true).unwrap();
        assert_ne!(fs::read_to_string(dir.join("node1-key.pem")).unwrap(), key);
        let mut names: Vec<_> = fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        let expected = [
            "ca-key.pem",
            "ca.pem",
            "client-alice-key.pem",
            "client-alice.pem",
            "node1-key.pem",
            "node1.pem",
        ];
        assert_eq!(names, expected);
        for name in names.iter().filter(|name| name.ends_with("-key.pem")) {
            assert_eq!(
                fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777,
                0o600,
                "{name}"
            );
        }
    }

    #[test]
    fn invalid_certificate_names_and_ca_keys_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        run(&CertsCommand::Ca {
            common: common(dir, false),
            days: 30,
        })
        .unwrap();
        for host in ["10.0.0.1:7081", "", "a..b", "https://gate"] {
            let error = node(dir, &[host], false).unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains(&format!("\"{host}\" is not a valid hostname")),
                "{error}"
            );
        }
        let client = |name: &str| {
            run(&CertsCommand::Client {
                name: name.to_owned(),
                common: common(dir, false),
                days: 30,
            })
        };
        assert!(client("../alice").is_err() && client("a b").is_err() && client("").is_err());
        // Replace the CA's key with the key of another CA.
        let other = tempfile::tempdir().unwrap();
        run(&CertsCommand::Ca {
            common: common(other.path(), false),
            days: 30,
        })
        .unwrap();
        fs::copy(other.path().join("ca-key.pem"), dir.join("ca-key.pem")).unwrap();
        let error = node(dir, &["10.0.0.1"], false).unwrap_err();
        assert!(
            format!("{error:#}").contains("the CA's key does not match its certificate"),
            "{error:#}"
        );
    }
}
