//! The policy phase of an exchange: evaluates policies, and adds their headers to requests and
//! responses.

mod auth_options;
mod external_auth;
mod guard;
pub(crate) mod identity;
pub(crate) mod login;
pub(super) mod resource_metadata;
pub(super) mod service_call;

use std::sync::Arc;

use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue, Response, request};
use raftgate_model::client_info::X_FORWARDED_PROTO;
use raftgate_model::spec::{ContentCoding, Cors, ErrorPage, Place};
use raftgate_table::decision::{Decision, Target};
use raftgate_table::policy::{LimitState, login_cookies};
use raftgate_table::{AttachedPolicy, Matched, RequestView, Snapshot};

use self::login::renewal;
use super::Incoming;
use crate::message::compression::CompressionOffer;
use crate::message::cors::Sharing;
use crate::message::header_set::HeaderSet;
use crate::message::rate_limit;
use crate::message::security_headers::SecurityAdvice;

/// The headers that a rule and its policies add to every response, including the gateway's own.
#[derive(Debug, Default)]
pub(super) struct ResponseHeaders {
    sharing: Option<Box<Sharing>>,

    security: Option<Box<SecurityAdvice>>,
    compression: Option<Box<CompressionOffer>>,
    /// Whether a filter sets or removes `Alt-Svc`.
    pub(super) has_own_offer: bool,
    /// The error pages, or `None` if no policies were looked up.
    pub(super) error_pages: Option<Vec<Arc<ErrorPage>>>,
}

/// The response headers that result from the guards. They describe the request, and so outlast its rule.
#[derive(Debug, Default)]
pub(super) struct GuardHeaders {
    /// The cookies set by authorization services, and by the renewal of a session.
    cookies: Vec<HeaderValue>,
    pub(super) limits: Vec<LimitState>,
}

impl GuardHeaders {
    pub(super) fn cookies(&self) -> &[HeaderValue] {
        &self.cookies
    }
}

impl ResponseHeaders {
    /// Adds the headers to a response. Error responses need them too, because a web page can read
    /// an error only if CORS allows it.
    pub(super) fn write(self, of_guards: GuardHeaders, headers: &mut HeaderMap) {
        if let Some(sharing) = self.sharing {
            sharing.write(headers);
        }
        for cookie in of_guards.cookies {
            renewal::forbid_storing(&cookie, headers);
            headers.append(SET_COOKIE, cookie);
        }
        rate_limit::write(&of_guards.limits, headers);
        if let Some(security) = self.security {
            security.write(headers);
        }
    }

    /// Returns the content coding to use if a backend response of `length` bytes should be
    /// compressed, and updates the response headers to match.
    pub(super) fn compression(
        &self,
        head: &mut Response<()>,
        length: Option<u64>,
    ) -> Option<ContentCoding> {
        self.compression.as_ref()?.apply(head, length)
    }

    /// Applies the rule's `CORS` filter, which takes precedence over all policies.
    pub(super) fn share_by_rule(&mut self, cors: &Cors, head: &request::Parts) {
        self.sharing = Some(Box::new(Sharing::of(cors, head)));
    }

    /// Chooses the listener's error pages by their places, for a request that has no policies.
    #[cold]
    pub(super) fn note_places(&mut self, table: &Snapshot, request: &RequestView<'_>) {
        if self.error_pages.is_none() && table.has_places() {
            let covers =
                |place: &Place| place.has_host(request.host) && place.has_path(request.path);
            let policies = table.listener_policies(request.listener).filter(|policy| {
                policy.spec.enabled && table.place_of(&policy.name).is_none_or(covers)
            });
            self.error_pages = Some(
                policies
                    .flat_map(|policy| &policy.spec.error_pages)
                    .cloned()
                    .collect(),
            );
        }
    }

    /// Applies the policies in `chain`.
    pub(super) fn take(&mut self, chain: &[AttachedPolicy], head: &request::Parts) {
        let mut specs = chain.iter().filter_map(AttachedPolicy::spec);
        let cors = specs.clone().find_map(|spec| spec.cors.as_ref());
        self.sharing = cors.map(|cors| Box::new(Sharing::of(cors, head)));
        let settings = specs.clone().find_map(|spec| spec.compression.as_ref());
        self.compression = settings.map(|settings| Box::new(CompressionOffer::of(settings, head)));
        let pages = specs.clone().flat_map(|spec| &spec.error_pages);
        self.error_pages = Some(pages.cloned().collect());
        let advice = specs.find_map(|spec| spec.security_headers);
        // A trusted proxy may report that its client uses HTTPS.
        let is_secured = || {
            head.headers
                .get(X_FORWARDED_PROTO)
                .is_some_and(|scheme| scheme == "https")
        };
        self.security = advice.map(|advice| Box::new(SecurityAdvice::of(&advice, is_secured())));
    }
}

/// Returns true if a request has policies, or could bring headers that only policies may set or read.
#[inline]
pub(super) fn are_needed(matched: &Matched, decision: &Decision<'_>, request: &Incoming) -> bool {
    let (headers, present) = (&request.head.headers, request.present);
    let is_claimed = present.has(HeaderSet::CONSUMER) && matched.snapshot.has_authentication();
    let is_identified = |target: Target<'_>| matched.snapshot.identifies_callers_to(target.service);
    let has_session = present.has(HeaderSet::COOKIE)
        && matched.snapshot.has_logins()
        && login_cookies(headers).next().is_some();
    is_claimed
        || has_session
        || !decision.policies.is_empty()
        || decision.target.is_some_and(is_identified)
}
