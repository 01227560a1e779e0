//! Implements `raftgate restart`. The command uses a socket in the data directory, because a signal would
//! kill a node of an older version.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use raftgate_ctl::arguments::RestartArguments;
use raftgate_ctl::{fail, say};
use raftgate_raft::store::IdentityFile;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::messages::{Reply, Request};
use crate::preflight::absolute;

const NAME: &str = "restart.sock";
/// The exit status that tells a script to stop and start the node instead.
const IMPOSSIBLE: u8 = 5;
/// The time after which the command explains its wait.
const NOTE_AFTER: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a path that fits into a socket's address, even if the directory's own path is too long.
fn short_path(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}/{NAME}", dir.as_raw_fd()).into()
}

/// The node's end of the socket.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Replaces the socket of any earlier process. The caller has locked `dir`.
    pub(crate) fn bind(dir: &Path) -> io::Result<Socket> {
        let path = dir.join(NAME);
        // If the old file cannot be removed, binding fails and reports that.
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(short_path(&File::open(dir)?))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(Socket { listener, path })
    }

    /// Waits for a command of root or of the node's user.
    pub(super) async fn accept(&self) -> Channel {
        let users = [0, rustix::process::geteuid().as_raw()];
        loop {
            match self.listener.accept().await {
                Ok((stream, _))
                    if stream
                        .peer_cred()
                        .is_ok_and(|peer| users.contains(&peer.uid())) =>
                {
                    return Channel::new(stream);
                }
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    pub(crate) fn remove(self) {
        // A failure is harmless, because the next process replaces the file.
        let _ = fs::remove_file(self.path);
    }
}

/// Restarts the node, and waits for the result.
pub(crate) async fn run(arguments: &RestartArguments) -> anyhow::Result<ExitCode> {
    let dir = absolute(&data_dir(arguments)?);
    let impossible = |reason| {
        fail(&anyhow!("the node cannot restart in place: {reason}"));
        Ok(ExitCode::from(IMPOSSIBLE))
    };
    let file = arguments
        .file
        .path()
        .filter(|_| arguments.data_dir.is_none());
    let request = Request {
        timeout: arguments.start_timeout,
        file: file.map(absolute),
        is_unsupervised: arguments.unsupervised,
    };
    let mut node = match begin(&dir, &request).await {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused
            ) =>
        {
            let reason = if IdentityFile::exists_in(&dir) {
                "its node is not serving, or is of an older version; stop and start it"
            } else {
                "no node uses it; check --config, or pass --data-dir"
            };
            return impossible(format!("{} has no socket, because {reason}", dir.display()));
        }
        node => node.with_context(|| {
            format!(
                "run this as root or as the node's user, to reach {}",
                dir.join(NAME).display()
            )
        })?,
    };
    match node.receive().await {
        Some(Reply::Done { pid, version }) => {
            say(&format!("restarted: process {pid} runs version {version}"))
        }
        Some(Reply::Failed(reason)) => bail!(reason),
        Some(Reply::Impossible(reason)) => return impossible(reason),
        Some(Reply::Begun) | None => {
            bail!("the node was stopped or killed during the restart; see its log")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until the node begins this restart. An earlier restart closes the connection, so this connects again.
async fn begin(dir: &Path, request: &Request) -> io::Result<Channel> {
    loop {
        let mut node = Channel::new(UnixStream::connect(short_path(&File::open(dir)?)).await?);
        node.send(request).await;
        let reply = match timeout(NOTE_AFTER, node.receive()).await {
            Ok(reply) => reply,
            Err(_) => {
                say("waiting for the node, whose previous restart may still be draining");
                node.receive().await
            }
        };
        if let Some(Reply::Begun) = reply {
            return Ok(node);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn data_dir(arguments: &RestartArguments) -> anyhow::Result<PathBuf> {
    if let Some(dir) = &arguments.data_dir {
        return Ok(dir.clone());
    }
    let dir = arguments
        .file
        .load()
        .context("nothing has changed")?
        .data_dir;
    // A relative path depends on the node's working directory, which is often the directory of its file.
    let next_to_file = arguments
        .file
        .path()
        .and_then(Path::parent)
        .map(|parent| parent.join(&dir));
    Ok(next_to_file
        .filter(|dir| dir.join(NAME).exists())
        .unwrap_or(dir))
}
