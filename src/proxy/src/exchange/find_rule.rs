//! The matching phase of an exchange, which finds the rule.

use std::sync::Arc;

use http::request;
use raftgate_observe::KnownBug;
use raftgate_table::decision::Facts;
use raftgate_table::samples::{Cohort, Draw, Observation, Shape, Transport};
use raftgate_table::{Matched, RequestView, Snapshot};

use super::Exchange;
use super::admit::Admitted;
use super::draw::{Found, find_among_trials};
use crate::message::error::ProxyError;
use crate::worker::sampler::PendingShape;

impl Admitted<'_> {
    /// Returns the parts of the request that rules match.
    #[inline]
    pub(super) fn view<'r>(&'r self, head: &'r request::Parts) -> RequestView<'r> {
        RequestView {
            listener: &self.options.name,
            host: self.authority.host(),
            path: self.path.of(&head.uri),
            query: head.uri.query(),
            method: &head.method,
            headers: &head.headers,
        }
    }

    /// Returns the facts that the listener knows about the request.
    #[inline]
    pub(super) fn facts<'r>(&self, head: &'r request::Parts) -> Facts<'r> {
        Facts {
            sent_path: self.path.0.as_ref().map(|_| head.uri.path()),
            has_checked_slash: self.has_checked_slash,
            body_bytes_max: self.options.body_bytes_max,
            ..Facts::default()
        }
    }
}

impl Exchange<'_> {
    /// Finds the matching rule. The rest of the exchange uses only this revision of the table.
    pub(super) fn find_rule(
        &mut self,
        table: Arc<Snapshot>,
        head: &request::Parts,
        admitted: &Admitted<'_>,
    ) -> Result<Matched, ProxyError> {
        let connection = self.connection;
        let request = admitted.view(head);
        let found = match table.trial_tables() {
            [] => table.answer_among(admitted.routes(), &request),
            _ => find_among_trials(self, &table, admitted.routes(), &request),
        };
        let matched = found.as_ref().ok();
        let (Ok(Matched {
            snapshot: table, ..
        })
        | Err(table)) = &found;
        self.record.note_rule(table.revision, matched);
        let rule = matched.map(|matched| &*matched.rule);
        let draw = connection.worker().recorders.sampler.draw(
            rule,
            request.host,
            request.method,
            request.path,
        );
        if draw.is_some() || self.record.trial.is_some() {
            self.watch(
                table,
                head,
                admitted,
                matched,
                draw.filter(|_| table.trial().is_none()),
            );
        }
        self.accept(found, &request)
    }

    /// Matches a request again in the table of its group, once its body has been read.
    pub(super) fn find_rule_again(
        &mut self,
        table: Arc<Snapshot>,
        head: &request::Parts,
        admitted: &Admitted<'_>,
    ) -> Result<Matched, ProxyError> {
        let request = admitted.view(head);
        let revision = table.revision;
        if let Some(part) = &mut self.record.trial {
            part.served_by = table.trial();
        }
        let found = table.answer_among(admitted.routes(), &request);
        self.record.note_rule(revision, found.as_ref().ok());
        self.accept(found, &request)
    }

    /// Returns the rule, or the error for a request without one.
    #[inline(always)]
    fn accept(&mut self, found: Found, request: &RequestView<'_>) -> Result<Matched, ProxyError> {
        let matched = found.map_err(|table| {
            self.connection.worker().metrics.route_misses.inc();
            self.pass.response_headers.note_places(&table, request);
            ProxyError::no_route()
        })?;
        if matched.snapshot.blocks().has_teams() {
            self.record
                .check_address(&matched.snapshot, Some(&matched.rule.route))?;
        }
        KnownBug::crash_on_poison("serving", matched.rule.route.as_str());
        Ok(matched)
    }

    /// Has the request's shape and outcome recorded.
    #[cold]
    fn watch(
        &mut self,
        table: &Snapshot,
        head: &request::Parts,
        admitted: &Admitted<'_>,
        matched: Option<&Matched>,
        draw: Option<Draw>,
    ) {
        if let Some(draw) = draw.filter(|draw| draw.weight > 0 || draw.is_rare) {
            let shape = self.shape(table, head, admitted, matched);
            self.record.shape = Some(PendingShape::new(shape, draw, matched));
        }
        let request = admitted.view(head);
        let observation = draw.map(|draw| {
            let cohort = Cohort::of_request(
                request.listener,
                request.host,
                request.method.as_str(),
                request.path,
            );
            let rule = matched.map(|matched| (matched.rule.kind(), &matched.rule));
            Observation::new(table, cohort, rule, draw.weight, self.record.started())
        });
        let participant = self
            .record
            .trial
            .as_mut()
            .and_then(|part| part.participant.take());
        self.record.watched = Some(self.connection.worker().recorders.sampler.watch(
            &request,
            observation,
            participant,
        ));
    }

    /// Has the outcome of a request recorded that its listener ends before any rule.
    #[cold]
    pub(super) fn watch_unrouted(&mut self, head: &request::Parts, admitted: &Admitted<'_>) {
        let worker = self.connection.worker();
        let request = admitted.view(head);
        if let Some(draw) =
            worker
                .recorders
                .sampler
                .draw(None, request.host, request.method, request.path)
        {
            let cohort = Cohort::of_request(
                request.listener,
                request.host,
                request.method.as_str(),
                request.path,
            );
            let observation = Observation::new(
                &worker.live.load(),
                cohort,
                None,
                draw.weight,
                self.record.started(),
            );
            self.record.watched = Some(worker.recorders.sampler.watch(
                &request,
                Some(observation),
                None,
            ));
        }
    }

    fn shape(
        &self,
        table: &Snapshot,
        head: &request::Parts,
        admitted: &Admitted<'_>,
        matched: Option<&Matched>,
    ) -> Shape {
        let mut shape = Shape::of_request(table, admitted.routes(), &admitted.view(head), matched);
        shape.note_facts(&admitted.facts(head));
        shape.transport = match self.connection.secured() {
            Some(secured) if secured.client.is_some() => Transport::MutualHttps,
            Some(_) => Transport::Https,
            None => Transport::Http,
        };
        shape
    }
}

/// Returns the rule's request body size limit, falling back to the listener's limit.
pub(super) fn body_bytes_max(matched: &Matched, admitted: &Admitted<'_>) -> Option<u64> {
    matched
        .rule
        .rule
        .max_request_body()
        .or(admitted.options.body_bytes_max)
}
