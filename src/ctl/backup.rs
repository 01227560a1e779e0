//! `backup`: what `GET /v1/backup` answers, in a file that is there once it is whole.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde_json::Value;
use uuid::Uuid;

use super::client::Client;
use super::print::{list, note, out};
use crate::model::Kind;

/// Readable by its owner alone: secrets in it are sealed, the rest is not.
const MODE: u32 = 0o600;

/// `backup FILE`
pub(super) async fn run(client: &Client, file: &Path, local: bool) -> anyhow::Result<()> {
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
    if let Some(secrets) = encrypted_secrets(client).await {
        note(format!(
            "it has encrypted {secrets}, and not the key that opens them: keep that too (secrets.key_file, or raftgate secrets export)"
        ));
    }
    Ok(())
}

/// What the configuration has that needs the key; `None` also if the node does not say, as an earlier version may not.
async fn encrypted_secrets(client: &Client) -> Option<&'static str> {
    let certificates = client
        .get("/v1/certificates?limit=1&consistency=local")
        .await
        .unwrap_or_default();
    let discoveries = client
        .get("/v1/discoveries?limit=1000&consistency=local")
        .await
        .unwrap_or_default();
    let has_secret = |item: &Value| {
        Kind::Discovery
            .secret_fields()
            .iter()
            .any(|field| item["spec"].get(field).is_some())
    };
    match (
        !list(&certificates, "items").is_empty(),
        list(&discoveries, "items").iter().any(has_secret),
    ) {
        (true, true) => Some("private keys and credentials of registries"),
        (true, false) => Some("private keys"),
        (false, true) => Some("credentials of registries"),
        (false, false) => None,
    }
}

async fn write(client: &Client, file: &Path, local: bool) -> anyhow::Result<(String, u64)> {
    match fs::metadata(file) {
        Ok(found) if found.is_dir() => bail!("it is a directory"),
        // A device or a pipe is written to, and stays what it is.
        Ok(found) if !found.is_file() => {
            return download(client, OpenOptions::new().write(true).open(file)?, local).await;
        }
        _ => {}
    }
    // A link stays a link, also where what it leads to is not there yet.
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

/// Gives the revision, and how many bytes there are.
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
    let take = |piece: &[u8]| {
        bytes += piece.len() as u64;
        output.write_all(piece)
    };
    let revision = client.download(path, "*/*", take).await?;
    output.flush()?;
    Ok((revision, bytes))
}

/// A file under a name that nobody else has, beside the one that it becomes. Removed unless it does.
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
        // Once it has its name there is none under this one.
        let _ = fs::remove_file(&self.path);
    }
}
