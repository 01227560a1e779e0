//! Runs three raftgate nodes or three etcd members as processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftgate_identity::tls::{ClientFiles, client_config};
use raftgate_testing::cluster::{Node, Testbed};
use raftgate_testing::wait::Deadline;
use reqwest::Client;
use serde_json::Value;
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::document;

/// A group of processes and their directory, which are cleaned up on drop.
pub(crate) struct Processes {
    /// The commands that started the processes, kept for restarts.
    commands: Mutex<Vec<Command>>,
    children: Mutex<Vec<Child>>,
    pub(crate) directory: PathBuf,
}

impl Processes {
    fn start(mut commands: Vec<Command>, directory: PathBuf) -> Processes {
        let children = commands
            .iter_mut()
            .map(|command| command.spawn().unwrap())
            .collect();
        Processes {
            commands: Mutex::new(commands),
            children: Mutex::new(children),
            directory,
        }
    }

    /// Kills a process with SIGKILL.
    pub(crate) fn kill(&self, index: usize) {
        let mut children = self.children.lock().unwrap();
        children[index].kill().unwrap();
        children[index].wait().unwrap();
    }

    /// Restarts a process that was killed.
    pub(crate) fn restart(&self, index: usize) {
        self.children.lock().unwrap()[index] =
            self.commands.lock().unwrap()[index].spawn().unwrap();
    }

    /// Returns the process ID.
    pub(crate) fn id(&self, index: usize) -> u32 {
        self.children.lock().unwrap()[index].id()
    }

    /// Returns the CPU time used by all processes.
    pub(crate) fn cpu_time(&self) -> Duration {
        self.children
            .lock()
            .unwrap()
            .iter()
            .map(|child| cpu_time_of(child.id()))
            .sum()
    }

    /// Returns the CPU time used by the process at `index`.
    pub(crate) fn cpu_time_of(&self, index: usize) -> Duration {
        cpu_time_of(self.children.lock().unwrap()[index].id())
    }
}

/// Returns the CPU time used by the process with this ID.
pub(crate) fn cpu_time_of(process: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    // User and system time are the 12th and 13th fields after the parenthesized name, in hundredths
    // of a second.
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    let ticks: u64 = fields
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().unwrap())
        .sum();
    Duration::from_millis(10) * ticks as u32
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in self.children.get_mut().unwrap() {
            let _ = child.kill();
            let _ = child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

pub(crate) fn directory(name: &str) -> PathBuf {
    let directory =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("bench-{name}-{}", std::process::id()));
    fs::create_dir_all(&directory).unwrap();
    directory
}

pub(crate) fn log_file(directory: &Path, name: &str) -> fs::File {
    fs::File::create(directory.join(format!("{name}.log"))).unwrap()
}

/// Three raftgate nodes.
pub(crate) struct Raftgate {
    nodes: Vec<Node>,
    pub(crate) client: Client,
    /// One HTTP/2 connection per node, used for the measured calls.
    connections: Vec<Mutex<SendRequest<Full<Bytes>>>>,
    pub(crate) processes: Processes,
    testbed: Testbed,
}

impl Raftgate {
    /// Starts three nodes with `settings` added to their environment.
    pub(crate) async fn start(settings: &[(&str, &str)]) -> Raftgate {
        Raftgate::start_with(|_, node| {
            let mut command = node.command();
            command.envs(settings.iter().copied());
            command
        })
        .await
    }

    /// Starts three nodes with the commands that `command` returns.
    pub(crate) async fn start_with(command: impl Fn(&Path, &Node) -> Command) -> Raftgate {
        let program = std::env::var_os("PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_raftgate").into());
        let testbed = Testbed::new(program, env!("CARGO_TARGET_TMPDIR"));
        let nodes: Vec<Node> = (1..=3)
            .map(|id| testbed.founder(id, 3, "bench", ""))
            .collect();
        let commands = nodes
            .iter()
            .map(|node| command(testbed.path(), node))
            .collect();
        let mut raftgate = Raftgate {
            nodes,
            client: client_config(&ClientFiles::default())
                .map(|tls| {
                    Client::builder()
                        .tls_backend_preconfigured(tls)
                        .build()
                        .unwrap()
                })
                .unwrap(),
            connections: Vec::new(),
            processes: Processes::start(commands, testbed.path().into()),
            testbed,
        };
        for index in 0..3 {
            raftgate.wait_ready(index).await;
            let connection = raftgate.connect(index).await;
            raftgate.connections.push(Mutex::new(connection));
        }
        raftgate
    }

    /// Starts another node, which joins as a learner, and returns its index.
    pub(crate) fn join(&mut self) -> usize {
        let index = self.nodes.len();
        let node = self
            .testbed
            .joining(index + 1, &self.nodes[0].host, "bench", "");
        let mut command = node.command();
        self.processes
            .children
            .get_mut()
            .unwrap()
            .push(command.spawn().unwrap());
        self.processes.commands.get_mut().unwrap().push(command);
        self.nodes.push(node);
        index
    }

    async fn connect(&self, index: usize) -> SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(format!("{}:9081", self.nodes[index].host))
            .await
            .unwrap();
        stream.set_nodelay(true).unwrap();
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
        tokio::spawn(connection);
        sender
    }

    /// Returns the connection to a node, reconnecting if the node closed it for being idle.
    async fn connection(&self, index: usize) -> SendRequest<Full<Bytes>> {
        let present = self.connections[index].lock().unwrap().clone();
        if !present.is_closed() {
            return present;
        }
        let new = self.connect(index).await;
        *self.connections[index].lock().unwrap() = new.clone();
        new
    }

    /// Calls the admin API, asserts that the call succeeded, and returns the body.
    pub(crate) async fn call(
        &self,
        index: usize,
        method: Method,
        path: &str,
        body: String,
    ) -> Bytes {
        let request = Request::builder()
            .method(method)
            .uri(self.admin(index, path))
            .header("content-type", "application/json");
        let request = request.body(Full::from(body)).unwrap();
        let response = self
            .connection(index)
            .await
            .send_request(request)
            .await
            .unwrap();
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(status.is_success(), "{status} {body:?}");
        body
    }

    pub(crate) async fn wait_ready(&self, index: usize) {
        self.nodes[index].wait_ready(&self.client).await;
    }

    pub(crate) fn admin(&self, index: usize, path: &str) -> String {
        self.nodes[index].admin(path)
    }

    /// Returns the address of a node's proxy listener.
    pub(crate) fn proxy(&self, index: usize) -> String {
        format!("{}:8081", self.nodes[index].host)
    }

    /// Writes a route, and returns the raw response body.
    pub(crate) async fn write(&self, index: usize, name: &str, path: &str) -> Bytes {
        self.call(
            index,
            Method::PUT,
            &format!("/v1/routes/{name}"),
            document(path).to_string(),
        )
        .await
    }

    pub(crate) async fn put(&self, index: usize, name: &str, path: &str) -> u64 {
        let body: Value = serde_json::from_slice(&self.write(index, name, path).await).unwrap();
        body["revision"].as_u64().unwrap()
    }

    /// Returns the monotonic time, in nanoseconds, by which all nodes had published at least
    /// `revision`.
    pub(crate) async fn live_at(&self, revision: u64) -> u128 {
        let mut latest = 0;
        for index in 0..3 {
            let url = self.admin(
                index,
                &format!("/v1/table/publications?fromRevision={revision}"),
            );
            let response = self
                .client
                .get(url)
                .header("raftgate-min-revision", revision.to_string())
                .send()
                .await
                .unwrap();
            let body: Value = response.json().await.unwrap();
            let stamp = body["publications"][0]["monotonicNanos"].as_u64();
            latest =
                latest.max(u128::from(stamp.unwrap_or_else(|| {
                    panic!("no timestamp for revision {revision}: {body}")
                })));
        }
        latest
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdPut {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdRange {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdEmpty {}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EtcdStatus {
    #[prost(message, optional, tag = "1")]
    header: Option<EtcdHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// Three etcd members.
pub(crate) struct Etcd {
    channels: Vec<Channel>,
    pub(crate) processes: Processes,
}

impl Etcd {
    /// Starts three members, or returns `None` if etcd is not installed.
    pub(crate) async fn start(arguments: &[&str]) -> Option<Etcd> {
        Command::new("etcd").arg("--version").output().ok()?;
        let directory = directory("etcd");
        let subnet = format!("127.201.{}", std::process::id() % 256);
        let cluster: Vec<String> = (1..=3)
            .map(|n| format!("m{n}=http://{subnet}.{n}:2380"))
            .collect();
        let mut commands = Vec::new();
        for n in 1..=3 {
            let client = format!("http://{subnet}.{n}:2379");
            let peer = format!("http://{subnet}.{n}:2380");
            let mut command = Command::new("etcd");
            command
                .arg("--name")
                .arg(format!("m{n}"))
                .arg("--data-dir")
                .arg(directory.join(format!("m{n}")));
            command.args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ]);
            command.args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ]);
            command.args([
                "--initial-cluster",
                &cluster.join(","),
                "--log-level",
                "error",
            ]);
            command.args(arguments).stdin(Stdio::null());
            command
                .stdout(Stdio::null())
                .stderr(log_file(&directory, &format!("m{n}")));
            commands.push(command);
        }
        let processes = Processes::start(commands, directory);
        let mut channels = Vec::new();
        for n in 1..=3 {
            channels.push(
                Channel::from_shared(format!("http://{subnet}.{n}:2379"))
                    .unwrap()
                    .connect_lazy(),
            );
        }
        let etcd = Etcd {
            channels,
            processes,
        };
        let deadline = Deadline::default();
        while etcd.put(0, "ready").await.is_err() {
            deadline.pause("etcd did not start in time").await;
        }
        Some(etcd)
    }

    pub(crate) async fn put(&self, member: usize, key: &str) -> Result<(), tonic::Status> {
        let value = document(&format!("/{key}")).to_string().into_bytes();
        self.unary(
            member,
            "/etcdserverpb.KV/Put",
            EtcdPut {
                key: key.as_bytes().to_vec(),
                value,
            },
        )
        .await
    }

    pub(crate) async fn read(&self, member: usize, key: &str) -> Result<(), tonic::Status> {
        self.unary(
            member,
            "/etcdserverpb.KV/Range",
            EtcdRange {
                key: key.as_bytes().to_vec(),
            },
        )
        .await
    }

    /// Returns the index of the leader.
    pub(crate) async fn leader(&self) -> Option<usize> {
        for member in 0..3 {
            let Ok(status) = self
                .call::<_, EtcdStatus>(member, "/etcdserverpb.Maintenance/Status", EtcdEmpty {})
                .await
            else {
                continue;
            };
            if status.leader != 0
                && status
                    .header
                    .is_some_and(|header| header.member_id == status.leader)
            {
                return Some(member);
            }
        }
        None
    }

    async fn unary<M: prost::Message + Default + 'static>(
        &self,
        member: usize,
        method: &'static str,
        message: M,
    ) -> Result<(), tonic::Status> {
        self.call::<M, EtcdEmpty>(member, method, message)
            .await
            .map(|_| ())
    }

    async fn call<M: prost::Message + Default + 'static, A: prost::Message + Default + 'static>(
        &self,
        member: usize,
        method: &'static str,
        message: M,
    ) -> Result<A, tonic::Status> {
        let mut grpc = Grpc::new(self.channels[member].clone());
        grpc.ready()
            .await
            .map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let codec: ProstCodec<M, A> = ProstCodec::default();
        grpc.unary(
            tonic::Request::new(message),
            PathAndQuery::from_static(method),
            codec,
        )
        .await
        .map(tonic::Response::into_inner)
    }
}
