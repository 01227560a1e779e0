//! Gets the table's decision for a request, and builds the responses that need no backend.

use http::header::ALT_SVC;
use http::{StatusCode, request};
use raftgate_model::overrides::{overrides_path, remove_where};
use raftgate_model::path::{PRESERVED_DOTS, SlashRefusal};
use raftgate_model::redirect::ClientOrigin;
use raftgate_model::spec::{Filter, RequestRedirect};
use raftgate_table::decision::{Decision, Ending, Facts, Obstacle};

use super::prepare::backend::Backend;
use super::prepare::variables::Variables;
use super::respond::Reply;
use super::{Early, Exchange, Routed};
use crate::message::error::ProxyError;
use crate::message::filter;

impl<'a> Routed<'a> {
    /// Returns the decision for the chosen `backend`, of whose services some may have passed the request on.
    #[inline]
    pub(super) fn resolve(
        self,
        head: &request::Parts,
        backend: Option<usize>,
        passed: usize,
    ) -> Decision<'a> {
        let facts = Facts {
            backend,
            passed,
            ..self.admitted.facts(head)
        };
        self.matched.resolve(&self.admitted.view(head), &facts)
    }

    /// Lets a rule's timeouts replace the listener's idle timeout.
    fn set_idle_timeout(self) {
        let rule = &self.matched.rule;
        let timeouts = rule.rule.timeouts();
        let of_listener = self.connection.listener().options.stream_idle_timeout;
        let longest = timeouts
            .request
            .max(timeouts.backend_request)
            .filter(|longest| *longest > of_listener);
        if let Some(timeout) = timeouts.idle.or(longest) {
            self.connection.set_idle_timeout(timeout);
        }
    }
}

impl Exchange<'_> {
    /// Applies the parts of a decision that precede its guards, which may end the exchange.
    #[inline]
    pub(super) fn begin(
        &mut self,
        routed: Routed<'_>,
        head: &mut request::Parts,
        decision: &Decision<'_>,
    ) -> Result<(), Early> {
        let matched = routed.matched;
        let rule = &matched.rule.rule;
        if rule.timeouts.is_some() {
            routed.set_idle_timeout();
        }
        let unusable = || matched.snapshot.service(decision.obstacle()?.service()?);
        if let Some(service) = decision
            .target
            .map(|target| target.service)
            .or_else(unusable)
        {
            self.record.note_service(service);
            self.record.is_passed_on = decision.target.is_some_and(|target| target.passed > 0);
        }
        if !decision.policies.is_empty() {
            self.pass.response_headers.take(&decision.policies, head);
            self.record
                .follow_policies(&matched.snapshot, &decision.policies, &head.headers);
        }
        if let Some(cors) = filter::cors(&rule.filters) {
            self.pass.response_headers.share_by_rule(cors, head);
        }
        if routed.connection.listener().has_http3 {
            self.pass.response_headers.has_own_offer = changes_offer(routed, decision);
        }
        if !decision.meets_guards {
            self.pass
                .response_headers
                .note_places(&matched.snapshot, &routed.admitted.view(head));
            return Err(self.own_response(routed, head, decision, None));
        }
        if self.record.watched.is_some() {
            self.record.note_places(&decision.policies);
        }
        if decision.is_path_sensitive {
            remove_where(&mut head.headers, overrides_path);
        }
        Ok(())
    }

    /// Returns the gateway's response for a decision that reaches no service.
    #[cold]
    pub(super) fn own_response(
        &self,
        routed: Routed<'_>,
        head: &request::Parts,
        decision: &Decision<'_>,
        backend: Option<&Backend<'_>>,
    ) -> Early {
        let reply = match &decision.ending {
            Ending::Refused(obstacle) => Err(error_of(obstacle)),
            Ending::Preflight => Ok(Reply::without_body(StatusCode::NO_CONTENT)),
            Ending::Redirect(redirect) => {
                let request = routed.variables(head, &self.record, self.pass.caller.as_deref());
                redirected(
                    &request,
                    redirect,
                    backend.map_or(&[], |backend| &backend.filters),
                )
            }
            Ending::AddsSlash => {
                let mut location = format!("{}/", routed.admitted.path.of(&head.uri));
                location.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
                Reply::redirect(StatusCode::FOUND, location)
            }
            Ending::Files(_) | Ending::Endpoints => {
                Err(ProxyError::configuration("the decision has no service"))
            }
        };
        reply.map_or_else(Early::from, Early::from)
    }
}

/// Returns the error for the client, who must not learn about other routes and their guards.
fn error_of(obstacle: &Obstacle<'_>) -> ProxyError {
    match obstacle {
        Obstacle::NotFound => ProxyError::no_route(),
        Obstacle::EscapedSlash(_) => ProxyError::escaped_slash(SlashRefusal::Elsewhere),
        Obstacle::PreservedDots => ProxyError::bad_request(PRESERVED_DOTS),
        Obstacle::Slash(refusal) => ProxyError::escaped_slash(*refusal),
        Obstacle::Ambiguous(_) => ProxyError::ambiguous_path(),
        Obstacle::Literal => ProxyError::bad_request(
            "the path is ambiguous: with literalPath, its dot segments and backslashes must stay \
             within the rule",
        ),
        Obstacle::GuardedCall(..) => {
            ProxyError::forbidden("this method can be called only with gRPC")
        }
        Obstacle::Detached(..) => {
            ProxyError::configuration("the route for this request has lost its listener")
        }
        Obstacle::TooLarge => ProxyError::body_too_large(),
        Obstacle::FileMethod => ProxyError::file_method(),
        Obstacle::NoGrpc(service) => ProxyError::no_grpc(service),
        Obstacle::Unservable(..)
        | Obstacle::MissingService(_)
        | Obstacle::MissingCertificate(..)
        | Obstacle::OnlyConnections(_)
        | Obstacle::TooManyFallbacks(_) => ProxyError::configuration(obstacle.to_string()),
    }
}

/// Builds the response for a redirect filter on the rule or on the chosen backend. `of_backend`
/// contains that backend's filters.
fn redirected(
    request: &Variables<'_>,
    redirect: &RequestRedirect,
    of_backend: &[Filter],
) -> Result<Reply, ProxyError> {
    let Variables {
        connection,
        head,
        admitted,
        matched,
        ..
    } = request;
    let path = admitted.path.of(&head.uri);
    let client = ClientOrigin::of(&head.headers, connection.secured().is_some());
    let query = head.uri.query();
    let location = match matched.redirect_url(&client, &head.method, path, query) {
        Some(url) => {
            url.ok_or_else(|| ProxyError::bad_request("the target of the redirect is too long"))?
        }
        None => matched.location(redirect, &client, path, query),
    };
    let mut reply = Reply::redirect(redirect.status_code, location)?;
    request.modify_own_response(of_backend, reply.head.headers_mut());
    Ok(reply)
}

/// Returns true if a filter or a policy decides on the response's `Alt-Svc`.
fn changes_offer(Routed { matched, .. }: Routed<'_>, decision: &Decision<'_>) -> bool {
    let of_backend = decision
        .target
        .iter()
        .flat_map(|target| target.reference.filters.iter());
    let modifiers = decision.policies.iter().filter_map(|policy| policy.spec());
    let of_policies = modifiers.flat_map(|modifiers| modifiers.filters.iter());
    matched
        .rule
        .rule
        .filters
        .iter()
        .chain(of_backend)
        .chain(of_policies)
        .any(|filter| {
            let Filter::ResponseHeaderModifier(modifier) = filter else {
                return false;
            };
            let written = modifier
                .set
                .iter()
                .chain(&modifier.add)
                .map(|header| &header.name);
            let templates = modifier.templates.iter().map(|template| &template.name);
            written
                .chain(templates)
                .chain(&modifier.remove)
                .any(|name| name == ALT_SVC)
        })
}
