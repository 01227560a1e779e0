//! Keeps the addresses of one hostname up to date.
//!
//! The name is re-resolved when its TTL expires, whether or not there is traffic, and after a failed
//! connection. After an error, the last known addresses stay in use.
//! If a server reports that the name has no addresses, the
//! last known ones are kept for [`HOLD`]. The operating system may know names that DNS does not,
//! but it is queried at most once per [`SYSTEM_INTERVAL`], because its lookups block a thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use raftgate_base::backoff::Backoff;
use raftgate_base::time;
use tokio::sync::{Semaphore, watch};

use super::host_name::{HostName, HostNames, Resolution};
use crate::dns::{self, Answer, LookupError, Resolver};

const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(60);
/// The TTL used for records with a TTL of zero. Such records forbid caching, but a lookup per
/// request would be too expensive.
const ZERO_TTL_FALLBACK: Duration = Duration::from_secs(5);
/// The delay after a failed lookup.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// How long the last addresses stay in use after a server reports that there are none.
const HOLD: Duration = Duration::from_secs(60);
/// The minimum interval between operating system lookups of the same name.
const SYSTEM_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of concurrent lookups. Each lookup opens sockets, and the process also needs
/// file descriptors for other work.
const LOOKUPS_MAX: usize = 128;
/// A separate limit for names whose last lookup got no response. Such lookups are slow and must not
/// delay the others.
const FAILED_LOOKUPS_MAX: usize = 32;

/// The current resolver, and a signal for when it is replaced.
pub(super) struct Resolvers {
    current: RefCell<Rc<Resolver>>,
    replaced: watch::Sender<()>,
    turns: Semaphore,
    failed_turns: Semaphore,
}

impl Resolvers {
    pub(super) fn new(resolver: Resolver) -> Resolvers {
        Resolvers {
            current: RefCell::new(Rc::new(resolver)),
            replaced: watch::Sender::new(()),
            turns: Semaphore::new(LOOKUPS_MAX),
            failed_turns: Semaphore::new(FAILED_LOOKUPS_MAX),
        }
    }

    /// Reloads the system's resolver files if they changed, and triggers a new lookup of every
    /// name.
    pub(super) fn renew(&self) {
        if !self.current.borrow().is_outdated() {
            return;
        }
        tracing::info!("/etc/resolv.conf or /etc/hosts changed; re-resolving endpoint hostnames");
        self.current.replace(Rc::new(Resolver::from_system()));
        self.replaced.send_replace(());
    }
}

/// Looks up `name` repeatedly until it is no longer used.
pub(super) async fn follow(name: Weak<HostName>, names: Arc<HostNames>, resolvers: Rc<Resolvers>) {
    let mut progress = Progress::default();
    let mut is_known_to_system = false;
    // The earliest time at which a failed connection may cause a lookup.
    let mut rest_end = tokio::time::Instant::now();
    let mut replaced = resolvers.replaced.subscribe();
    let Some(host) = name.upgrade().map(|name| name.host.clone()) else {
        return;
    };
    loop {
        let turns = if progress.has_lookup_failed {
            &resolvers.failed_turns
        } else {
            &resolvers.turns
        };
        // The semaphores are never closed.
        let turn = turns.acquire().await;
        let resolver = Rc::clone(&resolvers.current.borrow());
        let found = match resolver.look_up(&host).await {
            Err(error) if progress.begins_system_lookup(time::now()) => {
                let addresses = dns::look_up_by_system(&host).await.unwrap_or_default();
                is_known_to_system = !addresses.is_empty();
                let answer = Answer {
                    addresses,
                    ttl: SYSTEM_INTERVAL,
                };
                is_known_to_system.then_some(answer).ok_or(error)
            }
            found => found,
        };
        drop(turn);
        let found = found.map(|answer| Answer {
            addresses: dns::routable(answer.addresses),
            ..answer
        });
        let Some(name) = name.upgrade() else { return };
        let has_addresses = name.addresses().is_some();
        let (resolution, wait) = progress.note(found, has_addresses, time::now());
        if let Some(resolution) = resolution
            && names.set(&name, resolution.clone())
        {
            log_change(&host, &resolution);
        }
        let is_missing = progress.missing_since.is_some() && !is_known_to_system;
        name.is_missing.store(is_missing, Ordering::Relaxed);
        let failed_connections = Arc::clone(&name.failed_connections);
        let is_listening = name.is_listening.clone();
        is_listening.send_replace(false);
        let has_cause = async {
            tokio::time::sleep_until(rest_end).await;
            is_listening.send_replace(true);
            failed_connections.notified().await;
        };
        drop(name);
        // Add jitter, so that names that were added together are not always looked up together.
        let wait = wait.mul_f64(0.9 + 0.1 * fastrand::f64());
        tokio::select! {
                   () = tokio::time::sleep(wait) => {}
                   () = has_cause, if progress.failures == 0 => {
        rest_end = tokio::time::Instant::now() + TTL_MIN;
        }
                   _ = replaced.changed() => progress = Progress::default(),
               }
    }
}

fn log_change(host: &str, resolution: &Resolution) {
    match resolution {
        Resolution::Addresses(addresses) => {
            tracing::info!(host, ?addresses, "the addresses of a hostname changed")
        }
        Resolution::Failed(error) => {
            tracing::warn!(host, %error, "an endpoint's hostname has no addresses")
        }
        Resolution::Pending => {}
    }
}

/// The lookup state of one name.
#[derive(Debug, Default)]
struct Progress {
    /// The number of consecutive failed lookups.
    failures: u32,
    /// The time when servers started reporting that the name has no addresses.
    missing_since: Option<Instant>,
    /// True if no server responded to the last lookup.
    has_lookup_failed: bool,
    last_system_lookup: Option<Instant>,
}

impl Progress {
    /// Returns true, and records the time, if an operating system lookup is due.
    fn begins_system_lookup(&mut self, now: Instant) -> bool {
        let is_due = self
            .last_system_lookup
            .is_none_or(|last| now.saturating_duration_since(last) >= SYSTEM_INTERVAL);
        if is_due {
            self.last_system_lookup = Some(now);
        }
        is_due
    }

    /// Records the result of a lookup. Returns the new resolution, if any, and the delay until the
    /// next lookup.
    fn note(
        &mut self,
        found: Result<Answer, LookupError>,
        has_addresses: bool,
        now: Instant,
    ) -> (Option<Resolution>, Duration) {
        self.has_lookup_failed = matches!(found, Err(LookupError::Failed(_)));
        let error = match found {
            Ok(answer) => {
                self.failures = 0;
                self.missing_since = None;
                let ttl = if answer.ttl.is_zero() {
                    ZERO_TTL_FALLBACK
                } else {
                    answer.ttl.clamp(TTL_MIN, TTL_MAX)
                };
                return (Some(Resolution::Addresses(answer.addresses.into())), ttl);
            }
            Err(error) => error,
        };
        let wait = RETRY.delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        let is_held = match error {
            LookupError::NotFound => {
                now.saturating_duration_since(*self.missing_since.get_or_insert(now)) < HOLD
            }
            LookupError::Failed(_) => true,
        };
        let resolution = if has_addresses && is_held {
            None
        } else {
            Some(Resolution::Failed(error))
        };
        (resolution, wait)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn addresses_are_valid_for_their_ttl_within_bounds() {
        for (ttl, expected) in [(0, 5), (1, 1), (30, 30), (3600, 60)] {
            let answer = Answer {
                addresses: vec![Ipv4Addr::LOCALHOST.into()],
                ttl: seconds(ttl),
            };
            let (resolution, wait) = Progress::default().note(Ok(answer), false, time::now());
            assert!(
                matches!(resolution, Some(Resolution::Addresses(addresses)) if addresses.len() == 1)
            );
            assert_eq!(wait, seconds(expected), "{ttl}");
        }
    }

    #[test]
    fn errors_change_nothing_and_missing_names_are_held_for_a_minute() {
        let start = time::now();
        let mut progress = Progress::default();
        let failed = || Err(LookupError::Failed("no answer".into()));
        for (after, wait) in [
            (0, 1),
            (1, 2),
            (3, 4),
            (7, 8),
            (15, 16),
            (31, 30),
            (61, 30),
            (9999, 30),
        ] {
            let (resolution, next) = progress.note(failed(), true, start + seconds(after));
            assert!(resolution.is_none(), "{after}");
            assert_eq!(next, seconds(wait));
        }
        assert!(matches!(
            Progress::default().note(failed(), false, start).0,
            Some(Resolution::Failed(_))
        ));
        let mut progress = Progress::default();
        for (after, is_held) in [(0, true), (59, true), (60, false)] {
            let (resolution, _) =
                progress.note(Err(LookupError::NotFound), true, start + seconds(after));
            assert_eq!(resolution.is_none(), is_held, "{after}");
        }
    }

    #[test]
    fn the_system_resolver_is_queried_every_30_seconds() {
        let start = time::now();
        let mut progress = Progress::default();
        let lookups = (0..90)
            .filter(|&after| progress.begins_system_lookup(start + seconds(after)))
            .collect::<Vec<_>>();
        assert_eq!(lookups, [0, 30, 60]);
    }
}
