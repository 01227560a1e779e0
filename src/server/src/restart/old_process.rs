//! The steps of the old process: it checks a successor, releases the store, and drains.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::maybe_done;
use raftgate_admin::Phase;
use raftgate_base::task::End;
use raftgate_controllers::usage::Reporter;
use raftgate_model::login::ProviderLogout;
use raftgate_model::usage::ReportId;
use raftgate_proxy::Succession;
use raftgate_table::Live;
use rustix::process::Signal;
use tokio::signal::unix;
use tokio::time::{Instant, interval, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::channel::{Channel, RESPONSE_TIMEOUT};
use super::messages::{FromNew, FromOld, LastTable, Reply, Request};
use super::successor::{Failure, Program, Successor};
use super::{Process, supervisor};
use crate::preflight::absolute;
use crate::{Server, ServerError, system};

/// The time limit of a process that replaces a failed one.
const RETURN_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for the admin calls that are in flight.
const CALLS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which the admin API ends its watches. Until then, `/readyz` reports this process as
/// ready, because the node is.
const ADMIN_GRACE: Duration = Duration::from_secs(1);

/// A restart whose new process has passed its checks.
pub(crate) struct Handover {
    command: Channel,
    successor: Successor,
}

/// Waits for a command. Only one restart runs at a time, so this first waits for `alone`, which is
/// cancelled once the process of the previous restart has ended.
pub(crate) async fn requested(
    process: Option<&Process>,
    alone: &CancellationToken,
) -> Option<Channel> {
    alone.cancelled().await;
    Some(process?.socket.as_ref()?.accept().await)
}

/// Returns a command's request, unless the user has cancelled the command while it was queued.
async fn begin(command: &mut Channel) -> Option<Request> {
    let request: Request = timeout(RESPONSE_TIMEOUT, command.receive()).await.ok()??;
    command.send(&Reply::Begun).await.then_some(request)
}

impl Server {
    /// Starts and checks a new process. If this returns `None`, nothing has changed.
    pub(crate) async fn begin_restart(&self, mut command: Channel) -> Option<Handover> {
        let request = begin(&mut command).await?;
        let process = self.process.as_ref()?;
        let own_file = process.file.as_deref().map(absolute);
        let held = self
            .live
            .held()
            .map(|_| "it would keep --hold-revision; stop it, and start it without that flag");
        let reply = if let Some(reason) = process
            .supervision
            .obstacle(request.is_unsupervised)
            .or(held)
        {
            Reply::Impossible(reason.to_owned())
        } else if request.file.is_some() && request.file != own_file {
            let own = own_file.unwrap_or_else(|| "no file".into());
            Reply::Failed(format!(
                "nothing has changed: the node was started with {}; stop and start it to use \
                 another",
                own.display()
            ))
        } else if self.node.is_ephemeral() && !self.node.status().quorum {
            Reply::Failed(
                "nothing has changed: an ephemeral node needs a quorum to start; see `raftgate \
                 status`"
                    .to_owned(),
            )
        } else {
            match self
                .start_successor(Program::Installed, request.timeout)
                .await
            {
                Err(error @ Failure::TooOld) => Reply::Impossible(error.to_string()),
                Ok(successor) => return Some(Handover { command, successor }),
                Err(error) => {
                    error!(%error, "restart refused");
                    Reply::Failed(format!("nothing has changed: {error}"))
                }
            }
        };
        command.send(&reply).await;
        None
    }

    async fn start_successor(
        &self,
        program: Program,
        limit: Duration,
    ) -> Result<Successor, Failure> {
        let proxy = self
            .proxy
            .as_ref()
            .ok_or(io::Error::from(io::ErrorKind::NotConnected))?
            .succession();
        let mut sockets = proxy.sockets().await?;
        for socket in &self.own_sockets {
            sockets.push(OwnedFd::try_clone(socket)?);
        }
        let offer = self.offer(program, proxy.drain_timeout);
        Successor::start(program, &offer, &sockets, limit).await
    }

    /// Completes a restart. This process ends afterwards, whatever the result.
    pub(crate) async fn finish_restart(
        mut self,
        Handover {
            mut command,
            successor,
        }: Handover,
        mut shutdown: Pin<&mut impl Future<Output = ()>>,
        hangups: &mut unix::Signal,
    ) -> Result<(), ServerError> {
        self.release().await;
        let replaced = tokio::select! {
            biased;
            () = &mut shutdown => None,
            replaced = self.replace(successor, &mut command) => Some(replaced),
        };
        let Some((mut successor, reply)) = replaced else {
            drop(command);
            self.stop().await;
            return Ok(());
        };
        supervisor::notify(&format!("MAINPID={}", successor.pid()));
        info!(
            pid = successor.pid(),
            "the new process serves, so this one drains"
        );
        self.metrics.hand_over_pushes();
        drop((self.process, self.own_sockets));
        self.tasks.stop(End::WithProcess).await;
        let mut logouts = self.tasks.queued_logouts.lock().await;
        let Some(proxy) = self.proxy else {
            return Ok(());
        };
        let succession = proxy.succession();
        let admin = async {
            let mut stopped = pin!(maybe_done(self.admin.stop()));
            let _ = timeout(ADMIN_GRACE, &mut stopped).await;
            self.phase.send_replace(Phase::Draining);
            command.send(&reply).await;
            stopped.await;
        };
        let mut last_report = Reporter::new_sender();
        let mut drained = Box::pin(async { tokio::join!(proxy.drain(), admin) });
        let mut shutdown = shutdown.fuse();
        let mut usage_due = interval(USAGE_INTERVAL);
        let quiet_from = Instant::now() + Succession::GRACE;
        let mut is_outdated = false;
        let outcome = loop {
            tokio::select! {
                _ = &mut drained => break Ok(()),
                () = &mut shutdown => successor.signal(Signal::TERM),
                Some(()) = hangups.recv() => successor.signal(Signal::HUP),
                _ = usage_due.tick() => pass_usage(&self.live, &mut last_report, &mut successor).await,
                Some((logout, _)) = logouts.recv() => pass_logout(logout, &mut successor).await,
                () = sleep_until(quiet_from), if is_outdated => {
                    is_outdated = false;
                    succession.refuse_requests().await;
                    successor.channel.send(&FromOld::Quiet).await;
                }
                message = successor.channel.receive() => match message {
                    Some(FromNew::Outdated) => is_outdated = true,
                    Some(FromNew::Revoked) => succession.revoke_all().await,
                    Some(FromNew::Marks(marks)) => succession.set_marks(marks).await,
                    Some(FromNew::Count(number, question)) => {
                        let report = succession.census.ask(question).await;
                        successor.channel.send(&FromOld::Counted(number, report)).await;
                    }
                    Some(_) => {}
                    // The new process has crashed. systemd restarts the node only after this process has ended too.
                    None => break Err(io::Error::other("it has ended during the drain")),
                },
            }
        };
        drop(drained);
        while let Ok((logout, _)) = logouts.try_recv() {
            pass_logout(logout, &mut successor).await;
        }
        pass_usage(&self.live, &mut last_report, &mut successor).await;
        self.sinks.end(crate::exporter::RESTART_WAIT).await;
        info!("the old process has stopped");
        outcome.map_err(system("the new process"))
    }

    /// Stops everything that needs the store. The proxy keeps its last table.
    async fn release(&mut self) {
        self.admin.running.close();
        let _ = timeout(CALLS_TIMEOUT, self.admin.running.wait()).await;
        sleep_until(self.step_back().await).await;
        self.flush_writers().await;
        self.live
            .meters()
            .set_cluster(self.node.status().members.len(), true);
        self.leave_raft().await;
        if self.node.is_ephemeral() {
            // A purge does not wait for a node that has left the cluster, so this process must stop using its cache.
            self.node
                .membership_lease()
                .renew(0, std::time::Instant::now(), Duration::ZERO);
        }
    }

    /// Waits until the new process serves, or a replacement for it. Returns that process, and the
    /// reply for the command.
    async fn replace(&self, successor: Successor, command: &mut Channel) -> (Successor, Reply) {
        let table = || LastTable::of(&self.live.load());
        let start = async |program, limit| {
            self.start_successor(program, limit)
                .await?
                .take_over(table())
                .await
        };
        let mut attempt = successor.take_over(table()).await;
        loop {
            let failure = match attempt {
                Ok(successor) => {
                    let reply = Reply::Done {
                        pid: successor.pid(),
                        version: successor.version.clone().unwrap_or_default(),
                    };
                    return (successor, reply);
                }
                Err(failure) => failure,
            };
            error!(error = %failure, "restart failed; returning to the former program and settings");
            let limit = loop {
                let error = match start(Program::Running, RETURN_TIMEOUT).await {
                    Ok(successor) => {
                        let reason = format!(
                            "the node continues with its former program and settings: {failure}"
                        );
                        return (successor, Reply::Failed(reason));
                    }
                    Err(error) => error,
                };
                error!(%error, "no process can take over, so this one serves its last table and tries again");
                let reason = format!(
                    "{failure}\nThe former program fails too ({error}). The node serves its last \
                     table, and keeps trying."
                );
                command.send(&Reply::Failed(reason)).await;
                let next = requested(self.process.as_ref(), &self.alone);
                if let Ok(Some(mut next)) = timeout(RETRY_INTERVAL, next).await
                    && let Some(request) = begin(&mut next).await
                {
                    *command = next;
                    break request.timeout;
                }
            };
            attempt = start(Program::Installed, limit).await;
        }
    }
}

/// Sends a provider's logout to the process that can write it to the log.
async fn pass_logout(logout: ProviderLogout, successor: &mut Successor) {
    if !successor.channel.send(&FromOld::Logout(logout)).await {
        error!(
            "a provider's logout is lost, because the new process has ended; use `raftgate logout`"
        );
    }
}

/// Sends the new counts for quotas to the process that can write them to the log.
async fn pass_usage(live: &Live, last: &mut ReportId, successor: &mut Successor) {
    for report in live.meters().take_reports(*last, true) {
        *last = report.id;
        if !successor.channel.send(&FromOld::Usage(report)).await {
            return error!("the last usage was not reported");
        }
    }
}
