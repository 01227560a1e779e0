//! The steps of [`Exchange::run`], which pass the exchange's state to the modules that do the work.

use super::admit::{
    Admitted, admit, before_routes, remove_false_preflight, respond_as_last_hop, set_client_headers,
};
use super::policies::{login, resource_metadata};
use super::prepare::backend::Backend;
use super::{Early, Exchange, Incoming, Routed};
use crate::connection::ClientConnection;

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
}
