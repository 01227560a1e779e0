//! A cluster client that runs one operation at a time and records each operation with its outcome.
//!
//! Only [`judge_write`] classifies the outcome of a write. A write is recorded as `fail` only if
//! the gateway reports that it was not applied, or if the connection could not be established. Any
//! other error is recorded as `info`, and the client then continues with a new process number.

mod response;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value as Json, json};

use crate::cluster::{Cluster, slow_syncs};
use crate::history::TWO_LIVES;
use crate::history::{
    Key, Kind, Op, Polled, Process, ProxyResponse, Read, ReadAll, Status, Value, Written,
};
use crate::http;
use crate::record::Recorder;
use crate::routes;

pub(crate) use response::{ClientResponse, Failure, judge_write};
pub(crate) use watch::{Format, WatchRequest};

/// The deadline that the client sends to the gateway. The client's own timeout is longer.
const GATEWAY_TIMEOUT: &str = "2s";
const CLIENT_TIMEOUT: Duration = Duration::from_secs(4);
/// The client's timeout if syncs are slow. A write can then take over 2 s, so the gateway's default
/// deadline of 5 s applies.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(7);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of items per page.
const PAGE_ITEMS: usize = 1000;

/// A client that records its operations in the history.
#[derive(Debug)]
pub(crate) struct Client {
    cluster: Arc<Cluster>,
    recorder: Arc<Recorder>,
    http: reqwest::Client,
    process: Process,
}

/// The parameters of a write.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct WriteSpec {
    pub(crate) writes: Vec<(Key, Value)>,
    pub(crate) preconditions: Vec<(Key, u64)>,
    pub(crate) idempotency_key: Option<String>,
}

impl WriteSpec {
    /// Creates an unconditional write without an idempotency key.
    pub(crate) fn blind(writes: Vec<(Key, Value)>) -> WriteSpec {
        WriteSpec {
            writes,
            preconditions: Vec::new(),
            idempotency_key: None,
        }
    }
}

impl Client {
    /// Creates a client with its own connection pool.
    pub(crate) fn new(cluster: &Arc<Cluster>, recorder: &Arc<Recorder>) -> anyhow::Result<Client> {
        let builder = http::builder(CONNECT_TIMEOUT, CLIENT_TIMEOUT);
        let http = builder
            .redirect(reqwest::redirect::Policy::none())
            .build()?;
        let process = recorder.new_process();
        Ok(Client {
            cluster: Arc::clone(cluster),
            recorder: Arc::clone(recorder),
            http,
            process,
        })
    }

    /// Sends a write to a node.
    pub(crate) async fn write(
        &mut self,
        node: u32,
        write_spec: &WriteSpec,
    ) -> (Kind, Option<Written>) {
        let op = |made| Op::Write {
            writes: write_spec.writes.clone(),
            preconditions: write_spec.preconditions.clone(),
            idempotency_key: write_spec.idempotency_key.clone(),
            made,
        };
        self.invoke(node, op(None));
        let (kind, made, error) =
            judge_write(self.send(self.write_request(node, write_spec)).await);
        self.end(node, kind, op(made.clone()), error);
        (kind, made)
    }

    /// Reads one route, or both routes of a pair.
    pub(crate) async fn read(&mut self, node: u32, keys: &[Key]) -> Option<Read> {
        let op = |seen| Op::Read {
            keys: keys.to_vec(),
            seen,
        };
        self.invoke(node, op(None));
        let path = match keys {
            [only] => format!("/v1/routes/{}", routes::name(*only)),
            pair => format!("/v1/routes?prefix={}", routes::pair_prefix(pair[0])),
        };
        let response = self.send(self.request(node, Method::GET, &path)).await;
        self.end_read(node, response.and_then(|response| response.read(keys)), op)
    }

    /// Reads all routes in one request.
    pub(crate) async fn read_all(&mut self, node: u32) -> Option<ReadAll> {
        let op = |seen| Op::ReadAll { seen };
        self.invoke(node, op(None));
        let path = format!("/v1/routes?prefix={}&limit={PAGE_ITEMS}", routes::PREFIX);
        let response = self.send(self.request(node, Method::GET, &path)).await;
        self.end_read(node, response.and_then(|response| response.read_all()), op)
    }

    /// Polls the revision and digest of the table that a node serves.
    pub(crate) async fn poll(&mut self, node: u32) -> Option<Polled> {
        let op = |seen| Op::Poll { seen };
        self.invoke(node, op(None));
        let life = self.cluster.node(node).life();
        let response = self
            .send(self.request(node, Method::GET, "/v1/table"))
            .await;
        let polled = response.and_then(|response| self.same_life(node, life)?.polled(&response));
        self.end_read(node, polled, op)
    }

    /// Reads a node's term, leader and problems.
    pub(crate) async fn status(&mut self, node: u32) {
        let op = |seen| Op::Status { seen };
        self.invoke(node, op(None));
        let get = |path| self.send(self.request(node, Method::GET, path));
        let responses = tokio::try_join!(get("/v1/status"), get("/v1/cluster"));
        let seen = responses.and_then(|(status, cluster)| {
            let problems = status.success()?["problems"]
                .as_array()
                .into_iter()
                .flatten();
            let names = problems
                .filter(|problem| problem["severity"] != "notice")
                .filter_map(|problem| problem["name"].as_str());
            let term = cluster.success()?["term"].as_u64();
            Ok(Status {
                term: term.ok_or_else(|| Failure::unknown("the response has no term"))?,
                leader: cluster.body["leader"].as_u64(),
                problems: names.map(str::to_owned).collect(),
            })
        });
        self.end_read(node, seen, op);
    }

    /// Checks whether a node is ready. Returns its member ID if it is ready and has one.
    pub(crate) async fn ready(&mut self, node: u32) -> Option<u64> {
        let life = self.cluster.node(node).life();
        self.invoke(node, Op::Ready { life, id: None });
        let seen = async {
            let ready = self
                .send(self.request(node, Method::GET, "/readyz"))
                .await?;
            if !ready.status.is_success() {
                return Err(Failure::unknown(format!("{} {}", ready.status, ready.body)));
            }
            let status = self.cluster.get(node, "/v1/cluster").await;
            Ok(status.and_then(|status| status["nodeId"].as_u64().filter(|id| *id != 0)))
        };
        let seen = seen.await;
        let op = |id: Option<Option<u64>>| Op::Ready {
            life,
            id: id.flatten(),
        };
        self.end_read(node, seen, op).flatten()
    }

    /// Sends a request through a node's proxy to the host that corresponds to `key`.
    pub(crate) async fn proxied(&mut self, node: u32, key: Key) -> Option<ProxyResponse> {
        let op = |response| Op::Request { key, response };
        self.invoke(node, op(None));
        let life = self.cluster.node(node).life();
        let url = format!("http://{}/", self.cluster.node(node).proxy);
        let response = self
            .send(self.http.get(url).header("host", routes::hostname(key)))
            .await;
        let answered =
            response.and_then(|response| Ok(self.same_life(node, life)?.answered(&response)));
        self.end_read(node, answered, op)
    }

    /// Fails if the node restarted during the request, because the response could then have come
    /// from either the old or the new process.
    fn same_life(&self, node: u32, life: u32) -> Result<Life, Failure> {
        let current = self.cluster.node(node).life();
        if [life, current].contains(&TWO_LIVES) {
            Ok(Life(TWO_LIVES))
        } else if current == life {
            Ok(Life(life))
        } else {
            Err(Failure::unknown(
                "the node was restarted during the request",
            ))
        }
    }

    fn invoke(&self, node: u32, op: Op) {
        self.recorder.invoke(self.process, Some(node), op);
    }

    fn end(&mut self, node: u32, kind: Kind, op: Op, error: Option<String>) {
        self.recorder.end(self.process, kind, Some(node), op, error);
        if kind == Kind::Info {
            self.process = self.recorder.new_process();
        }
    }

    /// Records the completion of a read. A read has no side effects, so any error is recorded as
    /// `fail`.
    fn end_read<T: Clone>(
        &mut self,
        node: u32,
        seen: Result<T, Failure>,
        op: impl Fn(Option<T>) -> Op,
    ) -> Option<T> {
        match seen {
            Ok(seen) => {
                self.end(node, Kind::Ok, op(Some(seen.clone())), None);
                Some(seen)
            }
            Err(failure) => {
                self.end(node, Kind::Fail, op(None), Some(failure.text));
                None
            }
        }
    }

    fn request(&self, node: u32, method: Method, path: &str) -> reqwest::RequestBuilder {
        let url = format!("http://{}{path}", self.cluster.node(node).admin);
        let request = self.http.request(method, url);
        if slow_syncs::is_preloaded(&self.cluster.settings) {
            request.timeout(SLOW_CLIENT_TIMEOUT)
        } else {
            request.header("raftgate-timeout", GATEWAY_TIMEOUT)
        }
    }

    /// Builds a (possibly conditional) PUT for a write to a single route, or a transaction
    /// otherwise.
    fn write_request(&self, node: u32, write_spec: &WriteSpec) -> reqwest::RequestBuilder {
        let alone = match (
            write_spec.writes.as_slice(),
            write_spec.preconditions.as_slice(),
        ) {
            (&[(key, value)], []) => Some((key, value, None)),
            (&[(key, value)], &[(same, revision)]) if same == key => {
                Some((key, value, Some(revision)))
            }
            _ => None,
        };
        let request = match alone {
            Some((key, value, condition)) => {
                let request = self.request(
                    node,
                    Method::PUT,
                    &format!("/v1/routes/{}", routes::name(key)),
                );
                let request = match condition {
                    None => request,
                    Some(0) => request.header("if-none-match", "*"),
                    Some(revision) => request.header("if-match", format!("\"{revision}\"")),
                };
                request.json(&routes::spec(key, value))
            }
            None => self
                .request(node, Method::POST, "/v1/transactions")
                .json(&transaction(write_spec)),
        };
        match &write_spec.idempotency_key {
            Some(key) => request.header("idempotency-key", key),
            None => request,
        }
    }

    async fn send(&self, request: reqwest::RequestBuilder) -> Result<ClientResponse, Failure> {
        let response = request.send().await.map_err(|error| Failure::of(&error))?;
        let status = response.status();
        let headers = response.headers().clone();
        let bytes = response
            .bytes()
            .await
            .map_err(|error| Failure::of(&error))?;
        Ok(ClientResponse {
            status,
            headers,
            body: serde_json::from_slice(&bytes).unwrap_or(Json::Null),
        })
    }
}

/// The life (start count) of the node that responded.
struct Life(u32);

impl Life {
    fn polled(&self, response: &ClientResponse) -> Result<Polled, Failure> {
        let table = response.success()?;
        if table["publishedAt"].is_null() {
            return Err(Failure::unknown("the node serves no table yet"));
        }
        let seen = table["revision"].as_u64().zip(table["digest"].as_str());
        let (revision, digest) =
            seen.ok_or_else(|| Failure::unknown(format!("not a table: {table}")))?;
        Ok(Polled {
            revision,
            digest: digest.to_owned(),
            life: self.0,
        })
    }

    fn answered(&self, response: &ClientResponse) -> ProxyResponse {
        ProxyResponse {
            status: response.status.as_u16(),
            revision: response.revision(),
            value: response
                .header(routes::VALUE_HEADER)
                .and_then(|text| text.parse().ok()),
            backend: response.header(routes::BACKEND_HEADER).map(str::to_owned),
            proxy_status: response.header("proxy-status").map(str::to_owned),
            life: self.0,
        }
    }
}

fn transaction(write_spec: &WriteSpec) -> Json {
    let preconditions = write_spec.preconditions.iter();
    let preconditions =
        preconditions.map(|(key, revision)| json!({"kind": "Route", "name": routes::name(*key), "revision": revision}));
    let operations = write_spec.writes.iter();
    let operations = operations.map(|(key, value)| {
        json!({"op": "put", "kind": "Route", "name": routes::name(*key),
            "spec": routes::spec(*key, *value)})
    });
    json!({"preconditions": preconditions.collect::<Vec<_>>(), "operations": operations.collect::<Vec<_>>()})
}

/// Creates the service for a backend.
pub(crate) async fn put_service(
    cluster: &Cluster,
    name: &str,
    address: &str,
) -> anyhow::Result<()> {
    let body = json!({"endpoints": [{"address": address}]});
    let path = format!("/v1/services/{name}");
    let (status, response) = cluster.call(1, Method::PUT, &path, &body).await?;
    let success = StatusCode::from_u16(status).is_ok_and(|status| status.is_success());
    anyhow::ensure!(success, "PUT {path}: {status} {response}");
    Ok(())
}
