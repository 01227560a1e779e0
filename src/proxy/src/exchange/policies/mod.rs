//! The policy phase of an exchange: evaluates policies, and adds their headers to requests and
//! responses.

mod auth_options;
mod external_auth;
pub(crate) mod identity;
pub(crate) mod login;
pub(super) mod resource_metadata;
pub(super) mod service_call;

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Response, request};

use self::external_auth::AuthServices;
use self::identity::CallerHeaders;
use self::login::renewal::{self, Renewed};
use super::cached::lookup::Lookup;

use super::failover::shaping;
use super::prepare::backend::Backend;
use super::prepare::variables::Variables;
use super::respond::{Content, Reply};
use super::scripts::Scripts;
use super::{Early, Exchange, Incoming, Routed};
use crate::message::compression::{CompressionOffer, offer_strong_tags};
use crate::message::cors::Sharing;
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::rate_limit;
use crate::message::security_headers::SecurityAdvice;
use crate::model::client_info::X_FORWARDED_PROTO;
use crate::model::overrides::{overrides_method, remove_where};
use crate::model::spec::{ContentCoding, Cors, ErrorPage, FixedResponse, Place, PolicySpec};
use crate::policy::{
    Confinement, Grant, IdentityHeaders, LimitState, Passed, Question, Reason, client_address,
    decide_confined, hide, login_cookies,
};
use crate::table::decision::{Decision, Obstacle, Target};
use crate::table::{AttachedPolicy, Matched, RequestView, Snapshot, is_grpc};

/// The headers that a rule and its policies add to every response, including the gateway's own.
#[derive(Debug, Default)]
pub(super) struct ResponseHeaders {
    sharing: Option<Box<Sharing>>,

    security: Option<Box<SecurityAdvice>>,
    compression: Option<Box<CompressionOffer>>,
    /// The cookies set by authorization services, and by the renewal of a session.
    cookies: Vec<HeaderValue>,
    pub(super) limits: Vec<LimitState>,
    /// Whether a filter sets or removes `Alt-Svc`.
    pub(super) has_own_offer: bool,
    /// The error pages, or `None` if no policies were looked up.
    pub(super) error_pages: Option<Vec<Arc<ErrorPage>>>,
}

impl ResponseHeaders {
    /// Adds the headers to a response. Error responses need them too, because a web page can read
    /// an error only if CORS allows it.
    pub(super) fn write(self, headers: &mut HeaderMap) {
        if let Some(sharing) = self.sharing {
            sharing.write(headers);
        }
        for cookie in self.cookies {
            renewal::forbid_storing(&cookie, headers);
            headers.append(SET_COOKIE, cookie);
        }
        rate_limit::write(&self.limits, headers);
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
pub(super) fn apply(matched: &Matched, decision: &Decision<'_>, request: &Incoming) -> bool {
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

impl Exchange<'_> {
    /// Evaluates all policies that apply to the request, and removes its credentials. Finds its caller,
    /// its scripts and its cache.
    pub(super) async fn guard(
        &mut self,
        routed: Routed<'_>,
        request: &mut Incoming,
        decision: &Decision<'_>,
        backend: Option<&mut Backend<'_>>,
    ) -> Result<(), Early> {
        let head = &mut request.head;
        let (response_headers, record) = (&mut self.response_headers, &mut self.record);
        let Routed {
            connection,
            admitted,
            matched,
        } = routed;
        let service = backend.as_ref().map(|it| &*it.service);
        let chain = &decision.policies[..];
        if response_headers.compression.is_some() {
            offer_strong_tags(&mut head.headers);
        }

        let mut caller_headers = Box::new(CallerHeaders::new(
            chain,
            matched,
            service,
            &mut head.headers,
        ));
        let shaping = shaping(decision);
        // Scripts, caches and header modifiers are all part of a policy's options.
        let has_options = chain
            .iter()
            .any(|attached| matched.snapshot.modifiers_of(attached).is_some());
        self.scripts = has_options
            .then(|| Scripts::of(&matched.snapshot, &shaping))
            .flatten();
        if self.scripts.is_some()
            || shaping.len() < chain.len()
            || chain
                .iter()
                .filter_map(AttachedPolicy::spec)
                .any(judges_method)
        {
            remove_where(&mut head.headers, overrides_method);
        }
        let mut renewed = Renewed::default();
        if renewal::applies(&matched.snapshot, chain) {
            renewed = Box::pin(renewal::renew(routed, chain, &mut head.headers)).await;
            response_headers.cookies = std::mem::take(&mut renewed.cookies);
        }
        let client = match connection.is_trusted() {
            true => client_address(&head.headers, &admitted.options.trusted_proxies),
            false => Some(connection.peer()),
        };
        let question = Question {
            method: &head.method,
            headers: &head.headers,
            query: head.uri.query(),
            host: admitted.authority.host(),
            matched,
            client,
            certificate: connection
                .secured()
                .and_then(|secured| secured.client.as_ref())
                .map(|client| &client.certificate),
            consumers: matched.snapshot.consumers(),
        };
        let services = AuthServices {
            connection,
            head,
            admitted,
            matched,
            chain,
            removed: caller_headers.removed(),
        };
        let (checks, mut confinement) = (&connection.worker().checks, Confinement::default());
        let decided = decide_confined(
            chain,
            &question,
            checks,
            &services,
            &mut confinement,
            &self.counted,
        )
        .await;
        let Passed {
            callers,
            hidden,
            mut claim_headers,
            cookies,
            limits,
        } = match decided {
            Ok(passed) => passed,
            Err(mut refusal) => {
                record.note_refusal(&refusal);
                response_headers.limits = std::mem::take(&mut refusal.limits);
                if matched.snapshot.has_logins() {
                    let refused = login::refusals::Refused {
                        routed,
                        chain,
                        refusal: &refusal,
                        head,
                    };
                    Box::pin(refused.respond(renewed.is_unavailable, record)).await?;
                }
                // gRPC calls get a gRPC status instead of the policy's response.
                let is_grpc = is_grpc(&head.method, &head.headers);
                let challenge = resource_metadata::challenge(routed, chain, head, &mut refusal);
                return Err(match refusal.reason {
                    Reason::Denied(response) if !is_grpc => denied(*response).into(),
                    Reason::Responds(response) if !is_grpc => {
                        fixed(&response, &routed.variables(head, record, None)).into()
                    }
                    reason => ProxyError::refused_by_policy(&refusal.policy, &reason)
                        .with_challenge(challenge)
                        .into(),
                });
            }
        };
        response_headers.cookies.extend(cookies);
        renewed.add_access_token(&mut claim_headers);
        if response_headers.limits.is_empty() {
            response_headers.limits = limits;
        } else {
            response_headers.limits.extend(limits);
        }
        if shaping.len() < chain.len() {
            let own = IdentityHeaders::of(&matched.snapshot, &shaping, None);
            let all = IdentityHeaders::of(&matched.snapshot, chain, None);
            let has_login = shaping
                .iter()
                .any(|attached| matched.snapshot.login(&attached.name).is_some());
            claim_headers
                .retain(|(name, _)| own.contains(name) || (has_login && !all.contains(name)));
        }
        if let Some(caller) = callers.first() {
            record.note_caller(caller);
            let sessions = login::refusals::sessions_of(routed, chain).filter_map(|sessions| {
                Some(Grant::of_session(sessions, &sessions.open(&head.headers)?))
            });
            connection.set_grants(
                callers
                    .iter()
                    .filter_map(Grant::of_caller)
                    .chain(sessions)
                    .collect(),
            );
        }
        // No script must read such a body.
        if matches!(decision.obstacle(), Some(Obstacle::TooLarge)) {
            return Err(ProxyError::body_too_large().into());
        }
        let keyed =
            has_options.then(|| Lookup::keyed_headers(&matched.snapshot, chain, &head.headers));
        hide(&hidden, &mut head.headers, &mut head.uri);
        caller_headers.confinement = confinement;
        caller_headers.accept(callers, claim_headers, &mut head.headers);
        if !matched.snapshot.quotas().is_empty() {
            self.open_bill(matched, chain, head, &caller_headers)?;
        }
        if let Some(backend) = backend
            && let Some(keyed) = keyed
        {
            backend.add_modifiers(&shaping);
            if !backend.has_failed_over {
                self.cache = Lookup::begin(routed, chain, head, backend, &caller_headers, keyed);
            }
        }
        self.caller = Some(caller_headers);
        Ok(())
    }
}

/// Returns true if the policy may allow one method and refuse another.
fn judges_method(spec: &PolicySpec) -> bool {
    spec.external_auth.is_some()
        || spec
            .access
            .iter()
            .flatten()
            .any(|rule| !rule.methods.is_empty())
}

fn denied(response: Response<Bytes>) -> Reply {
    let (head, content) = response.into_parts();
    Reply {
        head: Response::from_parts(head, ()),
        content: Content::Whole(content),
    }
}

fn fixed(response: &FixedResponse, request: &Variables<'_>) -> Reply {
    let mut reply = Reply::without_body(response.status_code);
    let headers = reply.head.headers_mut();
    if !response.body.is_empty() {
        headers.insert(CONTENT_TYPE, response.content_type.clone());
        reply.content = Content::Whole(response.body.clone());
    }
    if let Some(wait) = response.retry_after {
        headers.insert(RETRY_AFTER, HeaderValue::from(wait.as_secs()));
    }
    request.modify_own_response(&[], headers);
    reply
}
