//! A test gateway with raw clients and backends.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::membership::MembershipLease;
use raftgate_base::testing::TestClock;
use raftgate_config::Settings;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_observe::{AccessLog, Metrics, RequestSinks};
use raftgate_table::Live;
use raftgate_table::policy::{IssuerKeys, LogoutQueue, QueuedLogout};
use raftgate_table::samples::Shapes;
pub(super) use raftgate_testing::wait::block_until;
use raftgate_upstream::EndpointRegistry;
use serde_json::{Value, json};

use super::clock::pass;
use super::secure::{self, Relay};
use super::{authority, http3, tls_front};
use crate::{BoundListener, ListenerOptions, Proxy, ProxyHandle, ProxyOptions, bind};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The default response of a test backend.
pub(super) const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// Writes documents to `state` in one transaction.
pub(super) fn put(state: &mut State, documents: &[(Kind, &str, Value)]) {
    let operations = documents.iter().map(|(kind, name, spec)| Operation::Put {
        key: ResourceKey::new(*kind, Name::new(name).unwrap()),
        spec: Bytes::from(spec.to_string()),
    });
    let transaction = Transaction {
        operations: operations.collect(),
        ..Transaction::default()
    };
    let body = CommandBody::Transaction(transaction);
    let before = state.revision();
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".into(),
        body,
    });
    assert!(state.revision() > before, "the documents changed nothing");
}

/// Builds a service spec with these endpoints.
pub(super) fn service(addresses: &[SocketAddr]) -> Value {
    let endpoints: Vec<Value> = addresses
        .iter()
        .map(|address| json!({"address": address.to_string()}))
        .collect();
    json!({"endpoints": endpoints})
}

/// Makes a service keep sending requests to an endpoint that has just failed, which the default balancing avoids.
pub(super) fn round_robin(mut service: Value) -> Value {
    service["loadBalancing"] = json!({"policy": "RoundRobin"});
    service
}

/// Builds a route with one rule that sends everything to `service`.
pub(super) fn route_to(service: &str) -> Value {
    json!({"rules": [{"backendRefs": [{"name": service}]}]})
}

pub(super) struct Gateway {
    pub(super) state: State,
    pub(super) live: Arc<Live>,
    pub(super) metrics: Metrics,
    pub(super) endpoints: Arc<EndpointRegistry>,
    pub(super) queued_logouts: tokio::sync::mpsc::Receiver<QueuedLogout>,
    pub(super) issuer_keys: Arc<IssuerKeys>,
    pub(super) shapes: Arc<Shapes>,
    pub(super) records: Arc<raftgate_observe::RequestRecords>,
    pub(super) settings: Settings,
    pub(super) membership: MembershipLease,
    pub(super) address: SocketAddr,
    pub(super) handle: Option<ProxyHandle>,
    /// A relay that adds TLS on behalf of plaintext clients if the test runs over TLS.
    _relay: Option<Relay>,
}

impl Gateway {
    pub(super) fn start(options: ListenerOptions, documents: &[(Kind, &str, Value)]) -> Gateway {
        Gateway::logging(options, documents, None)
    }

    /// Starts a gateway with several listeners on one address.
    pub(super) fn shared(
        first: ListenerOptions,
        others: Vec<ListenerOptions>,
        documents: &[(Kind, &str, Value)],
    ) -> Gateway {
        let mut bound = bind(first, "127.0.0.1:0".parse().unwrap(), 1).unwrap();
        others.into_iter().for_each(|options| bound.share(options));
        Gateway::serving(bound, documents, RequestSinks::default())
    }

    pub(super) fn logging(
        options: ListenerOptions,
        documents: &[(Kind, &str, Value)],
        access_log: Option<AccessLog>,
    ) -> Gateway {
        Gateway::with_sinks(
            options,
            documents,
            RequestSinks {
                access_log,
                traces: None,
            },
        )
    }

    pub(super) fn with_sinks(
        options: ListenerOptions,
        documents: &[(Kind, &str, Value)],
        sinks: RequestSinks,
    ) -> Gateway {
        Gateway::serving(
            bind(options, "127.0.0.1:0".parse().unwrap(), 1).unwrap(),
            documents,
            sinks,
        )
    }

    /// Starts a gateway with one worker for each socket of `bound`.
    pub(super) fn serving(
        mut bound: BoundListener,
        documents: &[(Kind, &str, Value)],
        sinks: RequestSinks,
    ) -> Gateway {
        TestClock::stopped();
        let workers = bound.sockets.len();
        let mut documents = documents.to_vec();
        let relay = (secure::is_over_tls() || http3::is_relayed()).then(|| {
            secure::take_over(&mut bound);
            documents.push((
                Kind::Certificate,
                "over-tls",
                authority::document("over-tls", &secure::issue(&["a.example"]), true),
            ));
            if !http3::is_relayed() {
                return Relay::to(bound.address());
            }
            http3::enable(&mut bound);
            let gateway = bound.address();
            Relay::with(move |client| http3::relay(client, gateway))
        });
        let address = relay
            .as_ref()
            .map_or(bound.address(), |relay| relay.address);
        let live = Arc::new(Live::with_keyring(authority::keyring()));
        let metrics = Metrics::new();
        let endpoints = Arc::default();
        let issuer_keys = Arc::default();
        let shapes = Arc::default();
        let records = Arc::default();
        let (logouts, queued_logouts) = LogoutQueue::new();
        let settings = Settings::default();
        let membership = MembershipLease::default();
        let options = ProxyOptions {
            listeners: vec![bound],
            live: Arc::clone(&live),
            metrics: metrics.clone(),
            sinks,
            endpoints: Arc::clone(&endpoints),
            issuer_keys: Arc::clone(&issuer_keys),
            limits: Arc::default(),
            logouts,
            settings: settings.clone(),
            membership: membership.clone(),
            shapes: Arc::clone(&shapes),
            records: Arc::clone(&records),
            memory: super::memory::of_test(),
            quic_key_file: None,
            workers,
        };
        // Concurrent tests exceed the usual soft limit of 1,024.
        let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        limit.current = limit.maximum;
        rustix::process::setrlimit(rustix::process::Resource::Nofile, limit).unwrap();
        let handle = Some(Proxy::start(options).unwrap());
        let mut gateway = Gateway {
            state: State::default(),
            queued_logouts,
            live,
            metrics,
            endpoints,
            issuer_keys,
            shapes,
            records,
            settings,
            membership,
            address,
            handle,
            _relay: relay,
        };
        if !documents.is_empty() {
            gateway.put(&documents);
        }
        gateway
    }

    /// Starts a gateway that routes every request to `backend`.
    pub(super) fn to(backend: &Backend) -> Gateway {
        Gateway::with(ListenerOptions::default(), backend)
    }

    pub(super) fn with(options: ListenerOptions, backend: &Backend) -> Gateway {
        let documents = [
            (Kind::Service, "s", service(&[backend.address])),
            (Kind::Route, "r", route_to("s")),
        ];
        Gateway::start(options, &documents)
    }

    pub(super) fn put(&mut self, documents: &[(Kind, &str, Value)]) {
        put(&mut self.state, &tls_front::secured(documents));
        self.publish();
    }

    /// Compiles the state, and serves new requests with the result.
    pub(super) fn publish(&self) {
        let snapshot = self.live.load().rebuilt(&self.state);
        assert_eq!(snapshot.not_compiled().collect::<Vec<_>>(), []);
        self.live.store(Arc::new(snapshot));
    }

    /// Begins a drain, which ends only while time passes.
    pub(super) fn drain(&mut self) -> std::thread::JoinHandle<()> {
        let handle = self.handle.take().unwrap();
        std::thread::spawn(move || super::tunnels::block_on(handle.drain()))
    }

    pub(super) fn connect(&self) -> Client {
        connect(self.address)
    }

    /// Sends `request` on a new connection and returns the whole response.
    pub(super) fn request(&self, request: &str) -> String {
        let mut client = self.connect();
        client.send(request);
        client.response()
    }

    /// Sends a GET for `target` to host `a.example`.
    pub(super) fn get(&self, target: &str) -> String {
        self.request(&format!("GET {target} HTTP/1.1\r\nHost: a.example\r\n\r\n"))
    }
}

/// Opens a raw connection to the gateway at `address`.
pub(super) fn connect(address: SocketAddr) -> Client {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    Client {
        stream,
        buffer: Vec::new(),
    }
}

/// A raw connection to the gateway.
pub(super) struct Client {
    pub(super) stream: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    pub(super) fn send(&mut self, bytes: &str) {
        // The gateway may already have refused the request and closed the connection. If so, the
        // response will show it.
        let _ = self.stream.write_all(bytes.as_bytes());
    }

    /// Reads one response. Returns a partial response if the connection ends.
    pub(super) fn response(&mut self) -> String {
        read_message(&mut self.stream, &mut self.buffer).0
    }

    /// Reads the interim responses and the final response.
    pub(super) fn responses(&mut self) -> (String, String) {
        let mut interim = String::new();
        loop {
            match self.response() {
                response if (100..200).contains(&status(&response)) => interim.push_str(&response),
                response => return (interim, response),
            }
        }
    }

    /// Takes the bytes that were received but not yet returned.
    pub(super) fn rest(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    /// Reads up to and including `text`.
    pub(super) fn until(&mut self, text: &str) -> String {
        read_until(&mut self.stream, &mut self.buffer, text)
    }

    /// Returns true if the gateway closes the connection without sending more data.
    pub(super) fn is_closed(&mut self) -> bool {
        matches!(self.stream.read(&mut [0; 1]), Ok(0))
            || self.stream.take_error().is_ok_and(|e| e.is_some())
    }
}

/// Reads up to and including `text`, or until the connection ends.
pub(super) fn read_until(stream: &mut impl Read, buffer: &mut Vec<u8>, text: &str) -> String {
    let mut chunk = [0; 4096];
    loop {
        if let Some(end) = memchr::memmem::find(buffer, text.as_bytes()) {
            return String::from_utf8(buffer.drain(..end + text.len()).collect()).unwrap();
        }
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => buffer.extend_from_slice(&chunk[..count]),
            _ => return String::from_utf8(std::mem::take(buffer)).unwrap(),
        }
    }
}

/// Reads one raw message. Also returns whether it is complete.
pub(super) fn read_message(stream: &mut impl Read, buffer: &mut Vec<u8>) -> (String, bool) {
    let head = read_until(stream, buffer, "\r\n\r\n");
    let lower = head.to_ascii_lowercase();
    if !head.ends_with("\r\n\r\n") {
        return (head, false);
    }
    if lower.contains("transfer-encoding: chunked") {
        let body = match buffer.starts_with(b"0\r\n") {
            true => read_until(stream, buffer, "\r\n\r\n"),
            false => read_until(stream, buffer, "\r\n0\r\n") + &read_until(stream, buffer, "\r\n"),
        };
        let is_whole = body.starts_with("0\r\n") || body.contains("\r\n0\r\n");
        return (head + &body, is_whole);
    }
    let length = lower
        .split("content-length: ")
        .nth(1)
        .and_then(|rest| rest.split("\r\n").next()?.parse().ok())
        .unwrap_or(0);
    let mut chunk = [0; 4096];
    while buffer.len() < length {
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => buffer.extend_from_slice(&chunk[..count]),
            _ => break,
        }
    }
    let is_whole = buffer.len() >= length;
    let body: Vec<u8> = buffer.drain(..length.min(buffer.len())).collect();
    (head + &String::from_utf8_lossy(&body), is_whole)
}

/// A request that a backend received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    /// The index of the connection, starting at 0.
    pub(super) connection: usize,
    /// The exact bytes.
    pub(super) bytes: String,
    /// True if the request is complete.
    pub(super) is_whole: bool,
}

/// A backend on raw sockets.
pub(super) struct Backend {
    pub(super) address: SocketAddr,
    seen: Arc<Mutex<Vec<Seen>>>,
    connections: Arc<AtomicUsize>,
}

impl Backend {
    /// Starts a backend that sends the same response to every request and keeps its connections
    /// open.
    pub(super) fn responding(response: &str) -> Backend {
        let response = response.to_owned();
        Backend::with(move |_, _, stream| stream.write_all(response.as_bytes()).is_ok())
    }

    /// Starts a backend that never responds. These milliseconds pass once it has a request.
    pub(super) fn stalling(millis: u64) -> Backend {
        Backend::with(move |_, _, _| {
            pass(millis);
            true
        })
    }

    /// Starts a backend with a fixed response on an existing listener.
    pub(super) fn at(listener: TcpListener, response: &str) -> Backend {
        let response = response.to_owned();
        Backend::on(listener, move |_, _, stream| {
            stream.write_all(response.as_bytes()).is_ok()
        })
    }

    /// Starts a backend that calls `respond` with the connection index, the request and the socket.
    /// The connection closes if `respond` returns false.
    pub(super) fn with(
        respond: impl Fn(usize, &Seen, &mut TcpStream) -> bool + Send + Sync + 'static,
    ) -> Backend {
        Backend::on(TcpListener::bind("127.0.0.1:0").unwrap(), respond)
    }

    fn on(
        listener: TcpListener,
        respond: impl Fn(usize, &Seen, &mut TcpStream) -> bool + Send + Sync + 'static,
    ) -> Backend {
        let (seen, sink) = shared();
        let respond = Arc::new(respond);
        let (address, connections) = accept(listener, move |connection, mut stream| {
            let mut buffer = Vec::new();
            loop {
                let (bytes, is_whole) = read_message(&mut stream, &mut buffer);
                if bytes.is_empty() {
                    return;
                }
                let request = Seen {
                    connection,
                    bytes,
                    is_whole,
                };
                sink.lock().unwrap().push(request.clone());
                if !is_whole || !respond(connection, &request, &mut stream) {
                    return;
                }
            }
        });
        Backend {
            address,
            seen,
            connections,
        }
    }

    /// Starts a backend that reads the headers, sends `100 Continue`, reads a three-byte body and
    /// responds. It fails if the body arrives early, and reports each step on `events`.
    pub(super) fn asking(events: Sender<&'static str>) -> Backend {
        Backend::raw(move |mut stream| {
            let head = read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
            assert_eq!(field(&head, "expect"), Some("100-continue"), "{head}");
            events.send("backend has the head").unwrap();
            stream
                .set_read_timeout(Some(Duration::from_millis(100)))
                .unwrap();
            assert!(
                stream.read(&mut [0; 1]).is_err(),
                "a byte of the body came unasked"
            );
            stream.set_read_timeout(None).unwrap();
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap();
            let mut body = [0; 3];
            stream.read_exact(&mut body).unwrap();
            assert_eq!(&body, b"abc");
            events.send("backend has the body").unwrap();
            stream.write_all(OK.as_bytes()).unwrap();
        })
    }

    /// Starts a backend that passes each accepted connection to `serve`.
    pub(super) fn raw(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, connections) = accept(listener, move |_, stream| serve(stream));
        Backend {
            address,
            seen: shared().0,
            connections,
        }
    }

    pub(super) fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

type Sink = Arc<Mutex<Vec<Seen>>>;

fn shared() -> (Sink, Sink) {
    let sink = Sink::default();
    (Arc::clone(&sink), sink)
}

fn accept(
    listener: TcpListener,
    serve: impl Fn(usize, TcpStream) + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>) {
    spawn_acceptor(listener, Arc::new(serve))
}

/// Ends the accept loop of a listener when it is dropped.
struct Closing(Arc<TcpListener>);

impl Drop for Closing {
    fn drop(&mut self) {
        let _ = socket2::SockRef::from(&self.0).shutdown(std::net::Shutdown::Both);
    }
}

thread_local! {
    /// The listeners of this thread's test. Those of all tests would exceed the usual limit of descriptors.
    static LISTENERS: RefCell<Vec<Closing>> = RefCell::default();
}

/// Spawns the accept loop. It is not generic, so that the thread code is not compiled once per
/// test.
fn spawn_acceptor(
    listener: TcpListener,
    serve: Arc<dyn Fn(usize, TcpStream) + Send + Sync>,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let address = listener.local_addr().unwrap();
    let listener = Arc::new(listener);
    LISTENERS.with_borrow_mut(|all| all.push(Closing(Arc::clone(&listener))));
    let connections = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&connections);
    let clock = TestClock::stopped();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(stream) = stream else { return };
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let serve = Arc::clone(&serve);
            let index = count.fetch_add(1, Ordering::SeqCst);
            let clock = clock.clone();
            std::thread::spawn(move || {
                clock.enter();
                serve(index, stream);
            });
        }
    });
    (address, connections)
}

/// Returns the status of a raw response.
pub(super) fn status(response: &str) -> u16 {
    response
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .unwrap_or(0)
}

/// Returns the first value of a header in a raw message.
pub(super) fn field<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    let head = message.split("\r\n\r\n").next()?;
    head.lines().find_map(|line| {
        line.split_once(": ")
            .filter(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, v)| v)
    })
}

/// Returns an address that refuses connections. The port stays bound, so that no other socket gets it.
pub(super) fn refusing() -> SocketAddr {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    socket.bind(&any_port.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    std::mem::forget(socket);
    address
}
