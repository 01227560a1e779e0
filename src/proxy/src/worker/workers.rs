//! Starts all workers, notifies them of listener changes, and drains them.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::limits::Limits;
use raftgate_base::membership::MembershipLease;
use raftgate_base::memory::Memory;
use raftgate_config::Settings;
use raftgate_observe::{Metrics, RequestSinks};
use raftgate_table::policy::{Checks, IssuerKeys, LogoutQueue};
use raftgate_table::samples::Shapes;
use raftgate_table::{Live, OpenListener, UdpProblem};
use raftgate_upstream::Budgets;
use raftgate_upstream::census::Census;
use raftgate_upstream::{EndpointMonitor, EndpointRegistry, TlsClients};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

use super::succession::Succession;
use super::uses::Workers;
use super::{Command, DRAIN_GRACE, Setup, TICK, start_worker};
use crate::exchange::policies::login::{members::Members, renewals::Renewals};
use crate::listener::{BindError, BoundListener, ListenerOptions};
use crate::quic::ports::UdpPorts;

/// The options for starting a proxy.
#[derive(Debug)]
pub struct ProxyOptions {
    /// The listeners, each bound for `workers` workers.
    pub listeners: Vec<BoundListener>,
    /// The live routing table.
    pub live: Arc<Live>,
    /// The metrics to update.
    pub metrics: Metrics,
    /// The destinations for access log entries and traces.
    pub sinks: RequestSinks,
    /// The node's shared state for backend endpoints.
    pub endpoints: Arc<EndpointRegistry>,
    /// The keys for verifying callers' tokens.
    pub issuer_keys: Arc<IssuerKeys>,
    /// The queue for the logouts that providers send.
    pub logouts: LogoutQueue,
    /// The rate limit buckets.
    pub limits: Arc<Limits>,
    /// The node's current configuration.
    pub settings: Settings,
    /// The node's knowledge that it is a member, without which it does not use its cache.
    pub membership: MembershipLease,
    /// The node's failed requests, its tails, and the uses of credentials.
    pub records: Arc<raftgate_observe::RequestRecords>,
    /// The store for the shapes of requests.
    pub shapes: Arc<Shapes>,
    /// The memory that the node may use.
    pub memory: Arc<Memory>,
    /// The file that keeps the node's key for QUIC across restarts.
    pub quic_key_file: Option<PathBuf>,
    /// The number of worker threads. It must equal the number passed to
    /// [`bind`](crate::bind).
    pub workers: usize,
}

/// An error starting the proxy.
#[derive(Debug, Error)]
pub enum StartError {
    /// A worker's thread or runtime could not be created.
    #[error("cannot start proxy worker {0}")]
    Worker(usize, #[source] io::Error),
    /// The thread that monitors endpoints could not be created.
    #[error("cannot start the endpoint monitor")]
    Monitor(#[source] io::Error),
    /// Listening on a reserved port failed.
    #[error(transparent)]
    Listen(#[from] BindError),
}

/// The data plane.
#[derive(Debug)]
pub struct Proxy;

impl Proxy {
    /// Starts listening and starts the workers. They serve until [`ProxyHandle::drain`] is called
    /// or the handle is dropped.
    pub fn start(options: ProxyOptions) -> Result<ProxyHandle, StartError> {
        options
            .listeners
            .iter()
            .try_for_each(BoundListener::listen)?;
        let (draining, _) = watch::channel(false);
        let drain_timeout = options
            .listeners
            .iter()
            .map(|l| l.options.drain_timeout)
            .max()
            .unwrap_or_default();
        let mut listeners = options.listeners;
        let (workers, commands): (Vec<_>, Vec<_>) = (0..options.workers.max(1))
            .map(|_| mpsc::unbounded_channel())
            .unzip();
        let workers: Arc<[_]> = workers.into();
        let clients = Arc::new(TlsClients::new());
        let monitor = EndpointMonitor::start(
            Arc::clone(&options.live),
            Arc::clone(&options.endpoints),
            Arc::clone(&clients),
            options.metrics.upstream_connects.clone(),
        );
        let monitor = monitor.map_err(StartError::Monitor)?;
        let places = Arc::clone(options.endpoints.places());
        let checks = Arc::new(Checks::new(options.issuer_keys, options.limits, places));
        let cache = Arc::default();
        let renewals = Arc::default();
        let budgets = Arc::new(Budgets::new(
            options.settings.clone(),
            options.memory.total(),
        ));
        let mut udp = UdpPorts::new(workers.len(), options.quic_key_file);
        listeners
            .iter_mut()
            .filter(|bound| !bound.is_udp())
            .for_each(|bound| udp.add(bound));
        let flow_count = Arc::default();
        let mut ended = Vec::new();
        for (index, commands) in commands.into_iter().enumerate() {
            let setup = Setup {
                index,
                clients: Arc::clone(&clients),
                endpoints: Arc::clone(&options.endpoints),
                sockets: listeners
                    .iter_mut()
                    .filter_map(|bound| bound.part(index, workers.len(), &options.live))
                    .collect(),
                live: Arc::clone(&options.live),
                metrics: options.metrics.clone(),
                sinks: options.sinks.clone(),
                settings: options.settings.clone(),
                membership: options.membership.clone(),
                checks: Arc::clone(&checks),
                cache: Arc::clone(&cache),
                renewals: Arc::clone(&renewals),
                logouts: options.logouts.clone(),
                shapes: Arc::clone(&options.shapes),
                records: Arc::clone(&options.records),
                flow_count: Arc::clone(&flow_count),
                budgets: Arc::clone(&budgets),
                memory: Arc::clone(&options.memory),
                draining: draining.subscribe(),
                commands,
                workers: Arc::clone(&workers),
            };
            ended.push(start_worker(setup).map_err(|error| StartError::Worker(index, error))?);
        }
        let census: Arc<dyn Census> = Arc::new(Workers {
            live: Arc::clone(&options.live),
            commands: Arc::clone(&workers),
        });
        options.endpoints.add_process(Arc::downgrade(&census));
        let mut handle = ProxyHandle {
            census,
            live: options.live,
            draining,
            workers,
            ended,
            drain_timeout,
            udp,
            renewals,
            _monitor: monitor,
        };
        handle.bind_udp();
        Ok(handle)
    }
}

/// A handle to the running proxy. Dropping it stops the proxy without a drain.
#[derive(Debug)]
pub struct ProxyHandle {
    census: Arc<dyn Census>,
    renewals: Arc<Renewals>,
    live: Arc<Live>,
    draining: watch::Sender<bool>,
    workers: Arc<[mpsc::UnboundedSender<Command>]>,
    ended: Vec<oneshot::Receiver<()>>,
    /// The longest drain timeout among all current and former listeners.
    drain_timeout: Duration,
    udp: UdpPorts,
    _monitor: EndpointMonitor,
}

/// The receiver of other members' messages to the proxy.
#[derive(Debug, Clone)]
pub struct Inbox(Arc<[mpsc::UnboundedSender<Command>]>);

impl Inbox {
    /// Returns the response, or `None` if the proxy cannot read the message or has stopped.
    pub async fn respond(self, message: Bytes) -> Option<Bytes> {
        let (sender, response) = oneshot::channel();
        fastrand::choice(self.0.iter())?
            .send(Command::Respond(message, sender))
            .ok()?;
        response.await.ok()?
    }
}

impl ProxyHandle {
    /// Lets the proxy coordinate the renewals and logouts of sessions with `members`.
    pub fn share_sessions(&self, members: Box<dyn Members>) -> Inbox {
        self.renewals.members.get_or_init(|| members);
        Inbox(Arc::clone(&self.workers))
    }

    /// Starts serving another listener, which must be bound for the same number of workers.
    pub fn listen(&mut self, mut bound: BoundListener) {
        if let Err(error) = bound.listen() {
            return tracing::error!(
                error = &error as &dyn std::error::Error,
                "cannot serve the listener"
            );
        }
        self.drain_timeout = self.drain_timeout.max(bound.options.drain_timeout);
        if !bound.is_udp() {
            self.udp.add(&mut bound);
        }
        for (index, worker) in self.workers.iter().enumerate() {
            if let Some(part) = bound.part(index, self.workers.len(), &self.live) {
                // Sending fails only if the worker has stopped, which can be ignored.
                let _ = worker.send(Command::Listen(Box::new(part)));
            }
        }
        self.bind_udp();
    }

    /// Binds the UDP ports that listeners with HTTP/3 lack. It should be repeated while [`Self::has_http3`]
    /// is true.
    pub fn bind_udp(&mut self) {
        for part in self.udp.bind_missing() {
            let _ = self.workers[part.worker].send(Command::ListenQuic(Box::new(part)));
        }
    }

    /// Replaces the access log and the exporter.
    pub fn set_sinks(&self, sinks: &RequestSinks) {
        for worker in self.workers.iter() {
            let _ = worker.send(Command::SetSinks(sinks.clone()));
        }
    }

    /// Returns true if any listener has HTTP/3.
    pub fn has_http3(&self) -> bool {
        self.udp.is_used()
    }

    /// Returns the current problems of the UDP ports.
    pub fn udp_problems(&self) -> Vec<UdpProblem> {
        self.udp.problems()
    }

    /// Replaces the options for new connections at `address`. `sharing` lists the other listeners
    /// on that address. Open connections keep their options, and close after their next response.
    pub fn set(
        &mut self,
        address: SocketAddr,
        options: &ListenerOptions,
        sharing: &[ListenerOptions],
    ) {
        self.set_with_roles(address, options, sharing, &Arc::default());
    }

    /// Works like [`ProxyHandle::set`], with the roles of [`BoundListener::set_roles`].
    pub fn set_with_roles(
        &mut self,
        address: SocketAddr,
        options: &ListenerOptions,
        sharing: &[ListenerOptions],
        roles: &Arc<[OpenListener]>,
    ) {
        self.drain_timeout = self.drain_timeout.max(options.drain_timeout);
        for worker in self.workers.iter() {
            let with_certificates =
                |options: &ListenerOptions| options.with_certificates_of(&self.live);
            let sharing = sharing.iter().map(with_certificates).collect();
            let _ = worker.send(Command::Set(
                address,
                Box::new((with_certificates(options), sharing)),
                Arc::clone(roles),
            ));
        }
        if !roles.iter().any(|listener| listener.role.is_udp()) {
            self.udp.set(address, roles);
        }
        self.bind_udp();
    }

    /// Stops accepting at `address` and drains its connections in the background, like
    /// [`drain`](ProxyHandle::drain). Returns once the address is free.
    pub async fn close(&mut self, address: SocketAddr) {
        self.udp.remove(address);
        command_all(&self.workers, |closed| Command::Close(address, closed)).await;
    }

    /// Closes the UDP listener at `address`, and ends its flows. Returns once the address is free.
    pub async fn close_udp(&mut self, address: SocketAddr) {
        command_all(&self.workers, |closed| Command::CloseUdp(address, closed)).await;
    }

    /// Waits until every worker uses the listeners and options that have been set so far.
    pub async fn changes_applied(&self) {
        command_all(&self.workers, Command::Confirm).await;
    }

    /// Returns the controls for a restart in place, which also work during the drain.
    pub fn succession(&self) -> Succession {
        Succession {
            census: Arc::clone(&self.census),
            workers: Arc::clone(&self.workers),
            renewals: Arc::clone(&self.renewals),
            drain_timeout: self.drain_timeout,
        }
    }

    /// Shuts the proxy down gracefully, and returns once all workers have stopped.
    ///
    /// Stops accepting, adds `Connection: close` to responses, and closes idle connections after a
    /// second. Requests in flight may finish within their listener's `drain_timeout`.
    pub async fn drain(self) {
        self.draining.send_replace(true);
        let all = async {
            for ended in self.ended {
                // The worker signals that it has stopped by dropping the sender.
                let _ = ended.await;
            }
        };
        if tokio::time::timeout(self.drain_timeout + DRAIN_GRACE + 10 * TICK, all)
            .await
            .is_err()
        {
            tracing::warn!("a proxy worker did not stop in time");
        }
    }
}

/// Sends a command to each worker, and waits until each has responded or dropped its sender.
pub(super) async fn command_all<T>(
    workers: &[mpsc::UnboundedSender<Command>],
    command: impl Fn(oneshot::Sender<T>) -> Command,
) -> Vec<T> {
    let mut receivers = Vec::new();
    for worker in workers {
        let (sender, receiver) = oneshot::channel();
        let _ = worker.send(command(sender));
        receivers.push(receiver);
    }
    let mut responses = Vec::new();
    for receiver in receivers {
        responses.extend(receiver.await);
    }
    responses
}
