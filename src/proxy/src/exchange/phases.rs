//! The steps of [`Exchange::run`], which pass the exchange's state to the modules that do the work.

use raftgate_table::decision::{Decision, Ending};

use super::admit::{
    Admitted, admit, before_routes, remove_false_preflight, respond_as_last_hop, set_client_headers,
};
use super::cached::forward_cached;
use super::failover::Spare;
use super::forward::overload::send;
use super::grpc_web::WebCall;
use super::policies::{login, resource_metadata};
use super::prepare::backend::Backend;
use super::prepare::{Prepared, prepare};
use super::respond::{Reply, respond};
use super::serve_file::serve_file;
use super::{Early, Exchange, Incoming, Routed};
use crate::connection::ClientConnection;
use crate::message::error::ProxyError;
use crate::message::headers;
use crate::message::upgrade::Upgrade;

impl Incoming {
    /// Sets the headers that describe the client, and removes those that it must not set.
    #[inline]
    pub(super) fn describe_client(
        &mut self,
        connection: &ClientConnection,
        admitted: &Admitted<'_>,
    ) {
        remove_false_preflight(&mut self.head, &self.body);
        set_client_headers(connection, &mut self.head, admitted, self.present);
    }
}

impl<'c> Exchange<'c> {
    /// Validates the request and finds its listener.
    #[inline]
    pub(super) fn admit(&mut self, request: &mut Incoming) -> Result<Admitted<'c>, Early> {
        let head = &mut request.head;
        let random_id = || self.connection.worker().random_id();
        request.upgrade = Upgrade::of(head, request.present, random_id)?;
        let admitted = admit(self.connection, head, request.present)
            .inspect_err(|_| self.record.note_refused_target(head))?;
        self.options = admitted.options;
        self.record
            .note_target(admitted.authority.host(), head.uri.path());
        if !headers::count_down(&head.method, &mut head.headers) {
            return Err(respond_as_last_hop(&head.method)?.into());
        }
        Ok(admitted)
    }

    /// Handles ACME challenges, redirects to HTTPS and logins, which no route sees.
    pub(super) async fn before_routes(
        &self,
        request: &mut Incoming,
        admitted: &Admitted<'_>,
    ) -> Result<(), Early> {
        let (connection, head) = (self.connection, &mut request.head);
        Early::with(before_routes::respond(connection, head, admitted)?)?;
        Early::with(resource_metadata::respond(
            &connection.worker().live.load(),
            head,
            admitted,
        ))?;
        if login::applies(connection, admitted.path.of(&head.uri)) {
            let reply = Box::pin(login::respond(
                connection,
                head,
                &mut request.body,
                admitted,
            ))
            .await?;
            return Err(reply.into());
        }
        Ok(())
    }

    /// Translates a gRPC-Web call. Returns a copy of the original request if the service has a fallback.
    #[inline]
    pub(super) fn adapt(
        &mut self,
        routed: Routed<'_>,
        request: &mut Incoming,
        decision: &Decision<'_>,
    ) -> Option<Box<Spare>> {
        let is_plain = decision
            .target
            .is_some_and(|target| target.options.is_none());
        if is_plain && !routed.matched.rule.is_grpc() {
            return None;
        }
        let spare = Spare::keep(decision, request);
        self.web_call = WebCall::translate(routed.matched, decision, request);
        spare
    }

    /// Evaluates the backend's templates, and waits for its first endpoints.
    pub(super) async fn complete_backend<'a>(
        &mut self,
        routed: Routed<'a>,
        request: &Incoming,
        backend: &mut Backend<'a>,
    ) {
        if !backend.is_plain() {
            backend.evaluate(&routed.variables(
                &request.head,
                &self.record,
                self.caller.as_deref(),
            ));
        }
        if backend.service.awaits_registry {
            Box::pin(backend.await_first_report(routed)).await;
        }
    }

    /// Turns the client's request into the backend's.
    #[inline(always)]
    pub(super) fn prepare(
        &mut self,
        routed: Routed<'_>,
        request: Incoming,
        backend: &mut Backend<'_>,
    ) -> Result<Prepared, ProxyError> {
        let mut prepared = prepare(routed, request, backend, self.caller.take(), &self.record)?;
        if let Some(sub_path) = &mut backend.sub_path {
            sub_path.send(prepared.request.headers_mut())?;
        }
        Ok(prepared)
    }

    /// Gets the response from a file, the cache or an endpoint.
    #[inline]
    pub(super) fn fetch(
        &mut self,
        routed: &Routed<'_>,
        decision: &Decision<'_>,
        backend: &Backend<'_>,
        prepared: Prepared,
    ) -> impl Future<Output = Result<Reply, ProxyError>> {
        async move {
            let record = &mut self.record;
            if let Ending::Files(files) = decision.ending {
                return Box::pin(serve_file(*routed, backend, files, prepared)).await;
            }
            if let Some(lookup) = self.cache.take() {
                if let Some(watched) = &record.watched {
                    watched.has_cache.set(true);
                }
                return Box::pin(forward_cached(*routed, lookup, backend, prepared, record)).await;
            }
            let options = &prepared.options;
            let destination = routed.destination(backend);
            let forwarded = send(destination, prepared.request, options, record).await?;
            respond(
                routed.connection,
                backend,
                forwarded,
                prepared.takes_trailers,
                options.upgrade.as_ref(),
            )
        }
    }
}
