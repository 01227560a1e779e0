//! The Lua states of one thread. A state is created on first use, and dropped when it is idle.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mlua::Thread;
use raftgate_base::memory::SCRIPT_STATES;
use raftgate_model::Name;
use raftgate_model::spec::Script;

use crate::engine::{Engine, MEMORY_MAX};
use crate::job::{Failure, Job, Step};

pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The memory of all states of one thread.
const TOTAL_MEMORY_MAX: usize = 256 * 1024 * 1024;

/// A state whose memory counts in its thread's total.
struct Counted {
    engine: Engine,
    memory: Cell<usize>,
    /// The memory above which the state is replaced: half of the way from its first size to the limit.
    memory_max: usize,
    total: Rc<Cell<usize>>,
}

impl Counted {
    fn count(&self, memory: usize) {
        SCRIPT_STATES.count(self.memory.get(), memory);
        self.total
            .set(self.total.get() + memory - self.memory.replace(memory));
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.count(0);
    }
}

/// A coroutine that waits for a body or a call.
struct Suspended {
    /// The job's identity, which is dead if the client has left.
    job: Weak<()>,
    thread: Thread,
    state: Rc<Counted>,
}

#[derive(Default)]
pub(crate) struct Engines {
    /// The state for new exchanges of each policy, and the time of its last use.
    states: HashMap<Name, (Rc<Counted>, Instant)>,
    /// The coroutines, by the address of their job's identity.
    suspended: HashMap<usize, Suspended>,
    memory: Rc<Cell<usize>>,
}

impl Engines {
    /// Runs a job until it ends or needs something.
    pub(crate) fn step(&mut self, mut job: Box<Job>) -> (Box<Job>, Result<Step, Failure>) {
        let found = match job.suspended.take() {
            None => self
                .state(&job.instance, &job.script)
                .map(|state| (state, None)),
            Some(identity) => {
                let suspended = self.suspended.remove(&Arc::as_ptr(&identity).addr());
                suspended
                    .map(|it| (it.state, Some(it.thread)))
                    .ok_or_else(|| Failure::new("its thread has ended"))
            }
        };
        let (state, mut thread) = match found {
            Ok(found) => found,
            Err(failure) => return (job, Err(failure)),
        };
        job.occupied = state.engine.load_time;
        let (mut job, step) = state.engine.step(job, &mut thread);
        // Luau does not collect garbage when it reaches its limit.
        state.count(state.engine.memory(state.memory_max));
        if state.memory.get() > state.memory_max {
            // The next exchange gets a new state, so that it does not fail because of earlier ones.
            self.states.remove(&job.instance);
        }
        if self.is_too_large() {
            self.states.clear();
        }
        if let Some(thread) = thread {
            if self.is_too_large() {
                return (
                    job,
                    Err(Failure::new(
                        "too much memory is used by scripts that are waiting",
                    )),
                );
            }
            let identity = job.suspend();
            self.suspended.insert(
                identity.as_ptr().addr(),
                Suspended {
                    job: identity,
                    thread,
                    state,
                },
            );
        }
        (job, step)
    }

    fn is_too_large(&self) -> bool {
        self.memory.get() > TOTAL_MEMORY_MAX || SCRIPT_STATES.is_exceeded(self.memory.get())
    }

    fn state(&mut self, policy: &Name, script: &Arc<Script>) -> Result<Rc<Counted>, Failure> {
        if let Some((state, used_at)) = self.states.get_mut(policy)
            && Arc::ptr_eq(&state.engine.script, script)
        {
            *used_at = Instant::now();
            return Ok(Rc::clone(state));
        }
        let engine = Engine::new(script)?;
        let state = Rc::new(Counted {
            memory_max: engine.memory(MEMORY_MAX / 32).midpoint(MEMORY_MAX),
            engine,
            memory: Cell::new(0),
            total: Rc::clone(&self.memory),
        });
        self.states
            .insert(policy.clone(), (Rc::clone(&state), Instant::now()));
        Ok(state)
    }

    /// Frees the state of a policy that has moved to another thread.
    pub(crate) fn forget(&mut self, policy: &Name) {
        self.states.remove(policy);
    }

    /// Frees the idle states, and the coroutines whose client has left.
    pub(crate) fn sweep(&mut self) {
        self.suspended.retain(|_, it| it.job.strong_count() > 0);
        self.states
            .retain(|_, (_, used_at)| used_at.elapsed() < IDLE_TIMEOUT);
    }
}
