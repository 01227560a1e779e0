//! The etcd client, which reads all keys of a service and then watches them from the next revision.
//!
//! A watch is never resumed. When it ends, all keys are read again, because restoring a backup
//! moves the revision backwards, and a watch that starts at a future revision would miss changes
//! without reporting an error.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use raftgate_base::pb::etcd::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use raftgate_model::spec::{Etcd, EtcdFormat, Instance, ServerAddress};
use raftgate_upstream::Connector;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::etcd_values::read;
use super::{Access, Found, NAMES, Retry, grpc_client, grpc_error};

/// The maximum number of keys per response.
const PAGE_KEYS: i64 = 1_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which all keys are read again, even if the watch is healthy.
const READ_INTERVAL: Duration = Duration::from_secs(300);
/// The interval at which an unchanged service is reported again, to show that the registry is
/// reachable.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two reports for one service.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// The event type for a deleted key.
const DELETED: i32 = 1;

/// The error that a login returns if authentication is disabled.
const AUTH_DISABLED: &str = "authentication is not enabled";
/// Errors that can be fixed by logging in again. They mean that the token expired, users or roles
/// changed, or authentication was enabled. etcd's own client also recognizes these errors by their
/// text.
const LOGIN_ERRORS: [&str; 3] = [
    "invalid auth token",
    "revision of auth store is old",
    "user name is empty",
];
const WATCH_ENDED: &str = "etcd ended the watch";

/// The keys under one prefix. Each value is parsed only when it changes.
struct Values {
    prefix: String,
    /// The value format, or `None` if only the service names are needed.
    format: Option<EtcdFormat>,
    /// The instances by key. `None` marks a value that contains no address.
    instances: BTreeMap<Bytes, Option<Vec<Instance>>>,
}

impl Values {
    fn of(service: &str, etcd: &Etcd) -> Values {
        let (prefix, format) = match service {
            NAMES => (etcd.prefix.clone(), None),
            _ => (format!("{}{service}/", etcd.prefix), Some(etcd.format)),
        };
        Values {
            prefix,
            format,
            instances: BTreeMap::new(),
        }
    }

    fn without_prefix<'k>(&self, key: &'k [u8]) -> Cow<'k, str> {
        String::from_utf8_lossy(key.strip_prefix(self.prefix.as_bytes()).unwrap_or(key))
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        let instances = self
            .format
            .and_then(|format| read(format, &self.without_prefix(key), value));
        self.instances
            .insert(Bytes::copy_from_slice(key), instances);
    }

    fn found(&self) -> Found {
        if self.format.is_none() {
            let name = |key: &Bytes| Some(self.without_prefix(key).split_once('/')?.0.to_owned());
            let names: BTreeSet<String> = self
                .instances
                .keys()
                .filter_map(name)
                .filter(|name| !name.is_empty())
                .collect();
            return names
                .into_iter()
                .map(|name| Instance::new(name, None))
                .collect::<Vec<_>>()
                .into();
        }
        if self.instances.is_empty() {
            let problem = format!(
                "the registry lists no instances of this service: no key begins with {:?}",
                self.prefix
            );
            return Found {
                instances: Vec::new(),
                problem: Some(problem),
            };
        }
        let mut unparsed = self
            .instances
            .iter()
            .filter(|(_, instances)| instances.is_none());
        let problem = unparsed.next().map(|(first, _)| {
            format!(
                "{} values contain no recognizable address, including the value of {:?}",
                unparsed.count() + 1,
                self.without_prefix(first)
            )
        });
        Found {
            instances: self
                .instances
                .values()
                .flatten()
                .flatten()
                .cloned()
                .collect(),
            problem,
        }
    }
}

pub(super) async fn follow(etcd: Etcd, access: Access) {
    let connector = access.connector(&etcd.servers);
    let session = Mutex::new(Session::new(Arc::new(etcd), &connector));
    let client = Arc::new(Client { connector, session });
    access
        .each_service(|access, service| Arc::clone(&client).follow(access, service))
        .await;
}

struct Client {
    connector: Connector,
    /// The session for new watches. Running watches keep their own session.
    session: Mutex<Arc<Session>>,
}

impl Client {
    async fn follow(self: Arc<Self>, access: Access, service: String) {
        let mut retry = Retry::default();
        loop {
            let session = Arc::clone(&*self.session.lock().await);
            // `Ok` means that it is time to read all keys again.
            if let Err(error) = session.follow_once(&access, &service, &mut retry).await {
                let error = grpc_error(
                    &session.server,
                    error,
                    "use the etcd client port, usually 2379",
                );
                self.replace(session).await;
                access.report(&service, Err(error)).await;
                retry.wait(&access).await;
            }
        }
    }

    /// Switches to the next member and logs in again. This is needed because a frozen or
    /// partitioned member still accepts connections.
    async fn replace(&self, failed: Arc<Session>) {
        let mut session = self.session.lock().await;
        if Arc::ptr_eq(&session, &failed) {
            self.connector.avoid(&failed.server);
            *session = Session::new(Arc::clone(&failed.etcd), &self.connector);
        }
    }
}

/// A connection to one member.
struct Session {
    etcd: Arc<Etcd>,
    server: ServerAddress,
    grpc: Grpc<Channel>,
    login: Mutex<Login>,
}

/// The latest login of a session.
#[derive(Clone, Default)]
struct Login {
    /// The number of logins so far.
    generation: u64,
    /// `None` without a user, or while authentication is off.
    token: Option<MetadataValue<Ascii>>,
}

impl Login {
    /// Builds a request that a leaderless member rejects instead of leaving it pending.
    fn request<M>(self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = self.token {
            request.metadata_mut().insert("token", token);
        }
        request
    }
}

impl Session {
    fn new(etcd: Arc<Etcd>, connector: &Connector) -> Arc<Session> {
        let server = connector.server().clone();
        let grpc = grpc_client(connector.clone(), 0);
        Arc::new(Session {
            etcd,
            server,
            grpc,
            login: Mutex::default(),
        })
    }

    /// Returns a login newer than `generation`. Services that need a new login at the same time
    /// share a single one.
    async fn login_after(&self, access: &Access, generation: u64) -> Result<Login, String> {
        let Some((user, password)) = &self.etcd.login else {
            return Ok(Login::default());
        };
        let mut login = self.login.lock().await;
        if login.generation == generation {
            let request = AuthenticateRequest {
                name: user.clone(),
                password: access.open("password", password)?,
            };
            let path = PathAndQuery::from_static("/etcdserverpb.Auth/Authenticate");
            let token = match unary::<_, AuthenticateResponse>(
                self.grpc.clone(),
                Request::new(request),
                path,
            )
            .await
            {
                Ok(response) => Some(
                    response
                        .token
                        .parse()
                        .map_err(|_| "etcd's login returned no valid token")?,
                ),
                Err(status) if status.message().contains(AUTH_DISABLED) => None,
                Err(status) => return Err(describe_status(status)),
            };
            *login = Login {
                generation: generation + 1,
                token,
            };
        }
        Ok(login.clone())
    }

    /// Runs `call`, and retries it once with a new login if etcd rejects the current login.
    async fn with_login<T, F>(
        &self,
        access: &Access,
        call: impl Fn(Login) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let login = self.login_after(access, 0).await?;
        let generation = login.generation;
        match call(login).await {
            Err(error) if self.etcd.login.is_some() && needs_login(&error) => {}
            result => return result,
        }
        call(self.login_after(access, generation).await?).await
    }

    /// Reads all keys, then watches them until the next full read is due.
    async fn follow_once(
        &self,
        access: &Access,
        service: &str,
        retry: &mut Retry,
    ) -> Result<(), String> {
        let mut values = Values::of(service, &self.etcd);
        let read_again = Instant::now() + READ_INTERVAL.mul_f64(0.9 + fastrand::f64() / 5.0);
        let revision = self.read_all(access, &mut values).await?;
        access.report(service, Ok(values.found())).await;
        // The sender keeps the watch open.
        let (mut watch, _sender) = self
            .with_login(access, |login| {
                self.watch(login, &values.prefix, revision + 1)
            })
            .await?;
        retry.reset();
        loop {
            let wake_at = read_again.min(Instant::now() + HEARTBEAT_INTERVAL);
            match timeout_at(wake_at, next(&mut watch, &mut values)).await {
                Ok(is_changed) => {
                    if !is_changed? {
                        continue;
                    }
                }
                Err(_) if Instant::now() >= read_again => return Ok(()),
                // The connection is still alive, because its pings would have failed otherwise.
                Err(_) => {}
            }
            // Events that follow in quick succession are combined into one report.
            access.report(service, Ok(values.found())).await;
            let deadline = Instant::now() + REPORT_INTERVAL;
            let mut is_changed = false;
            while let Ok(more) = timeout_at(deadline, next(&mut watch, &mut values)).await {
                is_changed |= more?;
            }
            if is_changed {
                access.report(service, Ok(values.found())).await;
            }
        }
    }

    /// Reads all values at a single revision, and returns that revision.
    async fn read_all(&self, access: &Access, values: &mut Values) -> Result<i64, String> {
        let mut revision = 0;
        let mut key = Bytes::from(values.prefix.clone());
        loop {
            let request = RangeRequest {
                key,
                range_end: end_of(&values.prefix),
                limit: PAGE_KEYS,
                revision,
            };
            let page = self
                .with_login(access, |login| self.range(login.request(request.clone())))
                .await?;
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            page.pairs
                .iter()
                .for_each(|pair| values.put(&pair.key, &pair.value));
            match values.instances.last_key_value() {
                Some((last, _)) if page.more => key = [last.as_ref(), b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    async fn range(&self, request: Request<RangeRequest>) -> Result<RangeResponse, String> {
        unary(
            self.grpc.clone(),
            request,
            PathAndQuery::from_static("/etcdserverpb.KV/Range"),
        )
        .await
        .map_err(describe_status)
    }

    /// Starts a watch at `start_revision`. The watch ends when the returned sender is dropped.
    async fn watch(
        &self,
        login: Login,
        prefix: &str,
        start_revision: i64,
    ) -> Result<(Streaming<WatchResponse>, mpsc::Sender<WatchRequest>), String> {
        let (sender, requests) = mpsc::channel(1);
        let key = Bytes::copy_from_slice(prefix.as_bytes());
        let create = WatchCreateRequest {
            key,
            range_end: end_of(prefix),
            start_revision,
            fragment: true,
        };
        // The new channel has room for this message.
        let _ = sender.try_send(WatchRequest {
            create: Some(create),
        });
        let request = login.request(ReceiverStream::new(requests));
        let mut grpc = self.grpc.clone();
        let open = async {
            grpc.ready()
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
            grpc.streaming(
                request,
                path,
                ProstCodec::<WatchRequest, WatchResponse>::default(),
            )
            .await
        };
        let stream = timeout(CALL_TIMEOUT, open)
            .await
            .unwrap_or_else(|_| Err(timeout_status()))
            .map_err(describe_status)?;
        let mut stream = stream.into_inner();
        // The first message has no events, because it only confirms or rejects the watch.
        timeout(CALL_TIMEOUT, receive(&mut stream))
            .await
            .map_err(|_| describe_status(timeout_status()))??;
        Ok((stream, sender))
    }
}

fn needs_login(error: &str) -> bool {
    // etcd 3.4 refuses a watch with an invalid token as if the user had no permission.
    let is_refused_watch = error.starts_with(WATCH_ENDED) && error.contains("permission denied");
    is_refused_watch || LOGIN_ERRORS.iter().any(|known| error.contains(known))
}

async fn unary<M, R>(
    mut grpc: Grpc<Channel>,
    request: Request<M>,
    path: PathAndQuery,
) -> Result<R, Status>
where
    M: Message + Send + Sync + 'static,
    R: Message + Default + Send + Sync + 'static,
{
    let call = async {
        grpc.ready()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        grpc.unary(request, path, ProstCodec::<M, R>::default())
            .await
    };
    timeout(CALL_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(timeout_status()))
        .map(tonic::Response::into_inner)
}

fn timeout_status() -> Status {
    Status::deadline_exceeded("no response in time")
}

/// Returns the first key that sorts after all keys starting with `prefix`. The prefix must end with
/// a slash.
fn end_of(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Returns the next message of a watch, or the reason why the watch ended.
async fn receive(watch: &mut Streaming<WatchResponse>) -> Result<WatchResponse, String> {
    let message = watch
        .message()
        .await
        .map_err(describe_status)?
        .ok_or(WATCH_ENDED)?;
    if message.canceled {
        return Err(format!("{WATCH_ENDED}: {}", message.cancel_reason));
    }
    Ok(message)
}

/// Applies the next message of a watch, and returns true if it had events.
async fn next(watch: &mut Streaming<WatchResponse>, values: &mut Values) -> Result<bool, String> {
    let message = receive(watch).await?;
    let is_changed = !message.events.is_empty();
    for event in message.events {
        let Some(pair) = event.pair else { continue };
        match event.kind {
            DELETED => drop(values.instances.remove(&pair.key)),
            _ => values.put(&pair.key, &pair.value),
        }
    }
    Ok(is_changed)
}

fn describe_status(status: Status) -> String {
    let mut causes =
        std::iter::successors(std::error::Error::source(&status), |cause| cause.source());
    match causes
        .by_ref()
        .last()
        .map(ToString::to_string)
        .filter(|cause| !status.message().contains(cause))
    {
        Some(cause) => format!("etcd: {}: {cause}", status.message()),
        None => format!("etcd: {}", status.message()),
    }
}
