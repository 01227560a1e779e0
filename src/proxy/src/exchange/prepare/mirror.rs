//! Mirrored requests (Gateway API `HTTPRequestMirrorFilter`).
//!
//! A request is mirrored once, not once per attempt. The copy reflects the rule's filters that
//! precede the mirror, but not the chosen backend's filters. The copy runs in its own task, so the
//! original never waits for it. Its response is read and discarded.
//!
//! There are limits on the number of copies in total and per service (so that an unresponsive
//! service cannot crowd out the others), on their duration, on how far a body may lag behind the
//! original, and on how much of the response is read. A copy that exceeds a limit is dropped and
//! counted.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::header::TE;
use http::{HeaderValue, Request, Response, StatusCode, request};
use http_body_util::BodyExt;
use hyper::body::Body;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::{Filter, RequestMirror, Timeouts};
use raftgate_table::{Matched, Service};
use raftgate_upstream::{Endpoint, RequestBody, Reuse, UpstreamBody};
use tokio::task::JoinSet;

use super::backend::{names_endpoint, set_host};
use crate::exchange::policies::identity::CallerHeaders;
use crate::worker::Worker;
use crate::worker::queue::Waiter;
use crate::worker::uses::Use;

/// The maximum number of mirrored requests in flight per worker.
const MIRRORS_MAX: usize = 128;
/// The maximum number of mirrored requests in flight per service and worker.
pub(crate) const MIRRORS_OF_SERVICE_MAX: usize = 32;
/// The timeout for a mirrored request, unless the rule's timeouts are shorter.
const TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum number of response bytes that are read in order to reuse the connection.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The mirrored requests in flight in one worker. Dropping this cancels them.
#[derive(Debug, Default)]
pub(crate) struct Mirrors(RefCell<InFlight>);

#[derive(Debug, Default)]
struct InFlight {
    tasks: JoinSet<()>,
    /// One token per service. Each mirrored request clones its service's token, so the reference
    /// count is the number of requests plus one.
    by_service: HashMap<Name, Rc<()>>,
}

impl InFlight {
    /// Reserves a slot for a mirrored request to `service`, if one is free. Dropping the token
    /// releases the slot.
    fn place(&mut self, service: &Name) -> Option<Rc<()>> {
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() >= MIRRORS_MAX {
            return None;
        }
        if self.by_service.len() > MIRRORS_MAX {
            self.by_service
                .retain(|_, places| Rc::strong_count(places) > 1);
        }
        let places = self.by_service.entry(service.clone()).or_default();
        (Rc::strong_count(places) <= MIRRORS_OF_SERVICE_MAX).then(|| Rc::clone(places))
    }
}

/// Returns true if a mirror precedes a filter that changes the request, so that the mirror and the
/// backends get different requests.
pub(crate) fn is_before_others(filters: &[Filter]) -> bool {
    let first = filters
        .iter()
        .position(|filter| matches!(filter, Filter::RequestMirror(_)));
    first.is_some_and(|first| filters[first..].iter().any(changes_request))
}

/// Returns true if the mirror after the `earlier` filters gets the modified query.
pub(super) fn follows_query(earlier: &[Filter]) -> bool {
    earlier
        .iter()
        .any(|filter| matches!(filter, Filter::QueryModifier(_)))
}

fn changes_request(filter: &Filter) -> bool {
    matches!(
        filter,
        Filter::RequestHeaderModifier(_) | Filter::UrlRewrite(_) | Filter::QueryModifier(_)
    )
}

/// The request that is mirrored.
pub(super) struct Original<'a> {
    /// The headers after all of the rule's filters.
    pub(super) head: &'a request::Parts,
    pub(super) caller: Option<&'a CallerHeaders>,
    /// The rule's filters, with the values of their templates.
    pub(super) filters: &'a [Filter],
}

/// Starts a mirrored request for each of the rule's mirrors that samples this request.
///
/// If a filter after a mirror changes the request, `before` is called with the mirror's index to get
/// the headers at that point.
pub(super) fn send_copies(
    worker: &Rc<Worker>,
    matched: &Matched,
    source: &Original<'_>,
    before: impl Fn(usize) -> Option<request::Parts>,
    body: &mut RequestBody,
) {
    let filters = source.filters;
    for (place, filter) in filters.iter().enumerate() {
        let Filter::RequestMirror(mirror) = filter else {
            continue;
        };
        if !mirror.share.holds(worker.random()) {
            continue;
        }
        let earlier = if filters[place..].iter().any(changes_request) {
            before(place)
        } else {
            None
        };
        let source = Original {
            head: earlier.as_ref().unwrap_or(source.head),
            ..*source
        };
        if let Err(result) = begin(worker, matched, mirror, &source, body) {
            worker
                .metrics
                .mirrors
                .with_label_values(&[mirror.service.as_str(), result])
                .inc();
        }
    }
}

/// Starts one mirrored request. On failure, returns the reason as a metric label.
fn begin(
    worker: &Rc<Worker>,
    matched: &Matched,
    mirror: &RequestMirror,
    source: &Original<'_>,
    body: &mut RequestBody,
) -> Result<(), &'static str> {
    let head = source.head;
    let mut in_flight = worker.mirrors.0.borrow_mut();
    let place = in_flight.place(&mirror.service).ok_or("busy")?;
    let service = matched
        .snapshot
        .service(&mirror.service)
        .ok_or("no_service")?;
    if matched.rule.is_grpc() && !service.spec.protocol.carries_grpc() {
        return Err("no_grpc");
    }
    let certificate = matched
        .snapshot
        .client_certificate(service)
        .map_err(|_| "no_certificate")?;
    // A copy occupies a worker like any request, but it does not wait.
    let waiter = Waiter::new(matched, service, Ipv4Addr::UNSPECIFIED.into());
    let at_service = service
        .spec
        .capacity()
        .map(|_| worker.try_place(&waiter).ok_or("busy"))
        .transpose()?;
    let endpoint = worker
        .upstreams
        .endpoint(service, certificate, None, &[])
        .map_err(|_| "no_endpoint")?;
    let (body, watch) = body.tap(&worker.budgets).ok_or("failed")?;
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = head.uri.clone();
    *request.headers_mut() = head.headers.clone();
    if let Some(caller) = source.caller {
        caller.withhold_from(service, source.filters, request.headers_mut());
    }
    if names_endpoint(service, [source.filters, &[]]) {
        set_host(request.headers_mut(), &endpoint);
    }
    if matched.rule.is_grpc() {
        request
            .headers_mut()
            .insert(TE, HeaderValue::from_static("trailers"));
    }
    let counted = Use::at(worker, &endpoint);
    let copy = MirroredRequest {
        service: Arc::clone(service),
        endpoint,
    };
    let limit = limit(matched.rule.rule.timeouts());
    let results = worker.metrics.mirrors.clone();
    in_flight.tasks.spawn_local(async move {
        let _guards = (place, counted, at_service);
        let name = copy.service.id.name.clone();
        // A lagging body also makes the send fail, so check for the lag first.
        let result = tokio::select! {
            biased;
            () = watch.lagged() => "lagged",
            sent = tokio::time::timeout(limit, copy.send(Box::new(request))) => sent.unwrap_or("late"),
        };
        results.with_label_values(&[name.as_str(), result]).inc();
    });
    Ok(())
}

fn limit(timeouts: Timeouts) -> Duration {
    [timeouts.request, timeouts.backend_request]
        .into_iter()
        .flatten()
        .fold(TIME_MAX, Duration::min)
}

/// The destination of a mirrored request.
struct MirroredRequest {
    service: Arc<Service>,
    endpoint: Rc<Endpoint>,
}

impl MirroredRequest {
    /// Sends the request, discards the response, and returns the result as a metric label.
    async fn send(self, request: Box<Request<RequestBody>>) -> &'static str {
        let in_flight = raftgate_upstream::InFlight::new(&self.endpoint);
        let started = time::now();
        let opened = self
            .endpoint
            .connection_for(
                None,
                request.headers(),
                self.service.spec.connect_timeout,
                Reuse::Any,
            )
            .await;
        let Ok(upstream) = opened else {
            return "failed";
        };
        match upstream.send(&self.endpoint, request, |_| {}).await {
            Ok(response) => {
                in_flight.note_response(&self.service, time::since(started).as_secs_f64());
                discard_response(response).await;
                "sent"
            }
            Err(error) => {
                tracing::debug!(service = %self.service.id.name, error =
                    &error.failure as &dyn std::error::Error, "mirrored request failed");
                "failed"
            }
        }
    }
}

/// Discards a response body so that its connection can be reused. If the body is too long, the
/// connection is closed instead.
async fn discard_response(response: Response<UpstreamBody>) {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return;
    }
    let mut body = response.into_body();
    let mut bytes = 0;
    while !body.is_end_stream() && bytes <= RESPONSE_BYTES_MAX {
        match body.frame().await {
            None | Some(Err(_)) => return,
            Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, bytes::Bytes::len),
        }
    }
}
