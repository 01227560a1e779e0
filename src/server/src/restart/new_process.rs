//! The steps of the new process: it receives the sockets, waits for the store, and supervises the old
//! process while that drains.

use std::ffi::CString;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raftgate_config::{ConfigError, NodeConfig, Overrides};
use raftgate_model::usage::Report;
use raftgate_model::{Kind, Published, Revision};
use raftgate_proxy::Succession;
use raftgate_raft::Node;
use raftgate_table::Live;
use raftgate_table::policy::LogoutQueue;
use raftgate_upstream::{EndpointRegistry, MarkList};
use rustix::process::{Signal, getppid, kill_process};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, sleep_until};
use tokio_util::sync::DropGuard;

use super::channel::{self, Channel, RESPONSE_TIMEOUT};
use super::messages::{FromNew, FromOld, LastTable};
use super::offer::{Offer, objection};
use super::old_census::OldCensus;
use crate::inherited::Inherited;

const REVOCATION_INTERVAL: Duration = Duration::from_millis(250);

/// The connection to the old process, before the new process has started its runtime.
#[derive(Debug)]
pub(crate) struct Takeover {
    /// The version of this program.
    version: &'static str,
    stream: UnixStream,
    offer: Offer,
    pub(crate) sockets: Inherited,
}

impl Takeover {
    /// Receives the offer on stdin, calls `serve`, and reports its result to the old process.
    pub(crate) fn run<T>(
        version: &'static str,
        serve: impl FnOnce(Takeover) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut stream = UnixStream::from(rustix::stdio::stdin().try_clone_to_owned()?);
        stream.write_all(&channel::line(&FromNew::Started)?)?;
        let (offer, descriptors) = channel::receive_first::<Offer>(&stream)?;
        let mut descriptors = descriptors.into_iter();
        descriptors
            .next()
            .map(rustix::stdio::dup2_stdin)
            .transpose()?;
        // A process from `/proc/self/exe` would be listed as "exe".
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        rustix::thread::set_name(&CString::new(
            program.file_name().unwrap_or_default().as_encoded_bytes(),
        )?)?;
        let sockets = Inherited::new(descriptors, offer.addresses.clone())?;
        let outcome = serve(Takeover {
            stream: stream.try_clone()?,
            offer,
            sockets,
            version,
        });
        let last = match &outcome {
            Ok(_) => FromNew::Stopped,
            Err(error) => FromNew::Failed(raftgate_ctl::chain(error)),
        };
        // The write usually fails, because the old process has ended by now.
        let _ = stream.write_all(&channel::line(&last)?);
        outcome
    }

    pub(super) fn former_files(&self) -> Vec<String> {
        self.offer.files.clone()
    }

    /// Returns the old process's settings, if this process must use them instead of the file at `path`.
    pub(crate) fn former_config(
        &self,
        path: &Path,
        overrides: &Overrides,
    ) -> Option<Result<NodeConfig, ConfigError>> {
        let configs = self
            .offer
            .files
            .iter()
            .map(|text| NodeConfig::load_text(text, path, overrides.clone()));
        configs.reduce(|first, reloaded| {
            let mut config = first?;
            config.reload(&reloaded?);
            Ok(config)
        })
    }

    /// Checks that this process can be the same node, and waits until the store is free. `keys` has the IDs of
    /// the configured encryption keys.
    pub(crate) async fn await_store(
        self,
        config: &NodeConfig,
        keys: &[String],
    ) -> io::Result<Predecessor> {
        if let Some(reason) = objection(&self.offer, config, keys) {
            return Err(io::Error::other(reason));
        }
        let mut channel = Channel::from_std(self.stream)?;
        channel.send(&FromNew::Checked).await;
        // If the old process has been killed, this one continues alone.
        let table = match channel.receive().await {
            Some(FromOld::Released(table)) => table,
            _ => LastTable::default(),
        };
        Ok(Predecessor {
            channel,
            offer: self.offer,
            version: self.version,
            table,
            confirmed: watch::Sender::default(),
        })
    }
}

/// The old process, after it has released the store.
#[derive(Debug)]
pub(crate) struct Predecessor {
    /// The version of this program.
    version: &'static str,
    channel: Channel,
    offer: Offer,
    table: LastTable,
    /// The table that every new request gets, in either process.
    pub(crate) confirmed: watch::Sender<Published>,
}

/// The state of the table with which the old process drains.
#[derive(Clone, Copy, PartialEq)]
enum OldTable {
    /// The table equals that of the new process.
    Current,
    /// The table is outdated. The old process must stop starting requests by this time.
    InUse(Instant),
    /// The old process starts no further request.
    Unused,
}

/// The parts of the new process that follow the old process's drain.
pub(crate) struct Parts {
    pub(crate) node: Node,
    pub(crate) live: Arc<Live>,
    pub(crate) proxy: Succession,
    pub(crate) endpoints: Arc<EndpointRegistry>,
    pub(crate) usage: mpsc::Sender<Report>,
    pub(crate) logouts: LogoutQueue,
}

impl Predecessor {
    /// Lets the old process drain, and drops `overlap` once that process has ended. Until then, a new
    /// table is confirmed only if the old process starts no further request with its own table.
    pub(crate) async fn relieve(mut self, parts: Parts, overlap: DropGuard) {
        let mut published = parts.live.published();
        self.channel
            .send(&FromNew::Serving {
                version: self.version.to_owned(),
            })
            .await;
        self.follow_drain(parts).await;
        drop(overlap);
        published.mark_changed();
        while published.changed().await.is_ok() {
            self.confirmed.send_replace(*published.borrow_and_update());
        }
    }

    async fn follow_drain(&mut self, parts: Parts) {
        let mut published = parts.live.published();
        let mut checks = interval(REVOCATION_INTERVAL);
        let end = Instant::now() + self.offer.drain_timeout + RESPONSE_TIMEOUT;
        let mut has_revoked = false;
        let mut table = parts.live.load();
        let began_equal = LastTable::of(&table) == self.table;
        let mut old = OldTable::Current;
        let mut census = OldCensus::add_to(&parts.endpoints);
        let mut old_marks = began_equal.then(|| MarkList::of(table.status()));
        loop {
            let former = std::mem::replace(&mut table, parts.live.load());
            let marks = MarkList::of(table.status());
            if old_marks.replace(marks.clone()).as_ref() != Some(&marks) {
                self.channel.send(&FromNew::Marks(marks)).await;
            }
            let is_same = LastTable::is_unchanged(&former, &table) && began_equal;
            if old == OldTable::Current && !is_same {
                old = OldTable::InUse(Instant::now() + RESPONSE_TIMEOUT);
                self.channel.send(&FromNew::Outdated).await;
            }
            let deadline = if let OldTable::InUse(deadline) = old {
                deadline
            } else {
                self.confirmed.send_replace(table.identity());
                end
            };
            tokio::select! {
                biased;
                message = self.channel.receive() => match message {
                    Some(FromOld::Quiet) => old = OldTable::Unused,
                    Some(FromOld::Usage(report)) => {
                        parts.live.meters().restore(&report);
                        // This cannot fail, because the reporter runs until the old process has ended.
                        let _ = parts.usage.send(report).await;
                    }
                    Some(FromOld::Logout(logout)) => {
                        if parts.logouts.push(logout).is_none() {
                            tracing::error!("a provider's logout is lost, because too many are waiting");
                        }
                    }
                    Some(FromOld::Counted(number, report)) => census.respond(number, report),
                    Some(FromOld::Released(_)) => {}
                    None => return,
                },
                () = sleep_until(deadline) => return self.kill(),
                _ = checks.tick(), if !has_revoked => {
                    has_revoked = self.misses_revocation(&parts) && self.channel.send(&FromNew::Revoked).await;
                }
                Ok(()) = published.changed() => {}
                Some((number, question)) = census.next() => {
                    self.channel.send(&FromNew::Count(number, question)).await;
                }
            }
        }
    }

    /// Returns true if a consumer has changed or a user has logged out since the old process's table.
    fn misses_revocation(&self, parts: &Parts) -> bool {
        let state = parts.node.state();
        let changes_consumer = |revision| {
            state.history_at(Revision(revision)).is_none_or(|entry| {
                entry
                    .changes
                    .iter()
                    .any(|change| change.key.kind == Kind::Consumer && change.before.is_some())
            })
        };
        (self.table.revision + 1..=state.revision().0).any(changes_consumer)
            || parts.proxy.has_logouts()
            || LastTable::logouts_of(&parts.live.load()) != self.table.logouts
    }

    fn kill(&self) {
        let parent = getppid().filter(|parent| parent.as_raw_pid() == self.offer.pid);
        let result = parent.map(|parent| kill_process(parent, Signal::KILL));
        tracing::error!(
            pid = self.offer.pid,
            ?result,
            "the old process hangs, so it is killed"
        );
    }
}
