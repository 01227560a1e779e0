//! The script phases of an exchange: after the other policies for the request, and in the opposite order
//! for the response. This module provides the bodies and calls that the scripts wait for.

pub(super) mod bodies;

use std::mem::{replace, take};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPECT, HOST, IF_RANGE,
    RANGE, TRAILER,
};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, request};
use hyper::body::Body as _;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::client_info::is_spelled_like;
use raftgate_model::overrides::remove_where;
use raftgate_model::spec::{PeerCertificate, Script};
use raftgate_observe::Side;
use raftgate_script::{Call, Facts, Job, Message, Start, Step};
use raftgate_table::policy::{ClientCertificate, client_address};
use raftgate_table::{AttachedPolicy, Attachment, Snapshot};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{ClientBody, RequestBody};

use self::bodies::{ReadError, Share};
use super::exchange_record::ExchangeRecord;
use super::exchange_record::ending::INCOMPLETE;
use super::find_rule::body_bytes_max;
use super::policies::identity::CallerHeaders;
use super::policies::service_call::{CallError, ServiceCall};
use super::prepare::NormalPath;
use super::prepare::backend::Backend;
use super::respond::{Content, Reply};
use super::{Early, Exchange, Incoming, Routed};
use crate::message::compression::DIGESTS;
use crate::message::error::ProxyError;
use crate::message::filter;
use crate::message::header_set::HeaderSet;
use crate::message::protocol::Protocol;

/// The size of a call's response that every script can read. `maxBody` may allow more.
const CALL_RESPONSE_BYTES: usize = 1024 * 1024;

/// The changes of a request that its headers do not show.
#[derive(Debug, Default)]
pub(crate) struct Scripted {
    /// The body, if a script has read it.
    pub(crate) body: Option<Bytes>,
    pub(crate) path: Option<NormalPath>,
}

/// The scripts of one exchange.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    /// The scripts that have not run yet, each with its policy and whether that is the service's.
    waiting: Vec<(Name, Arc<Script>, bool)>,
    /// The scripts that have seen the request, and need the response.
    #[expect(clippy::vec_box, reason = "a job is large, and moves for each step")]
    started: Vec<Box<Job>>,
    is_head: bool,
}

/// The source of a body that no script has read yet.
enum Unread<'a> {
    /// A request's body, and the limit that its policies have for it.
    Request(&'a mut ClientBody, Option<u64>),
    Response(&'a mut Content),
}

impl Exchange<'_> {
    /// Runs `envoy_on_request` of all scripts, one of which may send its own response.
    pub(super) async fn script_request(
        &mut self,
        routed: Routed<'_>,
        request: &mut Incoming,
        backend: Option<&Backend<'_>>,
    ) -> Result<(), Early> {
        let (Some(scripts), Some(caller)) = (&mut self.pass.scripts, &mut self.pass.caller) else {
            return Ok(());
        };
        let (head, body, record) = (&mut request.head, &mut request.body, &mut self.record);
        scripts.is_head = head.method == Method::HEAD;
        // A WebSocket over HTTP/2 looks like one over HTTP/1.1.
        if let Some(upgrade) = request
            .upgrade
            .as_ref()
            .filter(|_| Protocol::of(head.version).has_streams())
        {
            upgrade.write_request_headers(&mut head.headers);
        }
        let mut headers = take(&mut head.headers);
        headers.insert(HOST, routed.admitted.authority.field.clone());
        let target = normal_target(routed, &head.uri)?;
        let mut message = Message::request(
            head.method.clone(),
            target.clone(),
            headers,
            record.request_id(),
            body.is_end_stream(),
        );
        let facts = Arc::new(facts(routed, &message, head.version, backend, caller));
        for (policy, script, is_of_service) in take(&mut scripts.waiting) {
            let mut facts = Arc::clone(&facts);
            if !caller.confinement.is_empty() {
                let callers =
                    caller
                        .confinement
                        .callers_for(caller.callers(), routed.matched, &policy);
                Arc::make_mut(&mut facts).caller = callers.first().map(|it| it.for_scripts());
            }
            let mut moved = None;
            if let Start::Request(_, own) = &mut message.start
                && let Some(new) = backend
                    .filter(|_| is_of_service)
                    .and_then(|backend| backend.fallback_target(own))
            {
                moved = Some((std::mem::replace(own, new.clone()), new));
            }
            let mut job = Job::new(policy, script, facts, message);
            if routed.matched.snapshot.is_policy_on_trial(&job.policy) {
                job.set_on_trial();
            }
            let (mut job, response) = scripts
                .run(
                    routed,
                    job,
                    Unread::Request(body, caller.body_bytes_max),
                    record,
                )
                .await?;
            if let Some(response) = response {
                record.note_script_refusal(&job.policy, response.status());
                return Err(own_reply(*response).into());
            }
            message = take(&mut job.message);
            // The prefix is replaced after the filters.
            if let Start::Request(_, own) = &mut message.start
                && let Some((old, _)) = moved.filter(|(_, new)| new == own)
            {
                *own = old;
            }
            let changed = take(&mut message.changed);
            let is_other_spelling = |name: &_| {
                !changed.contains(name) && changed.iter().any(|own| is_spelled_like(name, own))
            };
            remove_where(&mut message.headers, is_other_spelling);
            if let Some(lookup) = &mut self.pass.cache {
                lookup.note_script(&message.read, &changed);
            }
            caller.add_scripted(changed, is_of_service);
            if job.needs_response() {
                scripts.started.push(job);
            }
        }
        if scripts
            .started
            .iter()
            .any(|job| job.script.body_bytes_max > 0)
        {
            // A script must see the whole body as it is.
            for name in [ACCEPT_ENCODING, RANGE, IF_RANGE] {
                message.headers.remove(name);
            }
        }
        caller.scripted = write_request(message, &target, head);
        request.present = HeaderSet::of(&head.headers);
        Ok(())
    }
}

impl Scripts {
    /// Returns the scripts of `chain`, if it has any.
    pub(super) fn of(table: &Snapshot, chain: &[AttachedPolicy]) -> Option<Box<Scripts>> {
        let scripts = table.scripts(chain).into_iter();
        let waiting = Vec::from_iter(scripts.map(|(it, script)| {
            (
                it.name.clone(),
                Arc::clone(script),
                it.from == Attachment::Service,
            )
        }));
        (!waiting.is_empty()).then(|| {
            Box::new(Scripts {
                waiting,
                ..Scripts::default()
            })
        })
    }

    /// Runs `envoy_on_response` of the scripts that have it.
    pub(super) async fn on_response(
        mut self: Box<Self>,
        routed: Routed<'_>,
        reply: Reply,
        record: &mut ExchangeRecord,
    ) -> Result<Reply, ProxyError> {
        if self.started.is_empty() {
            return Ok(reply);
        }
        let Reply {
            mut head,
            mut content,
        } = reply;
        let had_no_body = has_no_body(head.status());
        let mut message = Message::new(
            Start::Response(head.status()),
            take(head.headers_mut()),
            false,
        );
        while let Some(mut job) = self.started.pop() {
            job.message = message;
            message = self
                .run(routed, job, Unread::Response(&mut content), record)
                .await?
                .0
                .message;
        }
        if let Start::Response(status) = message.start {
            *head.status_mut() = status;
        }
        let headers = &mut message.headers;
        if message.has_new_body {
            for name in [ETAG, ACCEPT_RANGES].into_iter().chain(DIGESTS) {
                headers.remove(name);
            }
        }
        match (has_no_body(head.status()), message.body) {
            (true, _) if had_no_body => {}
            (true, _) => {
                headers.remove(CONTENT_LENGTH);
                content = Content::Buffered(Bytes::new());
            }
            // The length describes the body of a GET, which the script might change.
            (false, Some(_)) if self.is_head => drop(headers.remove(CONTENT_LENGTH)),
            (false, Some(body)) => {
                headers.remove(TRAILER);
                headers.insert(CONTENT_LENGTH, body.len().into());
                content = Content::Buffered(body);
            }
            (false, None) if had_no_body => drop(headers.remove(CONTENT_LENGTH)),
            (false, None) => {}
        }
        *head.headers_mut() = message.headers;
        Ok(Reply { head, content })
    }

    /// Runs one function to its end, and returns the job and the script's own response.
    async fn run(
        &mut self,
        routed: Routed<'_>,
        mut job: Box<Job>,
        mut unread: Unread<'_>,
        record: &mut ExchangeRecord,
    ) -> Result<(Box<Job>, Option<Box<Response<Bytes>>>), ProxyError> {
        let worker = routed.connection.worker();
        let table = &routed.matched.snapshot;
        let policy = job.policy.clone();
        let team = table.team_of(&policy);
        let share = || Share::of(worker.script_bytes(team.unwrap_or(&policy)));
        let deadline = request_deadline(routed, record);
        let time_left = || deadline.map(|it| it.saturating_duration_since(time::now()));
        let check_time = |record: &mut ExchangeRecord| match time_left() {
            Some(Duration::ZERO) => {
                record.note_ending(&policy, || "it has used up `timeouts.request`".to_owned());
                Err(ProxyError::script_timeout(&policy))
            }
            _ => Ok(()),
        };
        loop {
            let step;
            (job, step) = worker.scripts.step(job, team).await.map_err(|failure| {
                record.note_ending(&policy, || failure.to_string());
                // `status` would blame the script of the current revision.
                if !table.is_policy_on_trial(&policy) {
                    worker.metrics.note_script_failure(
                        &policy,
                        table.revision,
                        failure.line,
                        failure.to_string(),
                    );
                }
                ProxyError::script_failed(&policy)
            })?;
            match step {
                Step::Done => {
                    if matches!(unread, Unread::Request(..)) {
                        check_time(record)?;
                    }
                    let has_new_body = job.message.has_new_body;
                    if let Some(body) = job.message.body.take_if(|_| has_new_body) {
                        let mut share = share();
                        share
                            .grow(body.len())
                            .map_err(|_| ProxyError::scripts_busy())?;
                        job.message.body = Some(share.attach(body));
                    }
                    return Ok((job, None));
                }
                Step::Responds(response) => return Ok((job, Some(response))),
                Step::NeedsBody => {
                    let mut share = share();
                    let bytes_max = job.script.body_bytes_max;
                    let body = Box::pin(unread.read(routed, &mut share, bytes_max, record)).await;
                    let body = body.inspect_err(|error| {
                        record.note_ending(&policy, || error.detail().to_owned())
                    })?;
                    job.message.body = Some(share.attach(body));
                }
                Step::Calls(mut call) => {
                    check_time(record)?;
                    call.timeout = call.timeout.min(time_left().unwrap_or(Duration::MAX));
                    let mut share = share();
                    share
                        .grow(call.request.body().len())
                        .map_err(|_| ProxyError::scripts_busy())?;
                    job.call_response =
                        Some(Box::pin(send(routed, &job.script, *call, record)).await);
                    check_time(record)?;
                }
            }
        }
    }
}

impl Unread<'_> {
    async fn read(
        &mut self,
        routed: Routed<'_>,
        share: &mut Share,
        bytes_max: usize,
        record: &ExchangeRecord,
    ) -> Result<Bytes, ProxyError> {
        let connection = routed.connection;
        let content = match self {
            Unread::Request(body, of_policies) => {
                let limits = [
                    body_bytes_max(routed.matched, routed.admitted),
                    *of_policies,
                ];
                let limit = limits
                    .into_iter()
                    .flatten()
                    .min()
                    .and_then(|it| usize::try_from(it).ok());
                let body =
                    RequestBody::new(replace(body, ClientBody::Empty), || Trailers::OfHead, None);
                let progress = body.progress();
                connection.follow(progress.clone(), || false);
                let deadline = request_deadline(routed, record);
                let read = share
                    .read(
                        connection,
                        pin!(body),
                        bytes_max.min(limit.unwrap_or(bytes_max)),
                        deadline,
                    )
                    .await;
                return read.map_err(|error| match error {
                    ReadError::TooLarge => ProxyError::body_too_large(),
                    ReadError::OverBudget => ProxyError::scripts_busy(),
                    ReadError::Broken => ProxyError::body_broken(progress.as_deref()),
                    ReadError::Late => ProxyError::request_timeout(),
                });
            }
            Unread::Response(content) => content,
        };
        let read = match content {
            Content::Backend { body, deadline } => {
                share
                    .read(connection, std::pin::Pin::new(body), bytes_max, *deadline)
                    .await
            }
            Content::Filling { body, deadline } => {
                share
                    .read(
                        connection,
                        std::pin::Pin::new(&mut **body),
                        bytes_max,
                        *deadline,
                    )
                    .await
            }
            Content::File(body) => {
                share
                    .read(connection, std::pin::Pin::new(body), bytes_max, None)
                    .await
            }
            Content::Whole(body) | Content::Buffered(body) if body.len() > bytes_max => {
                Err(ReadError::TooLarge)
            }
            Content::Whole(body) | Content::Buffered(body) => Ok(body.clone()),
            Content::Tunnel(_) => Ok(Bytes::new()),
        };
        read.map_err(|error| match error {
            ReadError::TooLarge => ProxyError::unread_response(
                StatusCode::BAD_GATEWAY,
                "http_response_body_size",
                "the response is larger than the script's maxBody",
                Side::Policy,
            ),
            ReadError::OverBudget => ProxyError::scripts_busy(),
            ReadError::Broken => ProxyError::unread_response(
                StatusCode::BAD_GATEWAY,
                INCOMPLETE,
                "the response was truncated",
                Side::Endpoint,
            ),
            ReadError::Late => ProxyError::unread_response(
                StatusCode::GATEWAY_TIMEOUT,
                "http_response_timeout",
                "the response did not end in time",
                Side::Endpoint,
            ),
        })
    }
}

/// Returns the end of the rule's `timeouts.request`.
fn request_deadline(routed: Routed<'_>, record: &ExchangeRecord) -> Option<Instant> {
    let timeout = routed.matched.rule.rule.timeouts().request?;
    record.started().checked_add(timeout)
}

fn has_no_body(status: StatusCode) -> bool {
    status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

fn facts(
    routed: Routed<'_>,
    request: &Message,
    version: Version,
    backend: Option<&Backend<'_>>,
    caller: &CallerHeaders,
) -> Facts {
    let Routed {
        connection,
        admitted,
        matched,
    } = routed;
    let rewrites_path = |filters| filter::url_rewrite(filters).is_some_and(|it| it.path.is_some());
    Facts {
        protocol: Protocol::name(version),
        client: match connection.is_trusted() {
            true => client_address(&request.headers, &admitted.options.trusted_proxies),
            false => Some(connection.peer()),
        },
        peer: Some(connection.peer()),
        route: Some(matched.rule.route.clone()),
        caller: caller.callers().first().map(|it| it.for_scripts()),
        certificate: connection
            .secured()
            .and_then(|it| it.client.as_ref())
            .map(|client| {
                let ClientCertificate {
                    sha256,
                    subject,
                    uris,
                    hosts,
                } = client.certificate.clone();
                PeerCertificate {
                    sha256,
                    subject,
                    uris,
                    hosts,
                }
            }),
        identity_headers: caller.reserved.names.clone(),
        is_path_fixed: backend.is_some_and(|it| {
            it.files().is_some() || it.all_filters().into_iter().any(rewrites_path)
        }),
        ..Facts::of(request)
    }
}

/// Returns the normalised path, which the rule has matched, with the query.
fn normal_target(routed: Routed<'_>, uri: &Uri) -> Result<PathAndQuery, ProxyError> {
    let target = match (&routed.admitted.path.0, uri.path_and_query()) {
        (None, Some(target)) => Ok(target.clone()),
        _ => {
            let path = routed.admitted.path.of(uri);
            uri.query()
                .map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
                .try_into()
        }
    };
    target.map_err(|_| ProxyError::bad_request("the path is not valid"))
}

/// Moves the scripts' result into `head`. `target` is the one that they received.
fn write_request(message: Message, target: &PathAndQuery, head: &mut request::Parts) -> Scripted {
    let mut scripted = Scripted::default();
    head.headers = message.headers;
    if let Start::Request(method, new) = message.start {
        head.method = method;
        if new != *target {
            scripted.path = Some(NormalPath(None));
            head.uri = new.into();
        }
    }
    scripted.body = message
        .body
        .filter(|body| message.has_new_body || !body.is_empty());
    if let Some(body) = &scripted.body {
        for name in [EXPECT, TRAILER] {
            head.headers.remove(name);
        }
        head.headers.insert(CONTENT_LENGTH, body.len().into());
    }
    scripted
}

fn own_reply(response: Response<Bytes>) -> Reply {
    let (mut head, body) = response.into_parts();
    if !body.is_empty() {
        // Otherwise a browser could guess that a client's text in it is a page.
        head.headers
            .entry(CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("text/plain"));
    }
    Reply {
        head: Response::from_parts(head, ()),
        content: Content::Whole(body),
    }
}

/// Makes a script's call. As in Envoy, a failure becomes a response with 503 or 504.
async fn send(
    routed: Routed<'_>,
    script: &Script,
    call: Call,
    record: &ExchangeRecord,
) -> Response<Bytes> {
    let (mut head, body) = call.request.into_parts();
    if !body.is_empty() || !head.method.is_safe() {
        head.headers.insert(CONTENT_LENGTH, body.len().into());
    }
    let sender = ServiceCall {
        connection: routed.connection,
        matched: routed.matched,
        service: &call.service,
        timeout: call.timeout,
        is_repeatable: head.method.is_idempotent(),
        response_bytes_max: script.body_bytes_max.max(CALL_RESPONSE_BYTES),
        traced: record.tracing().map(|tracing| {
            tracing
                .begin_call("script", call.service.as_str())
                .without_path()
        }),
    };
    let build = || {
        Some(Request::from_parts(
            head.clone(),
            RequestBody::whole(body.clone()),
        ))
    };
    sender.send(build).await.unwrap_or_else(|error| {
        let mut response = Response::new(Bytes::from(format!("the call has failed: {error:?}")));
        *response.status_mut() = match error {
            CallError::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        response
    })
}
