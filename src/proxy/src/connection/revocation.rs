//! Ends the exchanges and connections whose credential is no longer valid.
//!
//! Once a second, the worker checks each exchange that has a credential, and moves a revoked one to its
//! next [`Standing`].

use raftgate_table::Snapshot;
use raftgate_table::policy::Grant;

use super::Downstream;
use crate::listener::Listener;

/// The reason that a client gets.
pub(crate) const REVOKED: &str = "the credential is no longer valid";

/// The state of an exchange's credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Valid,
    /// An ordinary request may still finish.
    Noticed,
    /// The exchange tells its client. If it has not ended by the next check, it is closed.
    Revoked,
    /// The exchange has outlasted its listener's drain, and is closed.
    Outlasted,
}

impl Downstream {
    /// Sets the credentials of the current exchange and its tunnel.
    pub(crate) fn set_grants(&self, grants: Box<[Grant]>) {
        self.exchange.grants.replace(grants);
    }

    /// Returns true if the current exchange must end.
    #[inline]
    pub(crate) fn is_revoked(&self) -> bool {
        self.exchange.standing.get() == Standing::Revoked
    }

    /// Closes the connection at the end of its listener's drain.
    pub(crate) fn end_drain(&self) {
        self.exchange.standing.set(Standing::Outlasted);
        self.is_stalled.set(true);
        self.close();
    }

    pub(crate) fn has_outlasted_drain(&self) -> bool {
        self.exchange.standing.get() == Standing::Outlasted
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
                self.count_end("revoked");
                self.exchange.standing.set(Standing::Revoked);
                // This ends the wait for a response, without blaming the backend.
                self.is_stalled.set(true);
                self.wake();
            }
            Standing::Revoked | Standing::Outlasted => self.close(),
        }
    }

    /// Closes the connection if the new settings of its address no longer trust its client certificate.
    pub(crate) fn check_trust(&self, new: &Listener) {
        if let Some(secured) = self
            .secured()
            .filter(|_| self.is_socket() && self.listener().address == new.address)
            && let Some(client) = &secured.client
            && let Some(tls) = new.tls_of(secured.listener.as_deref())
            && self.drained_since().is_none()
            && self.listener().tls_of(secured.listener.as_deref()) != Some(tls)
            && tls.verify_again(Some(&client.chain)).is_err()
        {
            self.end_for("revoked");
        }
    }
}
