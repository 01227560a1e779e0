//! Follows a request to its outcome, for the judge of revisions and for a trial.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{
    ACCEPT, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE, COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_VERSION,
};
use http::{HeaderMap, HeaderName, Response as Head};
use raftgate_base::time;
use raftgate_model::trial::{Media, Outcome, Response, Sender};
use raftgate_observe::{RequestOutcome, RequestResult};
use raftgate_table::samples::{Observation, Shapes};
use raftgate_table::{RequestView, Service};

use super::trials::Participant;

/// The time after which a request without response headers is counted, unless a trial has its own.
const MISSING_AFTER: Duration = Duration::from_secs(1);

/// A request whose outcome is counted. The outcome can change until the request ends.
#[derive(Debug)]
pub(crate) struct Watched {
    /// The start, or `None` while the request waits for an endpoint, which is no slowness.
    started: Cell<Option<Instant>>,
    wants_page: bool,
    /// Whether a cache handles the request.
    pub(crate) has_cache: Cell<bool>,
    cross_origin: Option<CrossOrigin>,
    outcome: Cell<Option<Outcome>>,
    observation: Option<(RefCell<Observation>, Arc<Shapes>)>,
    participant: Option<Participant>,
}

impl Watched {
    pub(super) fn new(
        request: &RequestView<'_>,
        observation: Option<(Observation, Arc<Shapes>)>,
        participant: Option<Participant>,
    ) -> Watched {
        Watched {
            started: Cell::new(Some(time::now())),
            wants_page: text(request.headers, ACCEPT)
                .is_some_and(|types| types.contains("text/html")),
            cross_origin: CrossOrigin::of(request),
            outcome: Cell::new(None),
            has_cache: Cell::new(false),
            observation: observation
                .map(|(observation, shapes)| (RefCell::new(observation), shapes)),
            participant,
        }
    }

    /// Adds a fact to the request's observation.
    pub(crate) fn describe(&self, add: impl FnOnce(&mut Observation)) {
        if let Some((observation, _)) = &self.observation {
            add(&mut observation.borrow_mut());
        }
    }

    /// Records the request's service, which may never respond.
    #[cold]
    pub(crate) fn note_service(&self, service: &Arc<Service>) {
        self.describe(|observation| {
            observation.service = Some(Arc::clone(service));
            observation.way.service = Some(service.id.name.to_string());
        });
    }

    /// Stops counting the request while it waits for an endpoint, or starts again.
    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.started.set((!is_waiting).then(time::now));
    }

    fn elapsed(&self) -> Duration {
        self.started.get().map_or(Duration::ZERO, time::since)
    }

    fn is_late(&self) -> bool {
        self.elapsed()
            >= self
                .participant
                .as_ref()
                .map_or(MISSING_AFTER, Participant::slow_after)
    }

    /// Counts the request if it has become slow. Returns true if it may still do so.
    pub(super) fn is_awaited(&self) -> bool {
        if self.outcome.get().is_none() && self.is_late() {
            self.note(Response::MISSING);
        }
        self.outcome.get().is_none()
    }

    fn count(&self, outcome: Outcome) {
        let replaces = self.outcome.replace(Some(outcome));
        if let Some(participant) = &self.participant {
            participant.note(replaces, outcome);
        }
        if let Some((observation, shapes)) = &self.observation {
            shapes.observe(Observation {
                outcome,
                replaces,
                ..observation.borrow().clone()
            });
        }
    }

    /// Replaces the request's result.
    pub(crate) fn note(&self, response: Response) {
        let delay = Outcome::delay_of(self.elapsed());
        self.count(Outcome {
            response,
            ..self.outcome.get().unwrap_or(Outcome {
                delay,
                is_miss: self.has_cache.get(),
                ..Outcome::default()
            })
        });
    }

    /// Counts the response's headers, with the `status` of the request's outcome so far.
    pub(crate) fn note_headers(
        &self,
        head: &Head<()>,
        status: u16,
        mut sender: Sender,
        is_retried: bool,
    ) {
        self.describe(|observation| {
            sender = observation
                .way
                .policy
                .as_ref()
                .map_or(sender, |_| Sender::Policy)
        });
        let media = match head.status().as_u16() {
            101 => Some(Media::Stream),
            200..204 => text(head.headers(), CONTENT_TYPE).map(Media::of),
            _ => None,
        };
        let media = media.map(|media| {
            if media == Media::Html && self.wants_page {
                Media::Page
            } else {
                media
            }
        });
        self.count(Outcome {
            response: Response::of(status, self.is_late()),
            sender,
            media,
            delay: Outcome::delay_of(self.elapsed()),
            is_unshared: status < 300
                && self
                    .cross_origin
                    .as_ref()
                    .is_some_and(|request| !request.may_read(head.headers())),
            is_retried,
            is_moved: false,
            is_miss: self.has_cache.get() && !head.headers().contains_key(http::header::AGE),
        });
    }

    /// Corrects the result if the request has failed after its headers.
    pub(crate) fn note_end(&self, outcome: RequestOutcome) {
        let response = match outcome.result {
            RequestResult::Broken => Response::BROKEN,
            _ => Response(outcome.status),
        };
        let counted = self
            .outcome
            .get()
            .map_or(Response::MISSING, |counted| counted.response);
        if outcome.status >= 400 && ![Response::MISSING, response].contains(&counted) {
            self.note(response);
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.note(Response::BROKEN);
        } else if self.outcome.get().is_none() && self.started.get().is_some() {
            self.note(Response::MISSING);
        }
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The permissions that a page needs for a request to another origin.
#[derive(Debug)]
struct CrossOrigin {
    origin: String,
    has_cookies: bool,
    /// The response headers of a preflight, each with the list that it must allow.
    asked: Vec<(HeaderName, String)>,
}

impl CrossOrigin {
    fn of(request: &RequestView<'_>) -> Option<CrossOrigin> {
        let headers = request.headers;
        let origin = text(headers, ORIGIN)?;
        let authority = origin.rsplit('/').next();
        let is_own = headers.get("sec-fetch-site").map_or(
            authority == Some(request.host) || authority == text(headers, HOST),
            |site| site == "same-origin",
        );
        let is_exempt = headers.contains_key(SEC_WEBSOCKET_VERSION)
            || headers
                .get("sec-fetch-mode")
                .is_some_and(|mode| mode != "cors");
        let method = text(headers, ACCESS_CONTROL_REQUEST_METHOD)
            .filter(|method| !matches!(*method, "GET" | "HEAD" | "POST"));
        let asked = [
            (ACCESS_CONTROL_ALLOW_METHODS, method),
            (
                ACCESS_CONTROL_ALLOW_HEADERS,
                text(headers, ACCESS_CONTROL_REQUEST_HEADERS),
            ),
        ];
        (!is_own && !is_exempt).then(|| CrossOrigin {
            origin: origin.to_owned(),
            has_cookies: headers.contains_key(COOKIE),
            asked: asked
                .into_iter()
                .filter_map(|(name, list)| Some((name, list?.to_owned())))
                .collect(),
        })
    }

    fn may_read(&self, response: &HeaderMap) -> bool {
        let allows = |name: &HeaderName, wanted: &str| {
            let lists = response
                .get_all(name)
                .iter()
                .filter_map(|list| list.to_str().ok());
            let mut items = lists.flat_map(|list| list.split(',')).map(str::trim);
            items.any(|item| {
                item.eq_ignore_ascii_case(wanted.trim()) || (item == "*" && !self.has_cookies)
            })
        };
        response.get_all(ACCESS_CONTROL_ALLOW_ORIGIN).iter().count() == 1
            && allows(&ACCESS_CONTROL_ALLOW_ORIGIN, &self.origin)
            && (!self.has_cookies || allows(&ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"))
            && self
                .asked
                .iter()
                .all(|(name, list)| list.split(',').take(64).all(|wanted| allows(name, wanted)))
    }
}
