//! Decides whether a request may pass its policies, and applies that result.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Response, request};
use raftgate_model::overrides::{overrides_method, remove_where};
use raftgate_model::spec::{FixedResponse, PolicySpec};
use raftgate_table::decision::{Decision, Obstacle};
use raftgate_table::policy::{
    Confinement, Grant, IdentityHeaders, Passed, Question, Reason, Refusal, client_address,
    decide_confined, hide, key_owner,
};
use raftgate_table::{AttachedPolicy, Snapshot, is_grpc};

use super::external_auth::AuthServices;
use super::identity::CallerHeaders;
use super::login::renewal::{self, Renewed};
use super::{login, resource_metadata};
use crate::exchange::cached::lookup::Lookup;
use crate::exchange::failover::{remove_owned, shaping};
use crate::exchange::prepare::backend::Backend;
use crate::exchange::prepare::variables::Variables;
use crate::exchange::respond::{Content, Reply};
use crate::exchange::scripts::Scripts;
use crate::exchange::{Early, Exchange, Incoming, Routed};
use crate::message::compression::offer_strong_tags;
use crate::message::error::ProxyError;

impl Exchange<'_> {
    /// Evaluates all policies that apply to the request, and removes its credentials. Finds its caller,
    /// its scripts and its cache.
    pub(in crate::exchange) async fn guard(
        &mut self,
        routed: Routed<'_>,
        request: &mut Incoming,
        decision: &Decision<'_>,
        backend: Option<&mut Backend<'_>>,
    ) -> Result<(), Early> {
        let head = &mut request.head;
        let table = &routed.matched.snapshot;
        let chain = &decision.policies[..];
        self.record.note_policies(chain);
        let shaping = shaping(decision);
        let is_fallback = shaping.len() < chain.len();

        let shapes_messages = chain
            .iter()
            .any(|policy| policy.spec().is_some_and(PolicySpec::shapes_messages));
        self.pass.scripts = shapes_messages
            .then(|| Scripts::of(table, &shaping))
            .flatten();

        // Remove the client's claims, and renew its session.
        let mut caller = self.screen(routed, chain, &mut head.headers, backend.as_deref());
        if self.pass.scripts.is_some() || is_fallback || judges_method(chain) {
            remove_where(&mut head.headers, overrides_method);
        }
        let mut renewed = Renewed::default();
        if renewal::applies(table, chain) {
            renewed = Box::pin(renewal::renew(routed, chain, &mut head.headers)).await;
            if !renewed.cookies.is_empty() {
                self.carried.guard_headers.cookies = std::mem::take(&mut renewed.cookies);
            }
        }

        let mut passed = match self
            .check(routed, chain, head, &mut caller, backend.as_deref())
            .await
        {
            Ok(passed) => passed,
            Err(refusal) => {
                return Err(Box::pin(self.refuse(routed, chain, head, refusal, &renewed)).await);
            }
        };
        self.note_passed(routed, chain, head, &mut passed);
        for (policy, section) in &passed.unrefused {
            self.record.note_unrefused(table, policy, section.as_str());
        }
        if !passed.places.is_empty() {
            self.record
                .keep_caller_places(std::mem::take(&mut passed.places));
        }
        let worker = self.connection.worker();
        if let Some(backend) = &backend
            && (backend.service.spec.overload.is_some() || self.carried.restart().is_some())
        {
            let callers = (&passed.callers[..], &caller.confinement);
            self.record.set_standing(worker.checks.standing(
                chain,
                routed.matched,
                &backend.service.id.name,
                callers,
            ));
        }
        // No script must read such a body.
        if matches!(decision.obstacle(), Some(Obstacle::TooLarge)) {
            return Err(ProxyError::body_too_large().into());
        }

        // Replace the credentials with the identity.
        renewed.add_access_token(&mut passed.claim_headers);
        if is_fallback {
            keep_own_claims(table, chain, &shaping, &mut passed);
            caller
                .reserved
                .names
                .extend(remove_owned(chain, &shaping, head));
        }
        let keyed = shapes_messages.then(|| Lookup::keyed_headers(table, chain, &head.headers));
        hide(&passed.hidden, &mut head.headers, &mut head.uri);
        caller.accept(passed.callers, passed.claim_headers, &mut head.headers);

        if !table.quotas().is_empty() {
            self.open_bill(routed.matched, &shaping, head, &caller)?;
        }
        if let Some((backend, keyed)) = backend.zip(keyed) {
            backend.add_modifiers(&shaping);
            if !backend.has_failed_over {
                self.pass.cache = Lookup::begin(routed, chain, head, backend, &caller, keyed);
            }
        }
        self.pass.caller = Some(caller);
        if let Some((bill, target)) = self
            .record
            .bill
            .as_mut()
            .filter(|bill| bill.counts_tokens())
            .zip(decision.target)
        {
            let path = routed
                .matched
                .path_for(&target, routed.admitted.path.of(&head.uri))
                .into_owned();
            bill.read_prompt(request, &path);
        }
        Ok(())
    }

    /// Removes the headers that only policies may set, and restores the tags that compression has weakened.
    fn screen(
        &self,
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        headers: &mut HeaderMap,
        backend: Option<&Backend<'_>>,
    ) -> Box<CallerHeaders> {
        if self.pass.response_headers.compression.is_some() {
            offer_strong_tags(headers);
        }
        let service = backend.map(|backend| &*backend.service);
        Box::new(CallerHeaders::new(chain, routed.matched, service, headers))
    }

    /// Runs the policies' checks, which may call authorization services.
    async fn check(
        &self,
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        caller: &mut CallerHeaders,
        backend: Option<&Backend<'_>>,
    ) -> Result<Passed, Refusal> {
        let Routed {
            connection,
            admitted,
            matched,
        } = routed;
        let client = if connection.is_trusted() {
            client_address(&head.headers, &admitted.options.trusted_proxies)
        } else {
            Some(connection.peer())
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
            backend,
            removed: caller.removed(),
            tracing: self.record.tracing(),
        };
        let checks = &connection.worker().checks;
        let mut confinement = Confinement::default();
        let decided = decide_confined(
            chain,
            &question,
            checks,
            &services,
            &mut confinement,
            self.carried.counted(),
        )
        .await;
        caller.confinement = confinement;
        decided
    }

    /// Records a refusal, and returns its response.
    async fn refuse(
        &mut self,
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        mut refusal: Refusal,
        renewed: &Renewed,
    ) -> Early {
        let record = &mut self.record;
        record.note_refusal(&refusal);
        if matches!(refusal.reason, Reason::Blocked) {
            return record.refuse_blocked().into();
        }
        if matches!(refusal.reason, Reason::Forbidden { is_nobody: false })
            && let Some(policy) = routed.matched.snapshot.policy(&refusal.policy)
            && let Some(rules) = &policy.spec.access
        {
            record.note_allowed(rules);
        }
        record.note_key_owner(|| {
            key_owner(
                &routed.matched.snapshot,
                chain,
                &head.headers,
                head.uri.query(),
            )
        });
        self.carried.guard_headers.limits = std::mem::take(&mut refusal.limits);
        if routed.matched.snapshot.has_logins() {
            let refused = login::refusals::Refused {
                routed,
                chain,
                refusal: &refusal,
                head,
            };
            if let Err(early) = Box::pin(refused.respond(renewed.is_unavailable, record)).await {
                return early;
            }
        }
        // gRPC calls get a gRPC status instead of the policy's response.
        let is_grpc = is_grpc(&head.method, &head.headers);
        let challenge = resource_metadata::challenge(routed, chain, head, &mut refusal);
        match refusal.reason {
            Reason::Denied(response) if !is_grpc => denied(*response).into(),
            Reason::Responds(response) if !is_grpc => {
                fixed(&response, &routed.variables(head, record, None)).into()
            }
            reason => ProxyError::refused_by_policy(&refusal.policy, &reason)
                .with_challenge(challenge)
                .into(),
        }
    }

    /// Records the caller and its revocable credentials, and keeps the headers for its response.
    fn note_passed(
        &mut self,
        routed: Routed<'_>,
        chain: &[AttachedPolicy],
        head: &request::Parts,
        passed: &mut Passed,
    ) {
        let headers = &mut self.carried.guard_headers;
        headers.cookies.append(&mut passed.cookies);
        if headers.limits.is_empty() {
            headers.limits = std::mem::take(&mut passed.limits);
        } else {
            headers.limits.append(&mut passed.limits);
        }
        let Some(caller) = passed.callers.first() else {
            return;
        };
        self.record.note_caller(caller);
        let sessions = login::refusals::sessions_of(routed, chain).filter_map(|sessions| {
            Some(Grant::of_session(sessions, &sessions.open(&head.headers)?))
        });
        let callers = passed
            .callers
            .iter()
            .filter_map(|caller| Grant::of_caller(&routed.matched.snapshot, caller));
        self.connection
            .set_grants(callers.chain(sessions).collect());
    }
}

/// Removes the identity headers that only a failed service's policies set.
fn keep_own_claims(
    table: &Snapshot,
    chain: &[AttachedPolicy],
    shaping: &[AttachedPolicy],
    passed: &mut Passed,
) {
    let own = IdentityHeaders::of(table, shaping, None);
    let all = IdentityHeaders::of(table, chain, None);
    let has_login = shaping
        .iter()
        .any(|attached| table.login(&attached.name).is_some());
    passed
        .claim_headers
        .retain(|(name, _)| own.contains(name) || (has_login && !all.contains(name)));
}

/// Returns true if a policy may allow one method and refuse another.
fn judges_method(chain: &[AttachedPolicy]) -> bool {
    let judges = |spec: &PolicySpec| {
        let mut rules = spec.access.iter().flatten();
        spec.external_auth.is_some() || rules.any(|rule| !rule.methods.is_empty())
    };
    chain.iter().filter_map(AttachedPolicy::spec).any(judges)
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
