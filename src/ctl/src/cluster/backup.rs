//! The `backup` command, which atomically saves the `GET /v1/backup` response to a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use raftgate_api::{Page, Resource};
use raftgate_model::Kind;
use raftgate_model::schema::Protection;
use raftgate_model::schema::walk::secrets;
use uuid::Uuid;

use crate::client::Client;
use crate::output::print::{note, out};

/// Owner-only permissions, because a backup is unencrypted apart from its secrets.
const MODE: u32 = 0o600;

/// Runs `backup FILE`.
pub(crate) async fn run(client: &Client, file: &Path, local: bool) -> anyhow::Result<()> {
    if file == Path::new("-") {
        let (revision, bytes) = download(client, io::stdout(), local).await?;
        note(format!("revision {revision}, {bytes} bytes"));
    } else {
        let written = write(client, file, local).await;
        let (revision, bytes) =
            written.with_context(|| format!("{}: no backup was written", file.display()))?;
        out(format!(
            "{}: revision {revision}, {bytes} bytes",
            file.display()
        ));
    }
    let kinds = kinds_with_encrypted_secrets(client).await;
    if !kinds.is_empty() {
        note(format!(
            "the backup contains the encrypted secrets of {} but not the key to decrypt them; \
             back up that key as well (secrets.key_file, or raftgate secrets export)",
            kinds.join(" and ")
        ));
    }
    Ok(())
}

/// Returns the plurals of the kinds whose first resources have an encrypted secret. A kind is
/// omitted if its query fails, because the backup itself has succeeded.
async fn kinds_with_encrypted_secrets(client: &Client) -> Vec<&'static str> {
    let mut plurals = Vec::new();
    for kind in Kind::ALL {
        if !kind.info().has_secrets(Protection::Sealed) {
            continue;
        }
        let path = format!("/v1/{}?limit=1000&consistency=local", kind.plural());
        let page = client.get::<Page<Resource>>(&path).await;
        // An issuer's account and certificates have private keys.
        let has_secret = |item: &Resource| {
            kind == Kind::AcmeIssuer
                || secrets(kind, &item.spec)
                    .iter()
                    .any(|secret| secret.protection == Protection::Sealed)
        };
        if page.is_ok_and(|page| page.items.iter().any(has_secret)) {
            plurals.push(kind.plural());
        }
    }
    plurals
}

async fn write(client: &Client, file: &Path, local: bool) -> anyhow::Result<(String, u64)> {
    match fs::metadata(file) {
        Ok(metadata) if metadata.is_dir() => bail!("it is a directory"),
        // Write directly to a device or pipe instead of replacing it.
        Ok(metadata) if !metadata.is_file() => {
            return download(client, OpenOptions::new().write(true).open(file)?, local).await;
        }
        _ => {}
    }
    // Preserve a symbolic link, even if its target does not exist yet.
    let linked = || fs::read_link(file).map(|link| file.with_file_name("").join(link));
    let target = fs::canonicalize(file)
        .or_else(|_| linked())
        .unwrap_or_else(|_| file.to_path_buf());
    let partial = Partial::create(&target)?;
    let written = download(client, &partial.file, local).await?;
    partial.file.sync_all()?;
    partial.rename_to(&target)?;
    Ok(written)
}

/// Downloads the backup to `output`, and returns its revision and size in bytes.
async fn download(
    client: &Client,
    mut output: impl Write,
    local: bool,
) -> anyhow::Result<(String, u64)> {
    let path = if local {
        "/v1/backup?consistency=local"
    } else {
        "/v1/backup"
    };
    let mut bytes = 0;
    let write_chunk = |chunk: &[u8]| {
        bytes += chunk.len() as u64;
        output.write_all(chunk)
    };
    let revision = client.download(path, "*/*", write_chunk).await?;
    output.flush()?;
    Ok((revision, bytes))
}

/// A uniquely named temporary file next to the target. It is removed on drop unless it was renamed.
struct Partial {
    path: PathBuf,
    file: File,
}

impl Partial {
    fn create(target: &Path) -> anyhow::Result<Partial> {
        let mut name = target
            .file_name()
            .context("the file must have a name")?
            .to_os_string();
        name.push(format!(".{}.part", Uuid::new_v4().simple()));
        let path = target.with_file_name(name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(MODE)
            .open(&path)?;
        Ok(Partial { path, file })
    }

    fn rename_to(self, target: &Path) -> io::Result<()> {
        fs::rename(&self.path, target)?;
        let directory = target
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        File::open(directory)?.sync_all()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // This fails harmlessly if the file was already renamed.
        let _ = fs::remove_file(&self.path);
    }
}
