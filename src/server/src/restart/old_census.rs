//! Lets the new process count what the old one has open at endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raftgate_upstream::EndpointRegistry;
use raftgate_upstream::census::{Census, Question, UseReport};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The time for the old process's response. It is below the time for which a member waits for this node.
const TIMEOUT: Duration = Duration::from_millis(500);
const QUEUE_LENGTH: usize = 64;

type Reply = oneshot::Sender<Option<UseReport>>;

#[derive(Debug)]
struct Inbox(mpsc::Sender<(Question, Reply)>);

impl Census for Inbox {
    fn ask(&self, question: Question) -> BoxFuture<'_, Option<UseReport>> {
        let (reply, report) = oneshot::channel();
        let asked = async move {
            self.0.send((question, reply)).await.ok()?;
            report.await.ok()?
        };
        Box::pin(async { timeout(TIMEOUT, asked).await.ok()? })
    }
}

/// The questions for the old process, which counts for this node until this value is dropped.
pub(super) struct OldCensus {
    _inbox: Arc<dyn Census>,
    questions: mpsc::Receiver<(Question, Reply)>,
    sent: BTreeMap<u64, Reply>,
    last_number: u64,
}

impl OldCensus {
    pub(super) fn add_to(registry: &EndpointRegistry) -> OldCensus {
        let (sender, questions) = mpsc::channel(QUEUE_LENGTH);
        let inbox: Arc<dyn Census> = Arc::new(Inbox(sender));
        registry.add_process(Arc::downgrade(&inbox));
        OldCensus {
            _inbox: inbox,
            questions,
            sent: BTreeMap::new(),
            last_number: 0,
        }
    }

    /// Waits for a question, and returns it with its number. Cancelling this loses none.
    pub(super) async fn next(&mut self) -> Option<(u64, Question)> {
        let (question, reply) = self.questions.recv().await?;
        self.sent.retain(|_, reply| !reply.is_closed());
        self.last_number += 1;
        self.sent.insert(self.last_number, reply);
        Some((self.last_number, question))
    }

    /// Passes the old process's report to the caller, if that still waits.
    pub(super) fn respond(&mut self, number: u64, report: Option<UseReport>) {
        if let Some(reply) = self.sent.remove(&number) {
            drop(reply.send(report));
        }
    }
}
