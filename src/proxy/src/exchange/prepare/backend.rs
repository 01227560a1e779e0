//! Chooses the backend for a request.

use std::borrow::Cow;
use std::sync::Arc;

use http::{HeaderMap, StatusCode};

use super::first_report::await_first_report;
use super::session::Session;
use super::variables::Variables;
use crate::connection::ClientConnection;
use crate::exchange::Routed;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::find_rule::redirected;
use crate::exchange::respond::Reply;
use crate::message::error::ProxyError;
use crate::message::filter;
use crate::message::sub_path::SubPath;
use crate::model::Name;
use crate::model::spec::{BackendRef, Filter};
use crate::table::{Certificate, Matched, Service};
use crate::upstream::balance::{choose, stable_hash};

/// The backend chosen for a request.
pub(crate) struct Backend<'a> {
    matched: &'a Matched,
    /// The service, from the snapshot that matched the request.
    pub(crate) service: Arc<Service>,
    /// The client certificate for the service's endpoints, from the same snapshot.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The filters of the rule.
    pub(crate) rule_filters: Cow<'a, [Filter]>,
    /// The filters that apply only to this backend.
    pub(crate) filters: Cow<'a, [Filter]>,
    /// The client's session, if the rule has `sessionPersistence`.
    pub(crate) session: Option<Box<Session<'a>>>,
    /// The hash of the request's key, if the service uses consistent hashing.
    pub(crate) key: Option<u64>,
    /// The path below which the backend is published, if a filter adapts its responses to that.
    pub(crate) sub_path: Option<Box<SubPath>>,
}

impl Backend<'_> {
    pub(crate) fn speaks_http2(&self) -> bool {
        self.service.spec.protocol.carries_grpc()
    }

    /// Returns the team whose route this is, if that team does not own the service.
    pub(crate) fn guest(&self) -> Option<&Name> {
        let Matched { snapshot, rule, .. } = self.matched;
        snapshot.guest(&rule.route, &self.service.id.name)
    }

    /// Returns the filters of the rule and those of the backend.
    pub(crate) fn all_filters(&self) -> [&[Filter]; 2] {
        [&self.rule_filters, &self.filters]
    }

    /// Returns true if there are no filters and no balancing settings, as for most requests.
    pub(crate) fn is_plain(&self) -> bool {
        self.rule_filters.is_empty()
            && self.filters.is_empty()
            && self.service.spec.load_balancing.is_none()
    }

    /// Computes the values that depend on the request and its caller. Returns a redirect if one
    /// replaces the backend, so that nothing is forwarded or mirrored.
    pub(crate) fn evaluate(
        &mut self,
        variables: &Variables<'_>,
    ) -> Result<Option<Reply>, ProxyError> {
        if let Some(redirect) = filter::redirect(&self.filters) {
            return redirected(variables, redirect, &self.filters).map(Some);
        }
        variables.fill_templates(&mut self.rule_filters);
        variables.fill_templates(&mut self.filters);
        if let Some(variable) = self.service.spec.hash_on() {
            let key = variables.get(variable).filter(|key| !key.is_empty());
            self.key = key.map(|key| stable_hash(&key));
        }
        let upstreams = &variables.connection.worker().upstreams;
        upstreams.follow_starts(&self.service, &self.matched.snapshot);
        self.sub_path = SubPath::of(self.all_filters(), variables.matched);
        let head = variables.head;
        self.sub_path
            .as_ref()
            .and_then(|sub_path| {
                sub_path.missing_slash(head, variables.admitted.path.of(&head.uri))
            })
            .map(|location| Reply::redirect(StatusCode::FOUND, location))
            .transpose()
    }

    /// Waits for the first endpoints of a service that follows a registry.
    pub(crate) async fn await_first_report(&mut self, routed: Routed<'_>) {
        let timeout = routed.matched.rule.rule.timeouts().request;
        self.service = await_first_report(routed.connection.worker(), &self.service, timeout).await;
    }
}

/// Chooses the backend of the client's session, or else one of the rule's backends by weight.
pub(crate) fn choose_backend<'a>(
    connection: &ClientConnection,
    headers: &HeaderMap,
    matched: &'a Matched,
    record: &mut ExchangeRecord,
) -> Result<Backend<'a>, ProxyError> {
    let rule = &matched.rule.rule;
    let references = &rule.backend_refs;
    let session = rule
        .session_persistence()
        .and_then(|settings| Session::of(connection, headers, matched, settings));
    let index = match (&**references, session.as_ref().and_then(|it| it.backend())) {
        (_, Some(pinned)) => Some(pinned),
        ([only], None) if only.weight > 0 => Some(0),
        _ => choose(
            references.iter().map(|reference| reference.weight),
            connection.worker().point(),
        ),
    };
    let Some(BackendRef { name, filters, .. }) = index.map(|index| &references[index]) else {
        let reason = if references.is_empty() {
            "the rule has no backends"
        } else {
            "no backend has a weight"
        };
        return Err(ProxyError::configuration(format!(
            "route {}: {reason}",
            matched.rule.route
        )));
    };
    let service = matched
        .snapshot
        .service(name)
        .cloned()
        .ok_or_else(|| ProxyError::missing_service(name))?;
    record.note_service(&service);
    if matched.rule.is_grpc() && !service.spec.protocol.carries_grpc() {
        return Err(ProxyError::no_grpc(name));
    }
    let certificate = matched
        .snapshot
        .client_certificate(&service)
        .map_err(|missing| ProxyError::missing_certificate(name, missing))?;
    Ok(Backend {
        matched,
        certificate: certificate.cloned(),
        service,
        rule_filters: Cow::Borrowed(&rule.filters),
        filters: Cow::Borrowed(filters),
        session,
        key: None,
        sub_path: None,
    })
}
