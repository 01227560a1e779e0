//! Ends the exchanges and connections whose credential is no longer valid, whose caller is blocked, or whose
//! endpoint is drained.
//!
//! Once a second, the worker checks each exchange that has a credential or is ending, and moves it to its
//! next [`Standing`].

use std::rc::Rc;

use raftgate_table::Snapshot;
use raftgate_table::policy::Grant;

use super::Downstream;
use crate::listener::Listener;
use crate::tls::SecuredClient;

/// The reason that a client gets.
pub(crate) const REVOKED: &str = "the credential is no longer valid";

/// The reason why the gateway ends an exchange that is working.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Its credential is no longer valid.
    Revoked,
    /// Its caller has been blocked.
    Blocked,
    /// It is a stream at a drained endpoint, and ends in the way that makes its client reconnect.
    Drained,
    /// It is an ordinary request that has outlasted a forced drain of its endpoint.
    Forced,
    /// It has outlasted its listener's drain.
    Outlasted,
    /// The node needs the memory of its buffers.
    Memory,
    /// Its client is slow, and other requests wait for its place.
    Slow,
}

impl Cause {
    /// Returns the reason that a client gets.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Cause::Revoked => REVOKED,
            Cause::Blocked => "the caller is blocked",
            Cause::Drained => "the endpoint is being replaced",
            Cause::Forced => "the endpoint was drained by force",
            Cause::Outlasted => "the listener closed, and its drain_timeout passed",
            Cause::Memory => "the node was short of memory",
            Cause::Slow => "the client was too slow, while other requests waited for the service",
        }
    }
}

/// The state of an exchange that may have to end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Valid,
    /// The credential is revoked, but an ordinary request may still finish.
    Noticed,
    /// The exchange tells its client.
    Ending(Cause),
    /// The exchange is closed if it has not ended by the next check.
    Overdue(Cause),
}

impl Downstream {
    /// Sets the credentials of the current exchange and its tunnel.
    pub(crate) fn set_grants(&self, grants: Box<[Grant]>) {
        self.exchange.grants.replace(grants);
    }

    /// Returns the reason why the current exchange must end, if it must.
    #[inline]
    pub(crate) fn must_end(&self) -> Option<Cause> {
        match self.exchange.standing.get() {
            Standing::Valid | Standing::Noticed => None,
            Standing::Ending(cause) | Standing::Overdue(cause) => Some(cause),
        }
    }

    /// Ends the current exchange, unless it is already ending.
    pub(crate) fn end_exchange_for(&self, cause: Cause) {
        if self.must_end().is_some() {
            return;
        }
        match cause {
            Cause::Revoked => self.count_end("revoked"),
            Cause::Blocked => self.count_end("blocked"),
            Cause::Drained | Cause::Forced => self.count_end("endpoint_drained"),
            Cause::Memory => self.count_end("memory"),
            Cause::Outlasted | Cause::Slow => {}
        }
        self.exchange.standing.set(Standing::Ending(cause));
        // This ends the wait for a response, without blaming the backend.
        self.is_stalled.set(true);
        // A client that does not read would not get the reason.
        if cause == Cause::Slow && self.exchange.has_response_started.get() {
            self.close();
        }
        self.wake();
    }

    pub(crate) fn check_grants(&self, table: &Snapshot) {
        let is_revoked = |grant: &Grant| {
            let client = self.secured().and_then(|secured| secured.client.as_ref());
            self.worker().connections.revokes_all.get()
                || grant.is_revoked(table, client.map(|client| &client.certificate))
                || grant
                    .session()
                    .is_some_and(|id| self.worker().renewals.is_logged_out(id))
        };
        match self.exchange.standing.get() {
            Standing::Valid if self.exchange.grants.borrow().iter().any(is_revoked) => {
                self.exchange.standing.set(Standing::Noticed)
            }
            Standing::Valid => {}
            Standing::Noticed => {
                self.end_exchange_for(Cause::Revoked);
                self.exchange
                    .standing
                    .set(Standing::Overdue(Cause::Revoked));
            }
            Standing::Ending(cause) => self.exchange.standing.set(Standing::Overdue(cause)),
            Standing::Overdue(_) => self.close(),
        }
    }

    /// Closes the connection if the new settings of its address no longer trust its client certificate.
    pub(crate) fn check_trust(&self, new: &Rc<Listener>) {
        if !self.is_socket() || self.listener().address != new.address {
            return;
        }
        self.peer.newer.replace(Some(Rc::clone(new)));
        if let Some(secured) = self.secured()
            && self.drained_since().is_none()
            && !self.trusts(secured.listener.as_deref(), secured.client.as_deref())
        {
            self.end_for("revoked");
        }
    }

    /// Returns false if the settings of a listener have changed since this connection began, and refuse `client`.
    /// A handshake calls this at its end, because it has used the former settings.
    pub(crate) fn trusts(&self, listener: Option<&str>, client: Option<&SecuredClient>) -> bool {
        let newer = self.peer.newer.take();
        let tls = newer.as_ref().and_then(|newer| newer.tls_of(listener));
        let changed = tls.filter(|tls| self.listener().tls_of(listener) != Some(tls));
        changed
            .zip(client)
            .is_none_or(|(tls, client)| tls.verify_again(Some(&client.chain)).is_ok())
    }
}
