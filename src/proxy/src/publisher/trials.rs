//! Adds the tables of trials to each snapshot.
//!
//! A trial is first compiled on its own thread, so that a slow or panicking one cannot stop the
//! publisher.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::time;
use raftgate_model::trial::{Running, TRIALS_MAX};
use raftgate_model::{State, Stored as _};
use raftgate_table::trial::{Trial, TrialCompiler, TrialTable};
use raftgate_table::{Live, Snapshot};
use tokio::sync::{mpsc, watch};

/// The interval at which trials that the leader no longer requests are freed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

type Compiled = (Arc<Trial>, TrialCompiler);

/// The trials that the publisher follows.
pub(super) struct TrialTables {
    requested: watch::Receiver<Vec<Arc<Trial>>>,
    /// The requested trials whose compilation has begun.
    begun: Vec<Arc<Trial>>,
    compiled: Vec<Compiled>,
    sender: mpsc::Sender<Compiled>,
    finished: mpsc::Receiver<Compiled>,
}

fn contains(trials: &[Arc<Trial>], wanted: &Arc<Trial>) -> bool {
    trials.iter().any(|trial| Arc::ptr_eq(trial, wanted))
}

/// Runs a compilation, and reports its failure or panic to the leader.
fn attempt<T>(trial: &Trial, compile: impl FnOnce() -> Result<T, String>) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(compile));
    let result = result.unwrap_or_else(|_| Err("compiling has panicked; see its log".to_owned()));
    result.map_err(|reason| trial.fail(reason)).ok()
}

impl TrialTables {
    pub(super) fn new(live: &Live) -> TrialTables {
        let (sender, finished) = mpsc::channel(TRIALS_MAX);
        TrialTables {
            requested: live.trials().subscribe(),
            begun: Vec::new(),
            compiled: Vec::new(),
            sender,
            finished,
        }
    }

    /// Waits until a trial is requested, compiled or forgotten.
    pub(super) async fn changed(&mut self, live: &Live) {
        loop {
            let has_trials = !self.requested.borrow().is_empty();
            tokio::select! {
                biased;
                Ok(()) = self.requested.changed() => return,
                Some(compiled) = self.finished.recv() => return self.compiled.push(compiled),
                () = tokio::time::sleep(SWEEP_INTERVAL), if has_trials => {
                    live.trials().sweep(time::now());
                }
            }
        }
    }

    /// Returns the trials' tables for `table`, which was built from `state`. Begins to compile the new
    /// trials that `state` has.
    pub(super) fn follow(&mut self, state: &State, table: &Snapshot) -> Vec<TrialTable> {
        let requested = self.requested.borrow().clone();
        self.begun.retain(|trial| contains(&requested, trial));
        for trial in &requested {
            // This node may not have received the trial yet.
            let is_known = || state.status().get(&Running::key(&trial.id.to_string()));
            if !contains(&self.begun, trial) && is_known().is_some() {
                self.begin(Arc::clone(trial), state.clone(), table.clone());
            }
        }
        let mut tables = Vec::new();
        self.compiled.retain_mut(|(trial, compiler)| {
            let next = contains(&requested, trial)
                .then(|| attempt(trial, || compiler.follow(state, table)));
            next.flatten().map(|next| tables.push(next)).is_some()
        });
        tables
    }

    fn begin(&mut self, trial: Arc<Trial>, state: State, table: Snapshot) {
        self.begun.push(Arc::clone(&trial));
        let (own, sender) = (Arc::clone(&trial), self.sender.clone());
        let compile = move || {
            let compiler = attempt(&own, || TrialCompiler::new(Arc::clone(&own), state, &table));
            // Sending fails only if the publisher has stopped.
            if let Some(compiler) = compiler {
                drop(sender.blocking_send((own, compiler)));
            }
        };
        let thread = std::thread::Builder::new().name("trial".into());
        if let Err(error) = thread.spawn(compile) {
            trial.fail(format!("its thread cannot start: {error}"));
        }
    }
}
