//! Starts the targets: one raftgate node and, if installed, HAProxy. Both proxy to the same
//! backend.

use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use raftgate_testing::cluster::Testbed;
use raftgate_testing::ports::reserve_port;
use raftgate_testing::wait::eventually;
use rustix::thread::{CpuSet, Pid, sched_setaffinity};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The size of the `/large` response, in bytes.
const LARGE: usize = 8 << 20;

/// A running proxy, pinned to core 0.
pub(super) struct Target {
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
    process: Mutex<Child>,
    _testbed: Testbed,
}

impl Target {
    /// Returns the process's proportional set size (PSS), in KiB.
    pub(super) fn memory(&self) -> u64 {
        let path = format!("/proc/{}/smaps_rollup", self.process.lock().unwrap().id());
        let text = fs::read_to_string(path).unwrap_or_default();
        let pss = text.lines().find_map(|line| {
            line.strip_prefix("Pss:")?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        });
        pss.unwrap_or(0)
    }

    pub(super) fn is_alive(&self) -> bool {
        matches!(self.process.lock().unwrap().try_wait(), Ok(None))
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        let process = self.process.get_mut().unwrap();
        let _ = process.kill();
        let _ = process.wait();
    }
}

/// Pins all threads of a process to one core.
pub(super) fn pin(process: u32, core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core);
    for entry in fs::read_dir(format!("/proc/{process}/task")).unwrap() {
        let thread = entry
            .unwrap()
            .file_name()
            .to_string_lossy()
            .parse()
            .unwrap();
        // A thread may have exited in the meantime.
        let _ = sched_setaffinity(Pid::from_raw(thread), &cores);
    }
}

/// Starts the backend and all targets, and waits until they are ready.
pub(super) async fn start() -> (JoinHandle<()>, Vec<Arc<Target>>) {
    let (address, backend) = backend().await;
    let mut targets = vec![Arc::new(raftgate(address).await)];
    match haproxy(address).await {
        Some(target) => targets.push(Arc::new(target)),
        None => {
            println!(
                "HAProxy is not installed (Debian package haproxy), so only raftgate will be \
                 tested"
            )
        }
    }
    for target in &targets {
        pin(target.process.lock().unwrap().id(), 0);
    }
    (backend, targets)
}

/// Starts a backend that responds with 8 MiB for `/large` and 1 KiB for other paths.
async fn backend() -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let small = Bytes::from(vec![b'x'; 1024]);
    let large = Bytes::from(vec![b'x'; LARGE]);
    let accepting = tokio::spawn(async move {
        loop {
            // A flood may exhaust this process's file descriptors.
            let Ok((stream, _)) = listener.accept().await else {
                continue;
            };
            let small = small.clone();
            let large = large.clone();
            let serve = service_fn(move |request: Request<Incoming>| {
                let body = if request.uri().path() == "/large" {
                    large.clone()
                } else {
                    small.clone()
                };
                async move {
                    // Read the whole request body, however slowly it arrives.
                    let mut incoming = request.into_body();
                    while let Some(Ok(_)) = incoming.frame().await {}
                    Ok::<_, Infallible>(Response::new(Full::new(body)))
                }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), serve),
            );
        }
    });
    (address, accepting)
}

fn spawn(command: &mut Command, directory: &Path) -> std::io::Result<Child> {
    let log = fs::File::create(directory.join("log")).unwrap();
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
}

async fn raftgate(backend: SocketAddr) -> Target {
    let testbed = Testbed::new(env!("CARGO_BIN_EXE_raftgate"), env!("CARGO_TARGET_TMPDIR"));
    let node = testbed.founder(1, 1, "attacks", "");
    let settings = [("RAFTGATE_WORKERS", "1"), ("RAFTGATE_LOG", "warn")];
    let process = node.command().envs(settings).spawn().unwrap();
    let address = |port| SocketAddr::new(node.host.parse().unwrap(), port);
    let admin = address(9081);
    let service = json!({"endpoints": [{"address": backend.to_string()}]});
    let route = json!({"rules": [{"backendRefs": [{"name": "backend"}]}]});
    for (path, spec) in [
        ("/v1/services/backend", service),
        ("/v1/routes/all?wait=live", route),
    ] {
        eventually(&format!("PUT {path}"), || put(admin, path, &spec)).await;
    }
    Target {
        name: "raftgate",
        address: address(8081),
        process: Mutex::new(process),
        _testbed: testbed,
    }
}

async fn put(admin: SocketAddr, path: &str, spec: &Value) -> Option<()> {
    let stream = TcpStream::connect(admin).await.ok()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .ok()?;
    tokio::spawn(connection);
    let request = Request::builder()
        .method(Method::PUT)
        .uri(path)
        .header("host", "admin")
        .header("content-type", "application/json");
    let request = request
        .body(Full::new(Bytes::from(spec.to_string())))
        .ok()?;
    sender
        .send_request(request)
        .await
        .ok()
        .filter(|response| response.status().is_success())
        .map(|_| ())
}

/// Starts HAProxy with limits similar to the defaults of a raftgate listener. Returns `None` if
/// HAProxy is not installed.
async fn haproxy(backend: SocketAddr) -> Option<Target> {
    let program = ["haproxy", "/usr/sbin/haproxy"].into_iter();
    let program = program.into_iter().find(|program| {
        Command::new(program)
            .arg("-v")
            .stdout(Stdio::null())
            .status()
            .is_ok()
    })?;
    let testbed = Testbed::new(program, env!("CARGO_TARGET_TMPDIR"));
    let directory = testbed.path();
    let address = reserve_port();
    let text = format!(
        "global\n  nbthread 1\n  maxconn 9000\ndefaults\n  mode http\n  option http-keep-alive\n  \
         http-reuse always\n  timeout connect 1s\n\x20 timeout http-request 10s\n  timeout \
         http-keep-alive 60s\n  timeout client 300s\n  timeout server 300s\nfrontend gateway\n  \
         bind {address} backlog 1024\n  http-request set-header X-Forwarded-For %[src]\n  \
         default_backend backend\nbackend backend\n  server one {backend}\n"
    );
    let config = directory.join("haproxy.cfg");
    fs::write(&config, text).unwrap();
    let process = spawn(
        Command::new(program).arg("-db").arg("-f").arg(&config),
        directory,
    )
    .ok()?;
    eventually("HAProxy's port", || async {
        TcpStream::connect(address).await.ok()
    })
    .await;
    Some(Target {
        name: "haproxy",
        address,
        process: Mutex::new(process),
        _testbed: testbed,
    })
}
