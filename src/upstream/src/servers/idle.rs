//! Keeps a thread's idle connections to outside servers, so that a busy client does not use up the local ports.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use raftgate_base::hyper_client::Sender;
use raftgate_base::time;
use tokio::task::JoinHandle;

use super::connector::Destination;

/// The time after which an idle connection is closed.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The age from which a connection is not reused, so that a busy client follows changes of the DNS records.
const AGE_MAX: Duration = Duration::from_secs(300);
/// The number of idle connections of one thread.
const IDLE_MAX: usize = 128;

/// An open connection.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) destination: Destination,
    pub(super) sender: Sender,
    pub(super) opened_at: Instant,
}

#[derive(Default)]
struct Idle {
    /// The connections with the time of their last use, oldest first.
    all: Vec<(Instant, Open)>,
    sweeper: Option<JoinHandle<()>>,
}

thread_local! {
    static IDLE: RefCell<Idle> = RefCell::default();
}

/// Takes the connection to `destination` that was used last, unless it has been idle for `idle_max`.
pub(super) fn take(destination: &Destination, idle_max: Duration) -> Option<Open> {
    IDLE.with_borrow_mut(|idle| {
        let index = idle.all.iter().rposition(|(used_at, open)| {
            open.destination == *destination
                && !open.sender.is_closed()
                && time::since(*used_at) < idle_max
        })?;
        Some(idle.all.remove(index).1)
    })
}

/// Stores a connection whose response has been read.
pub(super) fn keep(open: Open) {
    if open.sender.is_closed() || time::since(open.opened_at) >= AGE_MAX {
        return;
    }
    IDLE.with_borrow_mut(|idle| {
        if idle.all.len() == IDLE_MAX {
            idle.all.remove(0);
        }
        idle.all.push((time::now(), open));
        if idle.sweeper.as_ref().is_none_or(JoinHandle::is_finished) {
            idle.sweeper = Some(tokio::spawn(sweep()));
        }
    });
}

/// Closes the expired connections, until none is left.
async fn sweep() {
    let close_expired = |idle: &mut Idle| {
        idle.all
            .retain(|(used_at, _)| time::since(*used_at) < IDLE_TIMEOUT);
        idle.all.is_empty()
    };
    while !IDLE.with_borrow_mut(close_expired) {
        tokio::time::sleep(IDLE_TIMEOUT / 2).await;
    }
}
