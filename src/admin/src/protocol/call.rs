//! The middleware that wraps every call. It handles authentication, the deadline, the minimum
//! revision and response headers.
//!
//! The layers, from outermost to innermost:
//!
//! 1. [`finish`] adds `Raftgate-Revision` and `Raftgate-Cluster` to every response. If a write
//!    fails, it also adds the outcome to the problem details. It then writes the audit line.
//! 2. [`admit`] authenticates the client, checks its role and limits the in-flight calls and the
//!    memory of their responses.
//! 3. [`begin`] reads the call options and the query, waits for the minimum revision and passes a
//!    [`Call`] to the handler.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method};
use raftgate_api::openapi::Right;
use raftgate_model::header_value;
use raftgate_model::{Revision, State as Resources};
use tokio::time::{Instant, timeout_at};

use super::headers::{CLUSTER, CallOptions, REVISION, TIMEOUT_DEFAULT};
use super::problem::{Problem, unreadable};
use super::query::Parameters;
use crate::Shared;
use crate::access::accounts::{self, Refresh};
use crate::access::audit::Trail;
use crate::access::{Principal, local_users};
use crate::cluster::Phase;

/// The names of a call's query parameters.
type KnownParameters = Arc<[&'static str]>;

/// The context that a handler receives for a call.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    /// The authenticated client.
    pub(crate) principal: Arc<Principal>,
    /// The client's reason for a write.
    pub(crate) message: Option<String>,
    /// The call's entry in the audit log.
    pub(crate) trail: Trail,
    /// The deadline for the response.
    pub(crate) deadline: Instant,
    /// The query parameters, which all have names that the call accepts.
    pub(crate) parameters: Arc<Parameters>,
}

impl Call {
    /// Returns a state that includes every acknowledged write, if the client's credential is still
    /// valid in it.
    pub(crate) async fn read(&self, shared: &Shared) -> Result<Resources, Problem> {
        let state = shared.admin.cluster.read(self.deadline).await;
        let state = state.map_err(|error| unreadable(&error))?;
        accounts::check(&self.principal, &state)?;
        Ok(state)
    }

    /// Checks that the client's credential is still valid, for a call that is not a command.
    pub(crate) async fn confirm(&self, shared: &Shared) -> Result<(), Problem> {
        accounts::confirm(shared, &self.principal, self.deadline).await
    }
}

/// The node and the call, which almost every handler needs.
pub(crate) struct Admitted(pub(crate) Arc<Shared>, pub(crate) Call);

impl FromRequestParts<Arc<Shared>> for Admitted {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Problem> {
        let call = parts.extensions.get::<Call>().cloned();
        let call = call.ok_or_else(|| Problem::internal("the call was not admitted"))?;
        Ok(Admitted(Arc::clone(shared), call))
    }
}

/// Checks the request's origin, and adds the common headers to every response. If a write fails,
/// also adds the outcome to the problem details.
pub(crate) async fn finish(
    State(shared): State<Arc<Shared>>,
    mut request: Request,
    next: Next,
) -> Response {
    let write = is_write(&request);
    let is_http1 = request.version() <= http::Version::HTTP_11;
    let recording = shared.audit.begin(&request);
    request.extensions_mut().insert(recording.trail.clone());
    // This is no layer of its own, because axum clones all inner layers for each layer.
    let mut response = match crate::server::origin::check(&mut request) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    let problem = response.extensions_mut().remove::<Problem>();
    let revision = problem.as_ref().and_then(|problem| problem.revision);
    if let Some(problem) = problem.clone()
        && write
    {
        let allow = response.headers_mut().remove(http::header::ALLOW);
        response = problem.of_write().into_response();
        response
            .headers_mut()
            .extend(allow.map(|allow| (http::header::ALLOW, allow)));
    }
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if is_http1 && shared.options.running.is_closed() {
        headers.insert(http::header::CONNECTION, HeaderValue::from_static("close"));
    }
    let cache_control = headers.entry(CACHE_CONTROL);
    cache_control.or_insert(HeaderValue::from_static("no-store"));
    if !headers.contains_key(REVISION) {
        let revision = revision.unwrap_or_else(|| shared.admin.cluster.state().revision());
        headers.insert(REVISION, HeaderValue::from(revision.0));
    }
    if let Some(id) = shared
        .admin
        .cluster
        .cluster_id()
        .and_then(|id| header_value(&*id).ok())
    {
        headers.insert(CLUSTER, id);
    }
    recording.end(&response, problem.as_ref());
    if write && response.status().is_success() {
        shared.audit.flush().await;
    }
    response
}

/// Returns true if a request may modify state. `POST /v1/explain` is read-only.
pub(crate) fn is_write(request: &Request) -> bool {
    let reads = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::OPTIONS
    );
    !reads && request.uri().path() != "/v1/explain"
}

/// Authenticates the client, requires `right`, rejects writes if the node is stopping or
/// ephemeral, and limits in-flight calls. A call with `known` parameters continues in [`begin`].
pub(crate) async fn admit(
    State((shared, right, known)): State<(Arc<Shared>, Right, Option<KnownParameters>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let _running = shared.options.running.token();
    if shared.options.running.is_closed() && right != Right::Metrics {
        return Problem::restarting().into_response();
    }
    let refresh = match right {
        Right::Metrics | Right::Register => Refresh::IfUnknown,
        _ => Refresh::Always,
    };

    let found =
        accounts::authenticate(&shared, request.headers(), request.extensions(), refresh).await;
    let principal = match found {
        Ok(principal) => principal,
        Err(problem) => return problem.into_response(),
    };
    if let Err(problem) = local_users::check(&principal, right, request.extensions()) {
        return problem.into_response();
    }
    if let Some(trail) = request.extensions().get::<Trail>() {
        trail.client(&principal);
    }
    if let Err(problem) = principal.check(right, request.uri().path()) {
        return problem.into_response();
    }
    if right == Right::Administer
        && is_write(&request)
        && let Err(problem) =
            crate::access::nodes::check_authority(&shared, &principal, request.extensions().get())
    {
        return problem.into_response();
    }
    if is_write(&request) && shared.admin.cluster.is_ephemeral() {
        return ephemeral_refusal(&shared).into_response();
    }
    if is_write(&request) && *shared.admin.phase.borrow() == Phase::Draining {
        return Problem::unavailable("this node is stopping").into_response();
    }
    let Some(_place) = shared.budgets.calls.take(&principal) else {
        return Problem::unavailable("too many calls are in progress; retry later").into_response();
    };
    let is_of_team = principal.scope.is_some();
    let is_write = is_write(&request);
    request.extensions_mut().insert(Arc::new(principal));
    let response = match known {
        Some(known) => begin(&shared, &known, request, next).await,
        None => next.run(request).await,
    };
    shared.budgets.backlog.admit(response, is_write, is_of_team)
}

fn ephemeral_refusal(shared: &Shared) -> Problem {
    let members = shared.admin.cluster.status().members.into_iter();
    let voters = members.filter(|member| member.role == raftgate_raft::Role::Voter);
    let voters: String = voters.map(|it| format!(" {}", it.admin_address)).collect();
    let separator = if voters.is_empty() { "" } else { ":" };
    Problem::conflict(format!(
        "this node is ephemeral, so it accepts no writes; send them to a voter{separator}{voters}"
    ))
}

/// Reads the call options and the query, which may only contain the parameters in `known`. Waits
/// until the live table reaches the minimum revision.
async fn begin(
    shared: &Shared,
    known: &[&'static str],
    mut request: Request,
    next: Next,
) -> Response {
    let caller = request.extensions().get::<Arc<Principal>>().cloned();
    let caller = caller.zip(request.extensions().get::<Trail>().cloned());
    let options = CallOptions::read(request.headers());
    let parameters = Parameters::read(request.uri(), known);
    match prepare_call(shared, options, parameters, caller).await {
        Ok(call) => {
            request.extensions_mut().insert(call);
            next.run(request).await
        }
        Err(problem) => problem.into_response(),
    }
}

async fn prepare_call(
    shared: &Shared,
    options: Result<CallOptions, Problem>,
    parameters: Result<Parameters, Problem>,
    caller: Option<(Arc<Principal>, Trail)>,
) -> Result<Call, Problem> {
    let arrived = Instant::now();
    let options = options?;
    check_cluster(shared, options.cluster.as_deref())?;
    let needed = shared
        .admin
        .cluster
        .node()
        .and_then(raftgate_raft::Node::slow_call_time);
    if options.can_wait_longer && needed > options.timeout {
        return Err(Problem::slow_links());
    }
    let deadline = arrived + options.timeout.or(needed).unwrap_or(TIMEOUT_DEFAULT);
    if let Some(revision) = options.min_revision {
        wait_published(shared, revision, deadline).await?;
    }
    let (principal, trail) =
        caller.ok_or_else(|| Problem::internal("the call has no authenticated client"))?;
    let parameters = parameters?;
    trail.options(options.message.as_deref(), parameters.flag("dryRun")?);
    Ok(Call {
        principal,
        message: options.message,
        trail,
        deadline,
        parameters: Arc::new(parameters),
    })
}

/// Rejects a call that is addressed to another cluster, because its minimum revision and writes
/// would be meaningless in this cluster.
fn check_cluster(shared: &Shared, expected: Option<&str>) -> Result<(), Problem> {
    let Some(expected) = expected else {
        return Ok(());
    };
    match shared.admin.cluster.cluster_id() {
        Some(id) if *id == *expected => Ok(()),
        Some(id) => Err(Problem::other_cluster(format!(
            "header raftgate-cluster is {expected:?}; this is cluster {id:?}"
        ))),
        None => Err(Problem::unavailable(
            "this node does not belong to a cluster yet",
        )),
    }
}

/// Waits until this node serves `revision`.
pub(crate) async fn wait_published(
    shared: &Shared,
    revision: Revision,
    deadline: Instant,
) -> Result<(), Problem> {
    let mut published = shared.served();
    match timeout_at(
        deadline,
        published.wait_for(|published| published.revision >= revision),
    )
    .await
    {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(Problem::unavailable("this node is stopping")),
        Err(_) => {
            let present = shared.served().borrow().revision;
            let detail =
                format!("this node's table is at revision {present}, not yet at {revision}");
            Err(Problem::unavailable(detail).at(present))
        }
    }
}
