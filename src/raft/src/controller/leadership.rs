//! A controller's access to the cluster during one term.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftgate_model::access::Credential;
use raftgate_model::upkeep::Rewrite;
use raftgate_model::{
    Attributed, Command, CommandBody, EndpointChange, EndpointChanges, State, StatusChanges,
    Transaction,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ProposalFailure, Replica};

/// The actor that is recorded for the writes of controllers.
const ACTOR: &str = "raftgate";

/// A handle that reads the state and writes as the leader of one term. Clones are cheap.
#[derive(Clone)]
pub struct Leadership {
    replica: Arc<dyn Replica>,
    controller: &'static str,
    term: u64,
}

/// An error from a write through [`Leadership`].
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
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
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Subscribes to this node's state, which is updated after every applied batch.
    pub fn states(&self) -> watch::Receiver<State> {
        self.replica.states()
    }

    /// Writes `changes` to the log with this term, and waits up to `timeout` for the commit.
    ///
    /// A committed change has no effect if a later leader has already written endpoints, or if its
    /// base version is stale. The caller must check [`states`](Leadership::states) for the result.
    pub async fn write_endpoints(
        &self,
        changes: Vec<EndpointChange>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        let term = Some(self.term);
        let body = CommandBody::ChangeEndpoints(EndpointChanges { term, changes });
        self.write(body, timeout).await
    }

    /// Writes status documents with this term, and waits up to `timeout` until this node's state
    /// has them. After a success, no earlier leader can change a document.
    pub async fn write_status(
        &self,
        documents: Vec<(String, Option<Bytes>)>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        let changes = StatusChanges {
            term: Some(self.term),
            documents: documents.clone(),
        };
        self.write(CommandBody::ChangeStatus(changes), timeout)
            .await?;
        let is_applied = |state: &State| {
            let status = state.status();
            let has =
                |(key, document): &(String, Option<Bytes>)| status.get(key) == document.as_ref();
            status.term() == self.term && documents.iter().all(has)
        };
        let mut states = self.states();
        match tokio::time::timeout(timeout, states.wait_for(is_applied)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(WriteError::Unconfirmed(
                "the write has had no effect".into(),
            )),
        }
    }

    /// Waits up to `timeout` until every responsive member serves this node's status documents.
    pub async fn wait_status_live(&self, timeout: Duration) {
        let version = self.states().borrow().status().version();
        self.replica
            .wait_status_live(version, Instant::now() + timeout)
            .await;
    }

    /// Proposes a transaction of `actor`, and waits up to `timeout` for the commit.
    ///
    /// A transaction has no term, so only its preconditions stop a former leader. The caller must
    /// check [`states`](Leadership::states) for the result.
    pub async fn write_resources(
        &self,
        transaction: Transaction,
        actor: String,
        message: String,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        let body = CommandBody::Attributed(Box::new(Attributed {
            credential: Credential::Node,
            message: Some(message),
            body: CommandBody::Transaction(transaction),
        }));
        self.write_as(actor, body, timeout).await
    }

    /// Proposes to replace specs in the history, and waits up to `timeout` for the commit.
    pub async fn rewrite_history(
        &self,
        rewrites: Vec<Rewrite>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        let body = CommandBody::RewriteHistory(rewrites);
        self.write(body, timeout).await
    }

    async fn write(&self, body: CommandBody, timeout: Duration) -> Result<(), WriteError> {
        self.write_as(ACTOR.to_owned(), body, timeout).await
    }

    async fn write_as(
        &self,
        actor: String,
        body: CommandBody,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        if self.replica.term() != Some(self.term) {
            return Err(WriteError::TermEnded(self.term));
        }
        let command = Command {
            proposed_at: raftgate_base::clock::now(),
            actor,
            body,
        };
        let committed = self.replica.commit(command, Instant::now() + timeout);
        committed.await.map_err(WriteError::Unconfirmed)
    }

    /// Replaces this controller's report. The runner removes it when it cancels the controller.
    pub fn report(&self, report: impl Any + Send) {
        self.replica.reports().set(self.controller, report);
    }
}
