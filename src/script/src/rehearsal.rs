//! Runs a script without a network: its examples before a write, and one request for `explain`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version};
use raftgate_model::Name;
use raftgate_model::client_info::{ClientInfo, set_forwarded};
use raftgate_model::path::{EscapedSlashes, normalize};
use raftgate_model::spec::{Example, ExampleMessage, Script, Secret};
use raftgate_model::step_verdict::StepResult::{NotRun, Passes, Refuses};
use raftgate_model::step_verdict::StepVerdict;

use crate::engine::Engine;
use crate::engines::Engines;
use crate::job::{Facts, Failure, Job, Step, printable};
use crate::lint::{mistakes, undeclared};
use crate::message::{Message, Start};
use crate::runner::spawn;

/// The maximum time for all examples of a script.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The findings about a script that can be loaded.
#[derive(Debug)]
pub struct Checked {
    /// The likely mistakes in its source.
    pub warnings: Vec<Failure>,
    /// The result of each example.
    pub examples: Vec<Result<(), String>>,
}

/// Runs `work` on a thread with enough stack, and abandons it after a while.
fn isolated<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    let (sender, receiver) = mpsc::sync_channel(1);
    spawn(move || drop(sender.send(work()))).map_err(|error| Failure::new(error.to_string()))?;
    receiver
        .recv_timeout(TIMEOUT)
        .map_err(|_| Failure::new("it does not end in time"))
}

/// Loads a script whose secrets are decrypted, and runs its examples. This blocks.
///
/// # Errors
///
/// Fails if the script has a syntax error, or fails outside its functions.
pub fn check(policy: &Name, script: &Arc<Script>) -> Result<Checked, Failure> {
    let (policy, script) = (policy.clone(), Arc::clone(script));
    isolated(move || {
        let warnings = mistakes(&Engine::new(&script)?);
        let examples = script
            .examples
            .iter()
            .map(|example| run_example(&policy, &script, example));
        Ok(Checked {
            warnings,
            examples: examples.collect(),
        })
    })?
}

/// Returns the globals that the script's functions assign, each with the first line that does. This blocks.
///
/// # Errors
///
/// Fails if the script cannot be compiled in time.
pub fn undeclared_globals(script: &Arc<Script>) -> Result<BTreeMap<String, usize>, Failure> {
    let script = Arc::clone(script);
    isolated(move || undeclared(&script.source))
}

fn message_of(start: Start, stated: &ExampleMessage) -> Message {
    let mut message = Message::new(start, stated.headers.clone(), true);
    if let Some(body) = &stated.body {
        message
            .headers
            .entry(CONTENT_LENGTH)
            .or_insert(body.len().into());
        message.body = Some(body.clone()).filter(Bytes::is_empty);
    }
    message
}

/// Returns a request that the proxy has not received. It keeps its ID, or gets a fixed one.
pub fn rehearsed_request(method: Method, target: PathAndQuery, headers: HeaderMap) -> Message {
    let fixed = || HeaderValue::from_static("00000000000000000000000000000000");
    let id = headers.get("x-request-id").cloned().unwrap_or_else(fixed);
    Message::request(method, target, headers, id, true)
}

/// Returns an example's request as it is after a listener for HTTPS. Forwarding headers that the
/// example states are kept, so that it can describe any client.
fn request_of(stated: &ExampleMessage) -> Message {
    let Message {
        mut headers, body, ..
    } = message_of(Start::default(), stated);
    let host = headers
        .entry(HOST)
        .or_insert(HeaderValue::from_static("example.com"))
        .clone();
    let client = ClientInfo {
        address: &HeaderValue::from_static("127.0.0.1"),
        is_trusted: false,
        is_secured: true,
        makes_claims: false,
        version: Version::HTTP_11,
    };
    let mut forwarding = HeaderMap::new();
    set_forwarded(&mut forwarding, &host, true, client);
    for (name, value) in &forwarding {
        headers.entry(name).or_insert_with(|| value.clone());
    }
    let written = stated
        .path
        .clone()
        .unwrap_or(PathAndQuery::from_static("/"));
    let normal = normalize(written.path(), EscapedSlashes::Keep)
        .ok()
        .and_then(|path| {
            let query = written.query().map(|query| format!("?{query}"));
            format!("{path}{}", query.unwrap_or_default()).parse().ok()
        });
    let method = stated.method.clone().unwrap_or_default();
    Message {
        body,
        ..rehearsed_request(method, normal.unwrap_or(written), headers)
    }
}

fn run_example(policy: &Name, script: &Script, example: &Example) -> Result<(), String> {
    let mut script = Script {
        examples: Vec::new(),
        ..script.clone()
    };
    let secrets = example
        .secrets
        .iter()
        .map(|(name, text)| (name.clone(), Secret::Plain(text.clone().into())));
    script.secrets.extend(secrets);
    let script = Arc::new(script);
    let mut exchange = Exchange {
        engines: Engines::default(),
        calls: example.calls.iter(),
        sent: None,
        logged: Vec::new(),
    };
    let compared = match exchange.run(policy, &script, example) {
        Err(Stop::Failed(_)) if example.status == StatusCode::INTERNAL_SERVER_ERROR => Ok(()),
        Err(Stop::Failed(failure)) => Err(failure.to_string()),
        Err(Stop::Unexpected(text)) => Err(text),
        Ok(received) => exchange.compare(example, &received),
    };
    compared.map_err(|text| match exchange.logged.join("; ") {
        logged if logged.is_empty() => printable(&script, &text),
        logged => printable(&script, &format!("{text} (logged: {logged})")),
    })
}

enum Stop {
    Failed(Failure),
    /// The script does something for which the example has no data.
    Unexpected(String),
}

/// The state of one example.
struct Exchange<'a> {
    engines: Engines,
    calls: std::slice::Iter<'a, ExampleMessage>,
    /// The request that the backend has received.
    sent: Option<Message>,
    logged: Vec<String>,
}

impl Exchange<'_> {
    /// Returns the client's response.
    fn run(
        &mut self,
        policy: &Name,
        script: &Arc<Script>,
        example: &Example,
    ) -> Result<Message, Stop> {
        let stated = &example.request;
        let request = request_of(stated);
        let facts = Facts {
            client: Some(Ipv4Addr::LOCALHOST.into()),
            peer: Some(Ipv4Addr::LOCALHOST.into()),
            caller: example.caller.clone(),
            certificate: example.certificate.clone(),
            ..Facts::of(&request)
        };
        let job = Job::new(policy.clone(), Arc::clone(script), Arc::new(facts), request);
        let mut job = self.phase(job, stated, StatusCode::PAYLOAD_TOO_LARGE)?;
        if matches!(job.message.start, Start::Request(..)) {
            let response = message_of(
                Start::Response(example.response.status.unwrap_or_default()),
                &example.response,
            );
            self.sent = Some(std::mem::replace(&mut job.message, response));
            job = self.phase(job, &example.response, StatusCode::BAD_GATEWAY)?;
        }
        Ok(job.message)
    }

    /// Runs one function. A response of the script's or the gateway's own replaces the job's message.
    fn phase(
        &mut self,
        mut job: Box<Job>,
        stated: &ExampleMessage,
        too_large: StatusCode,
    ) -> Result<Box<Job>, Stop> {
        let body = stated.body.clone().unwrap_or_default();
        loop {
            let step;
            (job, step) = self.engines.step(job);
            self.logged.extend(job.logs.drain(..).map(|(_, text)| text));
            match step.map_err(Stop::Failed)? {
                Step::NeedsBody if body.len() <= job.script.body_bytes_max => {
                    job.message.body = Some(body.clone())
                }
                Step::Calls(call) => {
                    let missing = || {
                        Stop::Unexpected(format!(
                            "the script calls {} {}, but `calls` has no response for that",
                            call.service,
                            call.request.uri()
                        ))
                    };
                    let stated = self.calls.next().ok_or_else(missing)?;
                    let mut response = Response::new(stated.body.clone().unwrap_or_default());
                    *response.status_mut() = stated.status.unwrap_or_default();
                    *response.headers_mut() = stated.headers.clone();
                    job.call_response = Some(response);
                }
                last => {
                    match last {
                        Step::Responds(response) => {
                            let (head, body) = response.into_parts();
                            job.message =
                                Message::new(Start::Response(head.status), head.headers, false);
                            job.message.body = Some(body);
                        }
                        Step::NeedsBody => {
                            job.message =
                                Message::new(Start::Response(too_large), Default::default(), true)
                        }
                        _ => drop(job.message.body.get_or_insert(body)),
                    }
                    return Ok(job);
                }
            }
        }
    }

    fn compare(&self, example: &Example, received: &Message) -> Result<(), String> {
        if let Start::Response(status) = received.start
            && status != example.status
        {
            return Err(format!(
                "the status is {}, not {}",
                status.as_str(),
                example.status.as_str()
            ));
        }
        if self.calls.len() > 0 {
            return Err("the script makes fewer calls than `calls` lists".to_owned());
        }
        if let Some(expected) = &example.sent {
            let sent = self
                .sent
                .as_ref()
                .ok_or("the example has `sent`, but the backend gets no request")?;
            compare_parts("sent", expected, sent)?;
        }
        example
            .received
            .iter()
            .try_for_each(|expected| compare_parts("received", expected, received))
    }
}

fn joined(message: &Message, name: &str) -> Vec<u8> {
    message.values(name, &Facts::default()).join(&b',')
}

fn compare_parts(field: &str, expected: &ExampleMessage, found: &Message) -> Result<(), String> {
    let headers = expected
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), Some(value.as_bytes())));
    let pseudo = [
        (
            ":method",
            expected.method.as_ref().map(|it| it.as_str().as_bytes()),
        ),
        (
            ":path",
            expected.path.as_ref().map(|it| it.as_str().as_bytes()),
        ),
    ];
    let parts = pseudo
        .into_iter()
        .chain(headers)
        .map(|(name, value)| (name, value, joined(found, name)));
    let body = (
        "body",
        expected.body.as_deref(),
        found.body.clone().unwrap_or_default().to_vec(),
    );
    for (name, expected, found) in parts.chain([body]) {
        if let Some(expected) = expected.filter(|it| *it != found) {
            let [found, expected] = [&found, expected].map(String::from_utf8_lossy);
            return Err(format!(
                "{field}: {} is {found:?}, not {expected:?}",
                name.trim_start_matches(':')
            ));
        }
    }
    Ok(())
}

/// Runs a job's request function up to its first call, and describes the result. Returns the changed
/// request if it passes. This blocks.
pub fn explain(job: Box<Job>) -> (StepVerdict, Option<Message>) {
    let before = job.message.clone();
    let (job, step) = match isolated(move || Engines::default().step(job)) {
        Ok((job, Ok(step))) => (job, step),
        Ok((_, Err(failure))) | Err(failure) => {
            return (
                Refuses.because(format!("the script fails: {failure}")),
                None,
            );
        }
    };
    let after = &job.message;
    let mut names = Vec::from_iter(after.names().chain(before.names()));
    names.sort_unstable();
    names.dedup();
    let changes = names
        .into_iter()
        .filter(|name| joined(&before, name) != joined(after, name));
    let changes = changes.map(|name| match after.values(name, &job.facts).is_empty() {
        true => format!("removes {name}"),
        false => format!(
            "sets {name} to {:?}",
            String::from_utf8_lossy(&joined(after, name))
        ),
    });
    let body = after.has_new_body.then(|| "replaces the body".to_owned());
    let (verdict, last) = match &step {
        Step::Responds(response) => {
            return (
                Refuses.because(format!("responds with {}", response.status().as_str())),
                None,
            );
        }
        Step::Calls(call) => (
            NotRun.with("asked"),
            Some(format!(
                "calls {} with {} {}, and only real requests go on",
                call.service,
                call.request.method(),
                call.request.uri()
            )),
        ),
        Step::Done | Step::NeedsBody => (
            Passes.with(""),
            job.needs_response()
                .then(|| "runs again for the response".to_owned()),
        ),
    };
    let details = Vec::from_iter(changes.chain(body).chain(last)).join("; ");
    let details = (!details.is_empty()).then(|| printable(&job.script, &details));
    let request = matches!(step, Step::Done).then_some(job.message);
    (StepVerdict { details, ..verdict }, request)
}
