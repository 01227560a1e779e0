//! Finds the rule for a request.

use std::ops::ControlFlow;
use std::sync::Arc;

use http::Method;
use raftgate_model::web_call;

use super::Snapshot;
use crate::index::conditions::{Failure, RequestView, first_failure, match_failure};
use crate::index::rule::{Candidate, CompiledRule};
use crate::listeners::AcceptedRoutes;
use crate::request::Matched;
use crate::unreadable::{INACTIVE, refusal_of_inactive};

impl Snapshot {
    /// Returns the rule that handles `request`. The call is synchronous, and the result comes
    /// entirely from this snapshot.
    pub fn find(self: &Arc<Self>, request: &RequestView<'_>) -> Option<Matched> {
        Arc::clone(self).answer(request).ok()
    }

    /// Works like [`Snapshot::find`], but moves the `Arc` into the result instead of cloning it.
    /// Returns the snapshot as the error if no rule matches.
    pub fn answer(self: Arc<Self>, request: &RequestView<'_>) -> Result<Matched, Arc<Snapshot>> {
        self.answer_among(AcceptedRoutes::All, request)
    }

    /// Works like [`Snapshot::answer`], for a listener that may accept only some routes.
    pub fn answer_among(
        self: Arc<Self>,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
    ) -> Result<Matched, Arc<Snapshot>> {
        let announced = if request.method == Method::OPTIONS {
            self.preflight_winner(routes, request)
        } else {
            None
        };
        let Some(candidate) = announced.or_else(|| self.winner(routes, request)) else {
            return Err(self);
        };
        let rule = self.served_rule(candidate, request.listener);
        let match_index = usize::from(candidate.match_index);
        Ok(Matched::new(self, rule, match_index, routes, request.path))
    }

    /// Returns the rule of a winner, or its refusal if its route is inactive on the listener.
    #[inline]
    pub fn served_rule(&self, winner: &Candidate, listener: &str) -> Arc<CompiledRule> {
        if self.conflicts.waits_on(&winner.rule, listener) {
            refusal_of_inactive(&winner.rule)
        } else {
            Arc::clone(&winner.rule)
        }
    }

    /// Works like [`Snapshot::find`], but returns only the rule.
    pub fn rule_for(
        &self,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
    ) -> Option<&CompiledRule> {
        self.winner(routes, request)
            .map(|candidate| &*candidate.rule)
    }

    /// Returns the first candidate whose conditions a request meets.
    #[inline(always)]
    pub fn winner(&self, routes: AcceptedRoutes, request: &RequestView<'_>) -> Option<&Candidate> {
        let found = self
            .index
            .walk(request.host, request.path, &mut |candidate| match self
                .failure(candidate, routes, request)
            {
                None => ControlFlow::Break(candidate),
                Some(_) => ControlFlow::Continue(()),
            });
        found.break_value()
    }

    /// Returns the first condition that `candidate` fails, ignoring host and path. Lookups and
    /// explanations share this function, so they always agree.
    pub fn failure<'t>(
        &self,
        candidate: &'t Candidate,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
    ) -> Option<Failure<'t>> {
        if routes == AcceptedRoutes::Named && candidate.rule.scope.listeners.is_empty() {
            return Some(Failure::Listener(&[]));
        }
        let rule = &candidate.rule;
        match self.conflicts.waits_on(rule, request.listener)
            && !self.has_own_guard(rule, request.listener)
        {
            true => Some(Failure::Waits),
            false => match first_failure(candidate, request) {
                Some(Failure::NotGrpc)
                    if web_call(request.method, request.headers).is_some()
                        && self.translates_grpc_web(rule) =>
                {
                    match_failure(candidate, request)
                }
                failure => failure,
            },
        }
    }

    /// Returns the reason why a rule responds to the requests of `listener` with 500, if it does.
    pub(crate) fn unservable_on<'r>(
        &self,
        rule: &'r CompiledRule,
        listener: &str,
    ) -> Option<&'r str> {
        let is_inactive = self.conflicts.waits_on(rule, listener);
        rule.unservable().or(is_inactive.then_some(INACTIVE))
    }
}
