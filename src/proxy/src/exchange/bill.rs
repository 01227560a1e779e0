//! Admits a request to its quotas, and finds its cost.

use std::cell::RefCell;
use std::io::Write as _;
use std::rc::Rc;
use std::sync::Arc;

use flate2::write::GzDecoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, RANGE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, request};
use raftgate_base::clock;

use super::Exchange;
use super::policies::identity::CallerHeaders;
use crate::message::error::ProxyError;
use crate::message::tokens::TokenScanner;
use crate::model::Name;
use crate::model::spec::{Cost, QuotaSettings};
use crate::model::usage::Amount;
use crate::table::quota::{Denial, Ticket};
use crate::table::{AttachedPolicy, Matched};
use crate::upstream::{BodyProgress, RequestBody};
use crate::worker::Worker;

/// The highest cost of one request. Thousands of them still fit into a number of JavaScript.
const COST_MAX: u64 = 1_000_000_000_000;

/// The quotas of one request.
#[derive(Debug, Default)]
pub(crate) struct Bill {
    items: Vec<Item>,
    upload: Option<Rc<BodyProgress>>,
    /// The reader of a successful response, if its tokens count.
    pub(super) reader: Option<SharedReader>,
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

pub(super) type SharedReader = Rc<RefCell<TokenReader>>;

#[derive(Debug)]
pub(super) enum TokenReader {
    Plain(TokenScanner),
    Gzip(Box<GzDecoder<TokenScanner>>),
}

impl TokenReader {
    pub(super) fn read(&mut self, data: &[u8]) {
        match self {
            TokenReader::Plain(scanner) => scanner.scan(data),
            // An error leads to an estimate.
            TokenReader::Gzip(decoder) => {
                _ = decoder.write_all(data).and_then(|()| decoder.flush())
            }
        }
    }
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
        let exempts = |attached: &AttachedPolicy| {
            attached
                .spec()
                .and_then(|spec| spec.authentication.as_ref())
                .is_some_and(|methods| methods.exempt_preflights)
        };
        for attached in chain
            .iter()
            .filter(|attached| attached.spec().is_some() && !self.counted.contains(&attached.name))
        {
            let policy = &attached.name;
            let Some(settings) = table.quotas().get(policy) else {
                continue;
            };
            let callers = caller
                .confinement
                .callers_for(caller.callers(), matched, policy);
            match meters.admit(table, policy, settings, &callers, clock::now()) {
                Ok((ticket, state)) => {
                    self.response_headers.limits.extend(state);
                    self.record.bill.get_or_insert_default().items.push(Item {
                        policy: policy.clone(),
                        settings: Arc::clone(settings),
                        ticket,
                        stated: None,
                    });
                }
                Err(_) if !settings.can_refuse() => {}
                Err(Denial::NoCaller)
                    if head.method == Method::OPTIONS && chain.iter().any(exempts) => {}
                Err(denial) => {
                    self.record
                        .note_late_refusal(policy, "quota", || denial.detail().to_owned());
                    let error = ProxyError::over_quota(policy, &denial);
                    if let Denial::Exhausted(state) = denial {
                        self.response_headers.limits.push(state);
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

impl Bill {
    fn counts_tokens(&self) -> bool {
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

    /// Keeps the client from requesting a response whose usage cannot be read.
    pub(super) fn note_request(&mut self, request: &mut Request<RequestBody>) {
        if self.counts_tokens() {
            self.upload = request.body().progress();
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
        self.reader = (self.counts_tokens() && response.status().as_u16() < 300).then(|| {
            let is_gzip = response
                .headers()
                .get(CONTENT_ENCODING)
                .is_some_and(|coding| coding == "gzip");
            let scanner = TokenScanner::default();
            Rc::new(RefCell::new(if is_gzip {
                TokenReader::Gzip(Box::new(GzDecoder::new(scanner)))
            } else {
                TokenReader::Plain(scanner)
            }))
        });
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
        let request_bytes = self.upload.map_or(0, |upload| upload.total_bytes());
        let tokens = || match self
            .reader
            .as_ref()
            .map(|reader| reader.borrow())
            .as_deref()
        {
            Some(TokenReader::Plain(scanner)) => scanner.amount(request_bytes),
            Some(TokenReader::Gzip(decoder)) => decoder.get_ref().amount(request_bytes),
            None if self.is_served => Amount(0, 0),
            None => TokenScanner::default().amount(request_bytes),
        };
        let costs = self.items.into_iter().map(|item| {
            let Amount(used, estimated) = match item.settings.cost {
                Cost::Request => Amount(1, 0),
                Cost::Header(_) => item.stated.map_or(Amount(1, 1), |cost| Amount(cost, 0)),
                Cost::Tokens => tokens(),
            };
            let used = used.min(COST_MAX);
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
