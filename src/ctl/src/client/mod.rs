//! The admin API client.
//!
//! The client tries the configured servers in order and skips those that are unreachable or
//! unavailable. A write carries the same idempotency key to every server, so it takes effect only
//! once even if it is resent after a lost response.
//!
//! Requests and responses are the structs of [`raftgate_api`]. A command that prints a whole response
//! requests a [`serde_json::Value`] instead, which keeps the fields that this version does not know.

mod download;
mod error;
mod own_node;
mod problem;
mod ready;
mod revisions;
#[cfg(test)]
mod tests;
mod upload;
mod waiting;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raftgate_api::{AccessResult, EndpointRef, Problem, WriteOutcome, WriteResult};
use raftgate_identity::tls::{ClientFiles, advice, client_config};
use reqwest::header::{CONTENT_TYPE, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use uuid::Uuid;

use crate::arguments::Connection;
pub(crate) use download::OtherCluster;
pub(crate) use error::{CallError, RETRY_ADVICE, UPLOAD_ABORTED};
pub(crate) use ready::{PROBE_TIMEOUT, ReadyGate};
pub(crate) use upload::RESPONSE_TIME_MAX;
pub(crate) use waiting::QUIET_TIME;

/// The maximum size of a buffered response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Adds the parameter that accepts a lost guard.
fn with_consent(path: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{}=true", raftgate_api::ALLOW_GUARD_LOSS)
}

/// A client for the servers of one cluster.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    http: reqwest::Client,
    servers: Vec<String>,
    /// The index of the server that has handled the last call, and so gets the next one first.
    preferred: Arc<AtomicUsize>,
    /// The total time of the slow calls since the last quick one.
    slow_millis: Arc<AtomicU64>,
    /// The last revision that this client has created, or 0.
    written: Arc<AtomicU64>,
    /// The revision that already had the content of this client's last write, or 0.
    repeated: Arc<AtomicU64>,
    /// The endpoints that only this client's last trial uses.
    tried: Arc<parking_lot::Mutex<Vec<EndpointRef>>>,
    /// The last message about a slow call.
    explained: Arc<parking_lot::Mutex<String>>,
    token: Option<String>,
    /// The account to act as, if the credential has several.
    account: Option<String>,
    /// The reason that is sent with each write.
    message: Option<String>,
    timeout: Duration,
    /// The probes that the new endpoints of each write must pass first.
    gate: Option<ReadyGate>,
    /// The nodes that need not confirm a write.
    skipped_nodes: Vec<u64>,
    /// Whether the user has accepted that requests lose a guard.
    allows_guard_loss: bool,
    /// The cluster of the first download, which a resumed one must also come from.
    downloaded_from: OnceLock<HeaderValue>,
}

/// The default of `--timeout`, which grows with the request and with the round trips between the members.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a node allows for a call on slow links, and a margin.
pub(crate) const SLOW_CALL_TIME_MAX: Duration = Duration::from_secs(110);

/// A request that is sent to each server in turn until one responds.
struct Call<'a> {
    method: &'a Method,
    path: &'a str,
    body: Option<Bytes>,
    key: Option<String>,
    /// The version for `If-Match`.
    expected: Option<u64>,
    /// The extra time that the node may need beyond the request timeout.
    extra_time: Duration,
}

impl<'a> Call<'a> {
    fn new(method: &'a Method, path: &'a str, body: Option<Bytes>) -> Call<'a> {
        Call {
            method,
            path,
            body,
            key: None,
            expected: None,
            extra_time: Duration::ZERO,
        }
    }

    fn keyed(self) -> Call<'a> {
        Call {
            key: Some(Uuid::new_v4().to_string()),
            ..self
        }
    }
}

/// The result of sending a call to one server.
enum Attempt {
    Succeeded(Box<RawValue>),
    Refused(Problem),
    /// The server did not respond, but another one may.
    Unreachable {
        reason: String,
        is_sent: bool,
    },
}

impl Client {
    /// Creates a client for the servers of `connection`.
    pub(crate) fn new(connection: &Connection) -> anyhow::Result<Client> {
        let connection = &connection.resolved()?;
        let http = builder(&files(connection)?)?
            .connect_timeout(Duration::from_secs(2))
            .tcp_keepalive(Duration::from_secs(15))
            .redirect(reqwest::redirect::Policy::none())
            .build()?;
        let is_secured = connection.ca.is_some() || connection.cert.is_some();
        let servers = connection
            .server
            .iter()
            .map(|server| base(server, is_secured))
            .collect();
        let account = std::env::var("RAFTGATE_ACCOUNT").ok();
        Ok(Client {
            allows_guard_loss: false,
            downloaded_from: OnceLock::new(),
            http,
            servers,
            preferred: Arc::default(),
            slow_millis: Arc::default(),
            written: Arc::default(),
            repeated: Arc::default(),
            tried: Arc::default(),
            explained: Arc::default(),
            // A secret from a file or a CI system often ends with a line break.
            token: connection
                .token
                .as_ref()
                .map(|token| token.trim().to_owned()),
            account: account
                .map(|it| it.trim().to_owned())
                .filter(|it| !it.is_empty()),
            message: connection.message.clone(),
            timeout: connection.timeout,
            gate: ReadyGate::of(&connection.waits),
            skipped_nodes: connection.waits.closing.without_node.clone(),
        })
    }

    /// Returns the nodes that need not confirm a write.
    pub(crate) fn skipped_nodes(&self) -> &[u64] {
        &self.skipped_nodes
    }

    /// Returns a client for the same servers with another token.
    pub(crate) fn with_token(&self, token: &str) -> Client {
        Client {
            token: Some(token.to_owned()),
            ..self.clone()
        }
    }

    /// Returns a client whose writes have `message` as their reason.
    pub(crate) fn with_message(&self, message: &str) -> Client {
        Client {
            message: Some(message.to_owned()),
            ..self.clone()
        }
    }

    /// Returns a client whose writes may lose a guard, if `is_allowed`.
    pub(crate) fn allowing_guard_loss(&self, is_allowed: bool) -> Client {
        Client {
            allows_guard_loss: is_allowed,
            ..self.clone()
        }
    }

    /// Returns a client whose calls may take at least `time`.
    pub(crate) fn with_time_for(&self, time: Duration) -> Client {
        Client {
            timeout: self.timeout.max(time),
            ..self.clone()
        }
    }

    /// Sends a `GET` request. `path` may include a query.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        self.call(&Call::new(&Method::GET, path, None)).await
    }

    /// Sends a read-only `POST` request.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CallError> {
        self.call(&Call::new(&Method::POST, path, Some(json(body))))
            .await
    }

    /// Sends a write, which is applied only once even if it has to be resent.
    pub(crate) async fn write(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<WriteResult, CallError> {
        self.write_if(method, path, body, None).await
    }

    /// Like [`write`](Client::write), but for any response, and only if the target has the
    /// `expected` version.
    pub(crate) async fn write_if<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
        expected: Option<u64>,
    ) -> Result<T, CallError> {
        let call = Call::new(&method, path, Some(json(body))).keyed();
        self.call(&Call { expected, ..call }).await
    }

    /// Deletes an account or a token. It takes effect only once, even if it has to be resent.
    pub(crate) async fn revoke(&self, path: &str) -> Result<AccessResult, CallError> {
        self.call(&Call::new(&Method::DELETE, path, None).keyed())
            .await
    }

    /// Sends a write whose body is already serialised. `extra_time` extends the request timeout.
    pub(crate) async fn write_text(
        &self,
        method: Method,
        path: &str,
        body: String,
        extra_time: Duration,
    ) -> Result<WriteResult, CallError> {
        self.call(&Call {
            extra_time,
            ..Call::new(&method, path, Some(body.into())).keyed()
        })
        .await
    }

    /// Changes a member or a registration. No idempotency key is needed, because repeating the
    /// change has no effect.
    pub(crate) async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CallError> {
        self.call(&Call::new(&method, path, Some(json(body)))).await
    }

    /// Removes a member or a registration. Like [`change`](Client::change), it is safe to repeat.
    pub(crate) async fn remove<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        self.call(&Call::new(&Method::DELETE, path, None)).await
    }

    async fn call<T: DeserializeOwned>(&self, call: &Call<'_>) -> Result<T, CallError> {
        let response = match self.response(call).await {
            Err(CallError::Refused(problem))
                if self.allows_guard_loss && problem::is_guard_loss(&problem) =>
            {
                let consenting = Call {
                    path: &with_consent(call.path),
                    body: call.body.clone(),
                    key: call.key.clone(),
                    ..*call
                };
                Box::pin(self.response(&consenting)).await?
            }
            response => response?,
        };
        self.note_revision(&response);
        Ok(serde_json::from_str(response.get())?)
    }

    async fn response(&self, call: &Call<'_>) -> Result<Box<RawValue>, CallError> {
        match self.gate.as_ref().filter(|_| ready::applies_to(call)) {
            Some(gate) => Box::pin(self.write_when_ready(call, gate)).await,
            None => Ok(self.first_response(call).await?.1),
        }
    }

    /// Returns the first server that can handle the call, and its response.
    async fn first_response(&self, call: &Call<'_>) -> Result<(&str, Box<RawValue>), CallError> {
        let mut unreachable = Vec::new();
        let mut refusal = None;
        let mut may_be_applied = false;
        let servers = self.servers.iter().enumerate().cycle();
        let first = self.preferred.load(Ordering::Relaxed);
        for (index, server) in servers.skip(first).take(self.servers.len()) {
            match self
                .explaining(server, call.path, self.attempt_after_restart(server, call))
                .await?
            {
                Attempt::Succeeded(body) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok((server, body));
                }
                Attempt::Refused(problem) => {
                    let is_unavailable =
                        problem.status == 503 || (problem.status == 504 && call.key.is_some());
                    may_be_applied |= problem.outcome == Some(WriteOutcome::Unknown);
                    refusal = Some(problem);
                    if !is_unavailable {
                        self.preferred.store(index, Ordering::Relaxed);
                        break;
                    }
                }
                Attempt::Unreachable { reason, is_sent } => {
                    may_be_applied |= is_sent;
                    unreachable.push(reason);
                }
            }
        }
        let mut problem = refusal.ok_or(CallError::Unreachable(unreachable))?;
        // "Not applied" covers only its own attempt.
        if may_be_applied && problem.outcome.is_some() {
            problem.outcome = Some(WriteOutcome::Unknown);
        }
        Err(CallError::Refused(problem))
    }

    /// Waits for the restart of a server, if there is no other.
    async fn attempt_after_restart(
        &self,
        server: &str,
        call: &Call<'_>,
    ) -> Result<Attempt, CallError> {
        let start = tokio::time::Instant::now();
        loop {
            let attempt = self.attempt(server, call).await?;
            let is_restarting = matches!(&attempt, Attempt::Refused(problem) if problem.r#type ==
                "urn:raftgate:problem:restarting");
            if !is_restarting || self.servers.len() > 1 || start.elapsed() > self.timeout {
                return Ok(attempt);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn attempt(&self, server: &str, call: &Call<'_>) -> Result<Attempt, CallError> {
        let timeout = timeout_for(self.timeout, call.body.as_ref().map_or(0, Bytes::len));
        let mut request = self.request(call.method, server, call.path, timeout);
        if self.timeout == DEFAULT_TIMEOUT {
            request = request.header("raftgate-can-wait", "1");
        }
        match self.send(request, timeout, server, call).await? {
            Attempt::Refused(problem) if problem.r#type == "urn:raftgate:problem:slow-links" => {
                let request = self.untimed_request(call.method, server, call.path);
                self.send(request, SLOW_CALL_TIME_MAX, server, call).await
            }
            attempt => Ok(attempt),
        }
    }

    async fn send(
        &self,
        request: RequestBuilder,
        timeout: Duration,
        server: &str,
        call: &Call<'_>,
    ) -> Result<Attempt, CallError> {
        // The node enforces the timeout itself. The extra two seconds allow for the round trip.
        let mut request = request.timeout(timeout + call.extra_time + Duration::from_secs(2));
        if let Some(key) = &call.key {
            request = request.header("idempotency-key", key);
        }
        request = match call.expected {
            None => request,
            Some(0) => request.header(IF_NONE_MATCH, "*"),
            Some(version) => request.header(IF_MATCH, format!("\"{version}\"")),
        };
        if let Some(body) = &call.body {
            request = request
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
        }
        let received = match request.send().await {
            Ok(response) => receive(response).await,
            Err(error) => Err(error),
        };
        match received {
            Ok((status, bytes)) => Attempt::of(server, status, bytes),
            Err(error) => Ok(Attempt::Unreachable {
                reason: format!("{server}: {}", root_cause(&error)),
                is_sent: !error.is_connect(),
            }),
        }
    }

    fn request(
        &self,
        method: &Method,
        server: &str,
        path: &str,
        timeout: Duration,
    ) -> RequestBuilder {
        let request = self.untimed_request(method, server, path);
        request.header("raftgate-timeout", format!("{}ms", timeout.as_millis()))
    }

    /// Builds a request for which the node chooses the time limit.
    fn untimed_request(&self, method: &Method, server: &str, path: &str) -> RequestBuilder {
        let mut request = self.http.request(method.clone(), format!("{server}{path}"));
        if let Some(message) = self.message.as_ref().filter(|_| method != Method::GET) {
            request = request.header("raftgate-message", message.as_bytes());
        }
        if let Some(account) = &self.account {
            request = request.header("raftgate-account", account.as_bytes());
        }
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }
}

impl Attempt {
    /// Classifies a response from `server`.
    fn of(server: &str, status: StatusCode, bytes: Option<Vec<u8>>) -> Result<Attempt, CallError> {
        let invalid_response = |message: String| CallError::InvalidResponse {
            server: server.to_owned(),
            message,
        };
        let Some(bytes) = bytes else {
            return Err(invalid_response(format!(
                "the response is larger than {RESPONSE_BYTES_MAX} bytes"
            )));
        };
        let attempt = if status.is_success() {
            serde_json::from_slice(&bytes).map(Attempt::Succeeded)
        } else {
            serde_json::from_slice(&bytes)
                .map(|body| Attempt::Refused(problem::read(status, &body)))
        };
        attempt.map_err(|_| {
            invalid_response(format!(
                "received {status} without a JSON body; is this an admin address?"
            ))
        })
    }
}

/// Returns `path` with the parameters of the `flags` that are set, and with `others`.
pub(crate) fn with_query(path: &str, flags: &[(bool, &str)], others: &[String]) -> String {
    let set = flags.iter().filter(|(is_set, _)| *is_set);
    let set = set.map(|(_, parameter)| *parameter);
    let query: Vec<&str> = set.chain(others.iter().map(String::as_str)).collect();
    match query.is_empty() {
        true => path.to_owned(),
        false => format!("{path}?{}", query.join("&")),
    }
}

fn json(body: &impl Serialize) -> Bytes {
    serde_json::to_vec(body)
        .expect("the keys of a request are strings")
        .into()
}

/// Reads the status and body of a response. The body is `None` if it is too large.
async fn receive(
    mut response: reqwest::Response,
) -> Result<(StatusCode, Option<Vec<u8>>), reqwest::Error> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Ok((response.status(), None));
        }
    }
    Ok((response.status(), Some(body)))
}

/// Returns an HTTP client builder that uses the CA and client certificate in `files` for HTTPS.
pub(crate) fn builder(files: &ClientFiles) -> anyhow::Result<reqwest::ClientBuilder> {
    let config =
        client_config(files).map_err(|error| anyhow::anyhow!("--{}: {error}", error.key))?;
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(config)
        .no_proxy())
}

fn files(connection: &Connection) -> anyhow::Result<ClientFiles> {
    let identity = match (&connection.cert, &connection.key) {
        (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
        (None, None) => None,
        (Some(_), None) => {
            anyhow::bail!("--cert requires a private key; pass --key FILE or set RAFTGATE_KEY")
        }
        (None, Some(_)) => {
            anyhow::bail!("--key requires a certificate; pass --cert FILE or set RAFTGATE_CERT")
        }
    };
    let system = connection
        .server
        .iter()
        .any(|server| base(server, identity.is_some()).starts_with("https:"));
    Ok(ClientFiles {
        ca: connection.ca.clone(),
        system,
        identity,
    })
}

/// Returns the base URL of a server given as `host:port` or as a URL. `is_secured` selects HTTPS if
/// there is no scheme.
fn base(server: &str, is_secured: bool) -> String {
    let server = server.trim().trim_end_matches('/');
    match (server.contains("://"), is_secured) {
        (true, _) => server.to_owned(),
        (false, true) => format!("https://{server}"),
        (false, false) => format!("http://{server}"),
    }
}

/// Returns the root cause of `error`, such as `connection refused` instead of
/// `error sending request`. Adds advice if the cause is related to TLS.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    loop {
        // `io::Error::source` skips the wrapped error, so unwrap it explicitly.
        let inside = cause
            .downcast_ref::<std::io::Error>()
            .and_then(|error| error.get_ref());
        let next = inside
            .map(|inside| inside as &dyn std::error::Error)
            .or_else(|| cause.source());
        match next {
            Some(next) => cause = next,
            None => break,
        }
    }
    let is_no_http = cause
        .downcast_ref::<hyper::Error>()
        .is_some_and(hyper::Error::is_parse);
    let secured = is_no_http
        .then_some("the server did not return HTTP; if the node has `admin.tls`, use https://");
    match advice(cause).or(secured) {
        Some(advice) => format!("{cause}; {advice}"),
        None => cause.to_string(),
    }
}

/// Extends the default timeout by the time that `bytes` need to reach the other nodes on a narrow link.
fn timeout_for(timeout: Duration, bytes: usize) -> Duration {
    const BYTES_PER_SECOND: u64 = 64 * 1024;
    if timeout != DEFAULT_TIMEOUT {
        return timeout;
    }
    (timeout + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND)).min(Duration::from_secs(30))
}
