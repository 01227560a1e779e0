//! A controller's access to the cluster during one term.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::Instant;

use super::{ProposalFailure, Replica};
use crate::model::{Command, CommandBody, EndpointChange, EndpointChanges, State, Timestamp};

/// The actor that is recorded for the writes of controllers.
const ACTOR: &str = "raftgate";

/// A handle that reads the state and writes as the leader of one term. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Leadership {
    replica: Arc<dyn Replica>,
    controller: &'static str,
    term: u64,
}

/// An error from a write through [`Leadership`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The term is over. Nothing was proposed.
    #[error("this node's term {0} as the leader has ended")]
    TermEnded(u64),
    /// The proposal failed or timed out. It may still be applied.
    #[error(transparent)]
    Unconfirmed(ProposalFailure),
}

impl Leadership {
    pub(super) fn new(
        replica: Arc<dyn Replica>,
        controller: &'static str,
        term: u64,
    ) -> Leadership {
        Leadership {
            replica,
            controller,
            term,
        }
    }

    /// Returns the term in which this node was elected.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Subscribes to this node's state, which is updated after every applied batch.
    pub(crate) fn states(&self) -> watch::Receiver<State> {
        self.replica.states()
    }

    /// Writes `changes` to the log with this term, and waits up to `timeout` for the commit.
    ///
    /// A committed change has no effect if a later leader has already written endpoints, or if its
    /// base version is stale. The caller must check [`states`](Leadership::states) for the result.
    pub(crate) async fn write_endpoints(
        &self,
        changes: Vec<EndpointChange>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        if self.replica.term() != Some(self.term) {
            return Err(WriteError::TermEnded(self.term));
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_millis() as u64);
        let command = Command {
            proposed_at: Timestamp(now),
            actor: ACTOR.to_owned(),
            body: CommandBody::ChangeEndpoints(EndpointChanges {
                term: Some(self.term),
                changes,
            }),
        };
        let committed = self.replica.commit(command, Instant::now() + timeout);
        committed.await.map_err(WriteError::Unconfirmed)
    }

    /// Replaces this controller's report. The runner removes it when it cancels the controller.
    pub(crate) fn report(&self, report: impl Any + Send) {
        self.replica.reports().set(self.controller, report);
    }
}
