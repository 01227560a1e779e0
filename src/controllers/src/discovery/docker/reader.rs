//! Keeps the list of an engine's containers up to date. While the engine's events work, it is rarely listed.

use std::cell::Cell;
use std::time::Duration;

use raftgate_config::DockerSocket;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::engine::{self, Event, Listing};

/// The time between two lists without events, which a proxy of the socket may forbid.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two lists while the events work.
const QUIET_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between an event and its list, which collects related events.
const EVENT_PAUSE: Duration = Duration::from_millis(50);
const SUBSCRIPTION_PAUSE: Duration = Duration::from_secs(5);

/// This process's knowledge of its engine.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) listing: Option<Listing>,
    pub(super) error: Option<String>,
    /// The number of successful lists.
    pub(super) count: u64,
    /// The start of the list that the engine has not sent yet.
    pub(super) asked_at: Option<Instant>,
}

/// Follows the engine until the future is dropped.
pub(super) async fn read(socket: &DockerSocket, seen: &watch::Sender<Seen>) {
    let changed = Notify::new();
    let has_events = Cell::new(false);
    let last_event = Cell::new(Instant::now());
    let on_event = |event: Event<'_>| {
        // A stopped container is withdrawn immediately, because the next list may be slow or hang.
        seen.send_if_modified(|seen| {
            let mut all = seen
                .listing
                .iter_mut()
                .flat_map(|listing| &mut listing.containers);
            let found = all.find(|listed| event == Event::Stopped(&listed.id));
            found.is_some_and(|listed| std::mem::take(&mut listed.is_ready))
        });
        has_events.set(true);
        last_event.set(Instant::now());
        changed.notify_one();
    };
    let watching = async {
        loop {
            let result = engine::watch(socket, on_event).await;
            if has_events.take() {
                changed.notify_one();
            }
            match result {
                Ok(()) => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(%error, "cannot follow Docker's events");
                    sleep(SUBSCRIPTION_PAUSE).await;
                }
            }
        }
    };
    let listing = async {
        let mut follows_event = true;
        loop {
            let has_changed = list(socket, seen).await;
            // A proxy may accept the subscription, and then delay its events.
            if has_changed && !follows_event && last_event.get().elapsed() > 3 * POLL_INTERVAL {
                has_events.set(false);
            }
            // The list can lag behind an event, so the long interval begins only once it has stayed the same.
            let is_quiet =
                has_events.get() && !has_changed && !follows_event && seen.borrow().error.is_none();
            let interval = if is_quiet {
                QUIET_INTERVAL
            } else {
                POLL_INTERVAL
            };
            follows_event = timeout(interval, changed.notified()).await.is_ok();
            if follows_event {
                sleep(EVENT_PAUSE).await;
            }
        }
    };
    tokio::join!(watching, listing);
}

/// Lists the containers, and returns true if they have changed.
async fn list(socket: &DockerSocket, seen: &watch::Sender<Seen>) -> bool {
    seen.send_if_modified(|seen| {
        seen.asked_at = Some(Instant::now());
        false
    });
    let result = engine::list(socket).await;
    let mut has_changed = false;
    seen.send_modify(|seen| {
        seen.asked_at = None;
        seen.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(listing) = result {
            has_changed = seen.listing.as_ref() != Some(&listing);
            seen.listing = Some(listing);
            seen.count += 1;
        }
    });
    has_changed
}
