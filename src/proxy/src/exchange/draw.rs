//! Chooses between the current table and those of trials, for the matching phase.
//!
//! A page and its files must come from one version. A client that loads a page therefore gets a cookie with
//! its random number and the share at that time, so it changes its table only with another page.
//! The cookie is signed, so that a client cannot write its own group into it.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{ACCEPT, REFERER, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Uri};
use raftgate_base::time;
use raftgate_model::cookies;
use raftgate_model::header_value;
use raftgate_model::spec::{SESSION_KEY, client_network};
use raftgate_model::trial::{COOKIE_PREFIX, Group, Seat, TrialId};
use raftgate_table::samples::Cohort;
use raftgate_table::trial::FIRST_SHARE;
use raftgate_table::{AcceptedRoutes, CompiledRule, Matched, RequestView, Snapshot};
use siphasher::sip::SipHasher24;

use super::Exchange;
use super::prepare::session::Session;
use crate::message::headers::forbid_storing;
use crate::worker::trials::Part;

/// The rule of a request, or the table that has none for it.
pub(super) type Found = Result<Matched, Arc<Snapshot>>;

fn rule_of(found: &Found) -> Option<&CompiledRule> {
    found.as_ref().ok().map(|matched| &*matched.rule)
}

/// A client's random number, and the percentage in each group when it was last drawn.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ticket {
    number: u32,
    share: u8,
}

impl Ticket {
    /// Reads the cookie, unless the cluster has not issued it.
    fn of_cookie(headers: &HeaderMap, trial: TrialId, table: &Snapshot) -> Option<Ticket> {
        cookies::all(headers)
            .flat_map(str::from_utf8)
            .find_map(|cookie| {
                let (id, value) = cookie.trim().strip_prefix(COOKIE_PREFIX)?.split_once('=')?;
                let mut parts = (id.parse() == Ok(trial)).then(|| value.split('.'))?;
                let ticket = Ticket {
                    number: parts.next()?.parse().ok()?,
                    share: parts.next()?.parse().ok()?,
                };
                let sent = parts.next().and_then(|tag| tag.parse().ok());
                let is_valid = ticket.tag(trial, table).is_none_or(|tag| sent == Some(tag));
                is_valid.then_some(ticket)
            })
    }

    fn cookie(self, trial: TrialId, table: &Snapshot) -> Option<HeaderValue> {
        let Ticket { number, share } = self;
        let tag = self
            .tag(trial, table)
            .map_or_else(String::new, |tag| format!(".{tag}"));
        header_value(format!(
            "{COOKIE_PREFIX}{trial}={number}.{share}{tag}; Path=/; Max-Age=3600; HttpOnly; SameSite=Lax"
        ))
        .ok()
    }

    /// Returns the signature. There is none while members of 0.7.0, which cannot read a signed cookie,
    /// may get the page's files.
    fn tag(self, trial: TrialId, table: &Snapshot) -> Option<u64> {
        let key = table
            .status()
            .get(SESSION_KEY)
            .filter(|_| table.is_upgraded())?;
        // No input of a session's token has this length.
        let input = [trial.0, self.number, self.share.into()].map(u32::to_be_bytes);
        Some(SipHasher24::new_with_key(key.first_chunk()?).hash(input.as_flattened()))
    }

    /// Returns the group. The groups grow from opposite ends, so no client leaves one.
    fn group(self) -> Option<Group> {
        let position = (self.number % 100) as u8;
        if position < self.share {
            Some(Group::Trial)
        } else {
            (99 - position < self.share).then_some(Group::Control)
        }
    }
}

/// Returns a request's random number for one trial. It stays the same if the request is matched again.
fn drawn(seed: u32, trial: TrialId) -> u32 {
    fastrand::Rng::with_seed(u64::from(seed) << 32 | u64::from(trial.0)).u32(..)
}

/// Returns a number for the client's address or IPv6 network, which is the same on all nodes.
fn hash_of(address: IpAddr, trial: TrialId) -> u32 {
    let hasher = SipHasher24::new_with_keys(trial.0.into(), 0);
    let hash = match client_network(address) {
        IpAddr::V4(address) => hasher.hash(&address.octets()),
        IpAddr::V6(network) => hasher.hash(&network.octets()),
    };
    hash as u32
}

fn loads_page(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => headers
            .get(ACCEPT)
            .is_some_and(|types| types.as_bytes().starts_with(b"text/html")),
    }
}

/// Returns the page that needs a file, if both have the same host. API calls are not files.
fn page_of(request: &RequestView<'_>) -> Option<Uri> {
    let has = |name, value| request.headers.get(name).is_some_and(|own| own == value);
    if has("sec-fetch-dest", "empty") {
        return None;
    }
    // A CDN may replace the host, and browsers send this header only over HTTPS.
    let is_same_origin = has("sec-fetch-site", "same-origin");
    match request.headers.get(REFERER) {
        Some(referer) => Uri::try_from(referer.as_bytes())
            .ok()
            .filter(|page| is_same_origin || page.host() == Some(request.host)),
        // A page that hides its address is taken to be the home page.
        None => is_same_origin.then(|| Uri::from_static("/")),
    }
}

/// Adds the cookies of trials to a response. No cache may store those, or any response of a trial's
/// table, which would reach the other clients and outlast an abort.
#[cold]
pub(super) fn mark_response(part: &Part, headers: &mut HeaderMap) {
    for cookie in &part.cookies {
        headers.append(SET_COOKIE, cookie.clone());
    }
    if part.served_by.is_some() || !part.cookies.is_empty() {
        forbid_storing(headers);
    }
}

/// Matches a request in `table` or in one of its trials. It takes part in at most one of them.
#[cold]
pub(super) fn find_among_trials(
    exchange: &mut Exchange<'_>,
    table: &Arc<Snapshot>,
    routes: AcceptedRoutes,
    request: &RequestView<'_>,
) -> Found {
    let Exchange {
        connection,
        record,
        carried,
        ..
    } = exchange;
    let worker = connection.worker();
    let now = time::now();
    if carried.trial_seed == 0 {
        carried.trial_seed = worker.random() as u32;
    }
    let current = Arc::clone(table).answer_among(routes, request);
    let has_sessions = rule_of(&current).is_some_and(|it| it.rule.session_persistence().is_some());
    let has_session = |found: &Found| {
        let matched = found.as_ref().ok()?;
        let settings = matched.rule.rule.session_persistence()?;
        Session::of(connection, request.headers, matched, settings)?.backend()
    };
    for tried in table.trial_tables() {
        let share = tried.trial.share_at(now);
        if share == 0 {
            continue;
        }
        let is_page = loads_page(request.headers);
        let sent = Ticket::of_cookie(request.headers, tried.trial.id, table);
        let affects = |page: Uri| {
            let page = RequestView {
                path: page.path(),
                query: page.query(),
                ..*request
            };
            let found =
                [table, &tried.table].map(|own| Arc::clone(own).answer_among(routes, &page));
            tried.affects(table, found.each_ref().map(rule_of), request.listener)
        };
        let share = match sent {
            // Any node may get the page's files, so all must serve the trial.
            _ if is_page && share == FIRST_SHARE => 0,
            Some(sent) if !is_page => sent.share,
            // The file's page has set no cookie, so it came from the current table.
            None if !is_page && page_of(request).is_some_and(affects) => 0,
            _ => share,
        };
        let ticket = Ticket {
            number: sent.map_or_else(
                || drawn(carried.trial_seed, tried.trial.id),
                |sent| sent.number,
            ),
            share,
        };
        if ticket.group().is_none() && !is_page && !has_sessions && !tried.has_sessions() {
            continue;
        }
        let candidate = Arc::clone(&tried.table).answer_among(routes, request);
        let rules = [rule_of(&current), rule_of(&candidate)];
        if !tried.affects(table, rules, request.listener) {
            continue;
        }
        let address = hash_of(record.client(), tried.trial.id);
        let part = record.trial.get_or_insert_default();
        if is_page && sent != Some(ticket) {
            part.cookies.extend(ticket.cookie(tried.trial.id, table));
        }
        // Moving a session to the other table would end it.
        let (group, is_pinned) = match (
            has_session(&current),
            has_session(&candidate),
            ticket.group(),
        ) {
            (Some(_), None, _) => (Group::Control, true),
            (None, Some(_), _) => (Group::Trial, true),
            (_, _, Some(group)) => (group, sent.is_some()),
            (_, _, None) => continue,
        };
        let seat = Seat {
            group,
            route: rules[1]
                .or(rules[0])
                .map(|rule| rule.route.to_string())
                .unwrap_or_default(),
            cohort: Cohort::of_request(
                request.listener,
                request.host,
                request.method.as_str(),
                request.path,
            )
            .to_string(),
            client: sent.map(|sent| sent.number / 100),
            address,
            is_pinned,
        };
        let is_tried = group == Group::Trial;
        part.served_by = is_tried.then_some(tried.trial.id);
        part.participant = Some(worker.trials.join(&tried.trial, seat));
        return if is_tried { candidate } else { current };
    }
    current
}
