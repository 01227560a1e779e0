//! Admits a request to its quotas, and finds its cost.

mod bodies;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, RANGE, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, request};
use raftgate_base::clock;
use raftgate_model::Name;
use raftgate_model::overrides::overrides_method;
use raftgate_model::spec::{Cost, QuotaSettings};
use raftgate_model::usage::Amount;
use raftgate_table::quota::{Denial, Ticket};
use raftgate_table::{AttachedPolicy, Matched};
use raftgate_upstream::RequestBody;

use self::bodies::TokenReader;
use super::policies::identity::CallerHeaders;
use super::{Exchange, Incoming};
use crate::message::error::ProxyError;
use crate::message::tokens::{Prompt, TokenScanner, is_free};
use crate::worker::Worker;

/// The highest cost of one request. Thousands of them still fit into a number of JavaScript.
const COST_MAX: u64 = 1_000_000_000_000;

/// The quotas of one request.
#[derive(Debug, Default)]
pub(crate) struct Bill {
    items: Vec<Item>,
    prompt: Option<Rc<RefCell<Prompt>>>,
    /// The target that the backend gets, if tokens count.
    target: Option<Uri>,
    /// Whether the backend gets a call that generates no tokens.
    is_free: bool,
    /// The reader of a successful response, if its tokens count.
    pub(super) reader: Option<Rc<RefCell<TokenReader>>>,
    /// Whether a backend, a file or the cache has responded.
    pub(super) is_served: bool,
}

#[derive(Debug)]
struct Item {
    policy: Name,
    settings: Arc<QuotaSettings>,
    ticket: Ticket,
    /// The cost in the response's header or trailer.
    stated: Option<u64>,
}

impl Exchange<'_> {
    /// Applies the quotas of `chain`, after all other guards.
    pub(super) fn open_bill(
        &mut self,
        matched: &Matched,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        caller: &CallerHeaders,
    ) -> Result<(), ProxyError> {
        let table = &*matched.snapshot;
        let meters = self.connection.worker().live.meters();
        // A failed service does not pay.
        if let Some(bill) = &mut self.record.bill {
            for item in bill.items.extract_if(.., |item| {
                chain.iter().all(|attached| attached.name != item.policy)
            }) {
                self.carried
                    .guard_headers
                    .limits
                    .retain(|state| state.policy != item.policy);
            }
        }
        let exempts = |attached: &AttachedPolicy| {
            attached
                .spec()
                .and_then(|spec| spec.authentication.as_ref())
                .is_some_and(|methods| methods.exempt_preflights)
        };
        for attached in chain.iter().filter(|attached| attached.spec().is_some()) {
            let policy = &attached.name;
            // An earlier pass may have admitted the request, and may also have returned its ticket since.
            if self
                .record
                .bill
                .as_ref()
                .is_some_and(|bill| bill.includes(policy))
            {
                continue;
            }
            let Some(settings) = table.quotas().get(policy) else {
                continue;
            };
            let callers = caller
                .confinement
                .callers_for(caller.callers(), matched, policy);
            match meters.admit(table, policy, settings, &callers, clock::now()) {
                Ok((ticket, state)) => {
                    if ticket.is_excess {
                        self.record.note_unrefused(table, policy, "quota");
                    }
                    self.carried.guard_headers.limits.extend(state);
                    self.record.bill.get_or_insert_default().items.push(Item {
                        policy: policy.clone(),
                        settings: Arc::clone(settings),
                        ticket,
                        stated: None,
                    });
                }
                Err(_) if !settings.has_limit() => {}
                Err(Denial::NoCaller)
                    if head.method == Method::OPTIONS && chain.iter().any(exempts) => {}
                Err(_) if settings.is_report_only => {
                    self.record.note_unrefused(table, policy, "quota")
                }
                Err(denial) => {
                    self.record
                        .note_late_refusal(policy, "quota", || denial.detail().to_owned());
                    let error = ProxyError::over_quota(policy, &denial);
                    if let Denial::Exhausted(state) = denial {
                        self.carried.guard_headers.limits.push(state);
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

impl Bill {
    fn includes(&self, policy: &Name) -> bool {
        self.items.iter().any(|item| item.policy == *policy)
    }

    pub(super) fn counts_tokens(&self) -> bool {
        self.items
            .iter()
            .any(|item| item.settings.cost == Cost::Tokens)
    }

    /// Returns true if nothing after the response's headers matters.
    pub(super) fn is_final(&self) -> bool {
        self.items.iter().all(|item| {
            item.settings.cost == Cost::Request && item.settings.in_flight_max(None).is_none()
        })
    }

    /// Reads the request's body as it passes. The backend gets this `path`.
    pub(super) fn read_prompt(&mut self, request: &mut Incoming, path: &str) {
        let headers = &request.head.headers;
        // Spaces would be added after the end of a form.
        let is_form = headers
            .get(CONTENT_TYPE)
            .is_some_and(|media| media.as_bytes().starts_with(b"multipart/"));
        let asks = !is_form
            && !headers.contains_key(CONTENT_ENCODING)
            && path.trim_end_matches('/').ends_with("/completions")
            && self.items.iter().any(|item| item.settings.includes_usage);
        self.prompt = Some(bodies::read_prompt(request, asks));
    }

    /// Keeps the client from requesting a response whose usage cannot be read.
    pub(super) fn note_request(&mut self, request: &mut Request<RequestBody>) {
        if self.counts_tokens() {
            self.target = Some(request.uri().clone());
            self.is_free = is_free(request.method(), request.uri())
                && !request
                    .headers()
                    .keys()
                    .any(|name| name == UPGRADE || overrides_method(name));
            request
                .headers_mut()
                .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
            request.headers_mut().remove(RANGE);
        }
    }

    /// Reads a backend's response, before any filter changes it.
    pub(super) fn note_response<B>(&mut self, response: &Response<B>) {
        self.items.iter_mut().for_each(|item| item.stated = None);
        self.note_headers(response.headers());
        let has_asked = self
            .prompt
            .as_ref()
            .is_some_and(|prompt| prompt.borrow().has_asked);
        self.reader = (self.counts_tokens() && !self.is_free && response.status().as_u16() < 300)
            .then(|| Rc::new(RefCell::new(TokenReader::of(response.headers(), has_asked))));
    }

    pub(super) fn note_headers(&mut self, headers: &HeaderMap) {
        for item in &mut self.items {
            if let Cost::Header(name) = &item.settings.cost
                && let Some(value) = headers.get(name)
            {
                let text = value
                    .to_str()
                    .ok()
                    .filter(|text| text.starts_with(|first: char| first.is_ascii_digit()));
                let cost = text.and_then(|text| text.parse::<f64>().ok());
                item.stated = cost.map(|cost| COST_MAX.min(cost.ceil() as u64));
            }
        }
    }

    /// Charges all quotas for a request that was served or has reached a backend, and returns the highest cost.
    pub(super) fn settle(self, worker: &Worker) -> Option<u64> {
        let tokens = || {
            let prompt = self.prompt.clone().unwrap_or_default();
            match &self.reader {
                Some(reader) => reader.borrow().scanner().amount(&prompt.borrow()),
                None if self.is_served || self.is_free => Amount(0, 0),
                None => TokenScanner::default().amount(&prompt.borrow()),
            }
        };
        let costs = self.items.into_iter().map(|item| {
            let Amount(used, estimated) = match item.settings.cost {
                Cost::Request => Amount(1, 0),
                Cost::Header(_) => item.stated.map_or(Amount(1, 1), |cost| Amount(cost, 0)),
                Cost::Tokens => tokens(),
            };
            let used = used.min(COST_MAX);
            // A path without a successful response may not exist.
            if let Some(target) = self
                .target
                .as_ref()
                .filter(|_| self.reader.is_some() && item.settings.cost == Cost::Tokens)
            {
                worker
                    .live
                    .meters()
                    .estimates
                    .note(&item.policy, target.path(), estimated > 0);
            }
            worker
                .live
                .meters()
                .charge(item.ticket, Amount(used, estimated.min(used)));
            worker
                .metrics
                .quota_used
                .with_label_values(&[item.policy.as_str()])
                .inc_by(used);
            used
        });
        costs.max()
    }
}
