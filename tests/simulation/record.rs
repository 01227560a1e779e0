//! Records a run: a trace for comparing runs, and the clients' operations for checking invariants.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raftgate_model::{Digest, Revision, State};

/// One client operation. `end` is `None` while it is in flight, or if a crash interrupted it.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) request: Request,
    pub(crate) begin: Duration,
    pub(crate) end: Option<Duration>,
    pub(crate) response: Response,
}

/// The operation that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Request {
    /// Writes the tag to each key. If `at` is set, the first key must be at that revision.
    Put {
        keys: Vec<u64>,
        tag: String,
        at: Option<Revision>,
    },
    /// Removes the key.
    Delete { key: u64 },
    /// A linearizable read.
    Read,
}

/// The result that a client observed.
#[derive(Debug, Clone)]
pub(crate) enum Response {
    /// No response arrived, or the outcome is unknown.
    Unknown,
    /// The write was applied at this revision.
    Applied(Revision),
    /// The state machine refused the write at this revision.
    Refused(Revision),
    /// The operation definitely had no effect.
    NotApplied,
    /// The state that a read returned.
    State(Box<State>),
}

/// The record of one run, shared by all nodes and clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    trace: Vec<String>,
    attempts: Vec<Attempt>,
    digests: BTreeMap<Revision, (Digest, u64)>,
    broken: Vec<String>,
    snapshots: u64,
}

impl Record {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    pub(crate) fn note(&self, node: u64, message: impl std::fmt::Display) {
        let line = format!("{} {node} {message}", now().as_millis());
        self.inner().trace.push(line);
    }

    pub(crate) fn begin(&self, node: u64, request: Request) -> usize {
        self.note(node, format_args!("ask {request:?}"));
        let mut inner = self.inner();
        inner.attempts.push(Attempt {
            request,
            begin: now(),
            end: None,
            response: Response::Unknown,
        });
        inner.attempts.len() - 1
    }

    pub(crate) fn end(&self, node: u64, attempt: usize, response: Response) {
        match &response {
            Response::State(state) => self.note(
                node,
                format_args!("answer {attempt}: state {}", state.revision()),
            ),
            response => self.note(node, format_args!("answer {attempt}: {response:?}")),
        }
        let attempt = &mut self.inner().attempts[attempt];
        attempt.end = Some(now());
        attempt.response = response;
    }

    /// Records a node's digest for `revision`. Also records a violation if a different digest was
    /// recorded earlier.
    pub(crate) fn digest(&self, node: u64, revision: Revision, digest: Digest) {
        let mut inner = self.inner();
        let (known, holder) = *inner.digests.entry(revision).or_insert((digest, node));
        if known != digest {
            inner.broken.push(format!(
                "I4: revision {revision} has one digest on node {holder} and another on node \
                 {node}"
            ));
        }
    }

    /// Records an invariant violation.
    pub(crate) fn broken(&self, message: String) {
        self.inner().broken.push(message);
    }

    pub(crate) fn snapshot(&self) {
        self.inner().snapshots += 1;
    }

    pub(crate) fn snapshots(&self) -> u64 {
        self.inner().snapshots
    }

    pub(crate) fn attempts(&self) -> Vec<Attempt> {
        self.inner().attempts.clone()
    }

    /// Returns true if a write that began after `time` has succeeded.
    pub(crate) fn has_write_since(&self, time: Duration) -> bool {
        let inner = self.inner();
        let mut recent = inner
            .attempts
            .iter()
            .rev()
            .take_while(|attempt| attempt.begin > time);
        recent.any(|attempt| matches!(attempt.response, Response::Applied(_)))
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.inner().broken.clone()
    }

    pub(crate) fn take_trace(&self) -> Vec<String> {
        std::mem::take(&mut self.inner().trace)
    }
}

/// Returns the simulated time.
pub(crate) fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
