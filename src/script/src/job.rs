//! One script's part in one exchange.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, Request, Response};
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::spec::{PeerCertificate, Script, Secret};
use raftgate_model::{Name, is_grpc};
use serde_json::Value;
use thiserror::Error;

use crate::message::{Message, Start};

/// The maximum length of a failure's message or a line of the log.
const TEXT_BYTES_MAX: usize = 1024;

/// The facts about an exchange that a script can read but not change.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The client's protocol, such as `HTTP/1.1`.
    pub protocol: &'static str,
    /// Whether the client has used HTTPS.
    pub is_https: bool,
    /// The client's address, which a trusted proxy may have reported.
    pub client: Option<IpAddr>,
    /// The address at the other end of the connection.
    pub peer: Option<IpAddr>,
    /// The name of the route.
    pub route: Option<Name>,
    /// The result of `caller()`.
    pub caller: Option<Value>,
    /// The client's certificate, which the listener has verified.
    pub certificate: Option<PeerCertificate>,
    /// The request headers that policies and templates use to identify the caller.
    pub identity_headers: Vec<HeaderName>,
    /// Whether the rule rewrites the path or serves files, so that a script must not change it.
    pub is_path_fixed: bool,
    /// Whether the bodies are streams of gRPC messages.
    pub is_grpc: bool,
    /// Whether the request opens a tunnel, in which a body would be read as its first bytes.
    pub is_upgrade: bool,
}

impl Facts {
    /// Returns the facts that follow from a request itself, which came over HTTP/1.1.
    pub fn of(request: &Message) -> Facts {
        let has = |name, value: &str| {
            let found = request.headers.get(name);
            found.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
        };
        Facts {
            protocol: "HTTP/1.1",
            is_https: has("x-forwarded-proto", "https"),
            is_grpc: matches!(&request.start, Start::Request(method, _) if is_grpc(method, &request.headers)),
            is_upgrade: has("upgrade", "websocket") && has("connection", "upgrade"),
            ..Facts::default()
        }
    }
}

/// The state of a script in one exchange, from the request to the response.
#[derive(Debug)]
pub struct Job {
    /// The name of the policy.
    pub policy: Name,
    /// The name under which the script has its state and its thread.
    pub(crate) instance: Name,
    /// The script.
    pub script: Arc<Script>,
    /// The request, and later the response.
    pub message: Message,
    /// The response to the last [`Step::Calls`].
    pub call_response: Option<Response<Bytes>>,
    pub(crate) facts: Arc<Facts>,
    pub(crate) has_response_function: bool,
    pub(crate) used: Duration,
    /// The longer of the times for which the last step and the script's loading occupied a thread.
    pub(crate) occupied: Duration,
    pub(crate) calls: usize,
    /// The number of bytes that the script has added to headers and metadata.
    pub(crate) added_bytes: usize,
    /// The metadata as JSON, by namespace and key.
    pub(crate) metadata: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    pub(crate) logs: Vec<(String, String)>,
    /// The reason for which the script is about to suspend itself.
    pub(crate) pending: Option<Step>,
    /// The identity of the suspended coroutine. The thread that has it keeps a [`Weak`].
    pub(crate) suspended: Option<Arc<()>>,
    /// The owner of the thread that runs the job, unless it is the worker's.
    pub(crate) lane: Option<crate::runner::Lane>,
}

/// The reason why a script has stopped running.
#[derive(Debug)]
pub enum Step {
    /// The function has returned, and the message may pass.
    Done,
    /// The script needs [`Message::body`].
    NeedsBody,
    /// The script needs [`Job::call_response`].
    Calls(Box<Call>),
    /// The client gets this response, and the backend gets nothing.
    Responds(Box<Response<Bytes>>),
}

/// A request to one of the script's `services`.
#[derive(Debug)]
pub struct Call {
    /// The service.
    pub service: Name,
    /// The request, whose target is a path.
    pub request: Request<Bytes>,
    /// The time limit for the whole response.
    pub timeout: Duration,
}

/// The reason why a script has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Failure {
    /// The line in the source, if it is known.
    pub line: Option<usize>,
    /// The cause.
    pub message: String,
}

impl Failure {
    /// Creates a failure that belongs to no line.
    pub fn new(message: impl Into<String>) -> Failure {
        Failure {
            line: None,
            message: message.into(),
        }
    }
}

impl Job {
    /// Keeps a trial's version of the script apart from the current one, so that it neither replaces
    /// that one's state nor delays its requests.
    pub fn set_on_trial(&mut self) {
        self.instance = Name::generated(&self.policy, "trial");
    }

    /// Creates a job whose next step calls `envoy_on_request`.
    pub fn new(policy: Name, script: Arc<Script>, facts: Arc<Facts>, message: Message) -> Box<Job> {
        Box::new(Job {
            instance: policy.clone(),
            policy,
            script,
            message,
            call_response: None,
            facts,
            has_response_function: false,
            used: Duration::ZERO,
            occupied: Duration::ZERO,
            calls: 0,
            added_bytes: 0,
            metadata: BTreeMap::new(),
            logs: Vec::new(),
            pending: None,
            suspended: None,
            lane: None,
        })
    }

    /// Returns true if the script has `envoy_on_response`. This is known after the first step.
    pub fn needs_response(&self) -> bool {
        self.has_response_function
    }

    pub(crate) fn suspend(&mut self) -> Weak<()> {
        Arc::downgrade(self.suspended.insert(Arc::new(())))
    }
}

/// Returns a script's text as one short line without its secrets, which an error may quote.
pub(crate) fn printable(script: &Script, text: &str) -> String {
    // A secret is at most 16 KiB, so none that starts in the result is cut.
    let mut text = text[..text.floor_char_boundary(32 * TEXT_BYTES_MAX)].to_owned();
    for secret in script.secrets.values() {
        if let Secret::Plain(secret) = secret
            && secret.len() >= 4
        {
            text = text.replace(secret.as_str(), HIDDEN);
        }
    }
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ")
}
