//! The steps of [`Exchange::run`], which pass the exchange's state to the modules that do the work.

use super::admit::{
    Admitted, admit, before_routes, remove_false_preflight, respond_as_last_hop, set_client_headers,
};
use super::cached::forward_cached;
use super::find_rule::respond_directly;
use super::forward::forward;
use super::forward::overload::forward_limited;
use super::policies::{login, note_response_headers};
use super::prepare::Prepared;
use super::prepare::backend::Backend;
use super::respond::{Reply, respond};
use super::serve_file::{follow_fallbacks, serve_file};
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
        let admitted = admit(self.connection, head, request.present)?;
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

    /// Handles preflights and redirects, which need no backend.
    #[inline]
    pub(super) fn respond_directly(
        &mut self,
        routed: Routed<'_>,
        request: &Incoming,
    ) -> Result<(), Early> {
        note_response_headers(routed, &request.head, &mut self.response_headers);
        let anonymous = routed.variables(&request.head, &self.record, None);
        Early::with(respond_directly(&anonymous, &mut self.response_headers)?)
    }

    /// Replaces a file service that lacks the file with its fallback.
    pub(super) async fn follow_fallbacks<'a>(
        &mut self,
        routed: Routed<'a>,
        request: &Incoming,
        backend: &mut Result<Backend<'a>, ProxyError>,
    ) {
        if let Ok(chosen) = backend
            && let Err(error) =
                follow_fallbacks(routed, &request.head, chosen, &mut self.record).await
        {
            *backend = Err(error);
        }
    }

    /// Evaluates the backend's templates, and waits for its first endpoints.
    pub(super) async fn complete_backend<'a>(
        &mut self,
        routed: Routed<'a>,
        request: &Incoming,
        backend: &mut Backend<'a>,
    ) -> Result<(), Early> {
        if !backend.is_plain() {
            let variables = routed.variables(&request.head, &self.record, self.caller.as_deref());
            Early::with(backend.evaluate(&variables)?)?;
        }
        if backend.service.awaits_registry {
            Box::pin(backend.await_first_report(routed)).await;
        }
        Ok(())
    }

    /// Returns true if the request only needs an endpoint, and its response no script.
    #[inline]
    pub(super) fn only_forwards(&self, backend: &Backend<'_>) -> bool {
        self.cache.is_none()
            && self.scripts.is_none()
            && backend.files().is_none()
            && backend.sub_path.is_none()
            && backend.service.spec.overload.is_none()
    }

    /// Gets the response of any other request, and runs the scripts on it.
    pub(super) async fn respond(
        &mut self,
        routed: Routed<'_>,
        backend: &mut Backend<'_>,
        prepared: Prepared,
    ) -> Result<Reply, ProxyError> {
        let reply = self.fetch(routed, backend, prepared).await?;
        match self.scripts.take() {
            None => Ok(reply),
            Some(scripts) => Box::pin(scripts.on_response(routed, reply, &mut self.record)).await,
        }
    }

    /// Gets the response from a file, the cache or an endpoint.
    async fn fetch(
        &mut self,
        routed: Routed<'_>,
        backend: &mut Backend<'_>,
        mut prepared: Prepared,
    ) -> Result<Reply, ProxyError> {
        let record = &mut self.record;
        if let (Some(files), Some(uri)) = (backend.files(), &prepared.file_uri) {
            let request = prepared.request.map(drop);
            return Box::pin(serve_file(routed, backend, files, request, uri)).await;
        }
        if let Some(sub_path) = &mut backend.sub_path {
            sub_path.send(prepared.request.headers_mut())?;
        }
        if let Some(lookup) = self.cache.take() {
            return Box::pin(forward_cached(routed, lookup, backend, prepared, record)).await;
        }
        let (request, options) = (prepared.request, &prepared.options);
        let destination = routed.destination(backend);
        let forwarded = match &backend.service.spec.overload {
            None => Box::pin(forward(destination, request, options, None, record)).await?,
            Some(policy) => {
                Box::pin(forward_limited(
                    destination,
                    policy,
                    request,
                    options,
                    record,
                ))
                .await?
            }
        };
        let upgrade = options.upgrade.as_ref();
        respond(
            self.connection,
            backend,
            forwarded,
            prepared.takes_trailers,
            upgrade,
        )
    }
}
