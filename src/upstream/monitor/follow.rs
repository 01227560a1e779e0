//! Looks one host name up again and again.
//!
//! Its addresses are looked up anew when their TTL is over, whether there is traffic or not. An error changes nothing: the last addresses
//! stay. If a server says that there are none, they stay for [`HOLD`]. What DNS does not find may be known to the operating system, which is
//! asked every [`SYSTEM_INTERVAL`], because a look-up of it blocks a thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};

use super::host_name::{HostName, HostNames, Resolution};
use crate::dns::{self, Answer, LookupError, Resolver};

const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(60);
/// For records whose TTL is zero: they say that nobody may keep them, and a look-up for each request would cost more than it tells.
const TTL_OF_ZERO: Duration = Duration::from_secs(5);
/// The longest wait after a look-up that found nothing; the first is a second.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How long addresses are used after a server said that there are none.
const HOLD: Duration = Duration::from_secs(60);
/// Between two look-ups of one name by the operating system.
const SYSTEM_INTERVAL: Duration = Duration::from_secs(30);
/// Look-ups at one time: each opens some sockets, and the process needs files for more than this.
const LOOKUPS_MAX: usize = 128;
/// The same of names for which no server answered last time: they take long, and must not delay the others.
const FAILED_LOOKUPS_MAX: usize = 32;

/// The resolver that is in use, and word of a change of it.
pub(super) struct Resolvers {
    present: RefCell<Rc<Resolver>>,
    replaced: watch::Sender<()>,
    turns: Semaphore,
    failed_turns: Semaphore,
}

impl Resolvers {
    pub(super) fn new(resolver: Resolver) -> Resolvers {
        Resolvers {
            present: RefCell::new(Rc::new(resolver)),
            replaced: watch::Sender::new(()),
            turns: Semaphore::new(LOOKUPS_MAX),
            failed_turns: Semaphore::new(FAILED_LOOKUPS_MAX),
        }
    }

    /// Reads the system's files again if they have changed, and has every name looked up by them.
    pub(super) fn renew(&self) {
        if !self.present.borrow().is_outdated() {
            return;
        }
        tracing::info!(
            "/etc/resolv.conf or /etc/hosts changed: host names of endpoints are looked up again"
        );
        self.present.replace(Rc::new(Resolver::from_system()));
        self.replaced.send_replace(());
    }
}

/// Follows `name` until nobody has it any more.
pub(super) async fn follow(name: Weak<HostName>, names: Arc<HostNames>, resolvers: Rc<Resolvers>) {
    let mut progress = Progress::default();
    let mut replaced = resolvers.replaced.subscribe();
    let Some(host) = name.upgrade().map(|name| name.host.clone()) else {
        return;
    };
    loop {
        let turns = if progress.is_unanswered {
            &resolvers.failed_turns
        } else {
            &resolvers.turns
        };
        // They are never closed.
        let turn = turns.acquire().await;
        let resolver = Rc::clone(&resolvers.present.borrow());
        let found = match resolver.look_up(&host).await {
            Err(error) if progress.begins_system_lookup(Instant::now()) => {
                match dns::look_up_by_system(&host).await {
                    Ok(addresses) if !addresses.is_empty() => Ok(Answer {
                        addresses,
                        ttl: SYSTEM_INTERVAL,
                    }),
                    Ok(_) | Err(_) => Err(error),
                }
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
        let (resolution, wait) = progress.note(found, has_addresses, Instant::now());
        if let Some(resolution) = resolution
            && names.set(&name, resolution.clone())
        {
            tell(&host, &resolution);
        }
        drop(name);
        // Names that were written together are not asked for together for ever.
        let wait = wait.mul_f64(0.9 + 0.1 * fastrand::f64());
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = replaced.changed() => progress = Progress::default(),
        }
    }
}

fn tell(host: &str, resolution: &Resolution) {
    match resolution {
        Resolution::Addresses(addresses) => {
            tracing::info!(host, ?addresses, "the addresses of a host name changed")
        }
        Resolution::Failed(error) => {
            tracing::warn!(host, %error, "a host name of an endpoint has no address")
        }
        Resolution::Pending => {}
    }
}

/// How the look-ups of a name go.
#[derive(Debug, Default)]
struct Progress {
    /// Look-ups that found nothing since one that did.
    failures: u32,
    /// Since when servers say that there are no addresses.
    missing_since: Option<Instant>,
    /// Whether no server answered last time.
    is_unanswered: bool,
    system_asked: Option<Instant>,
}

impl Progress {
    /// Whether the operating system's turn has come.
    fn begins_system_lookup(&mut self, now: Instant) -> bool {
        let is_due = self
            .system_asked
            .is_none_or(|asked| now.saturating_duration_since(asked) >= SYSTEM_INTERVAL);
        if is_due {
            self.system_asked = Some(now);
        }
        is_due
    }

    /// What a look-up changes, and the wait before the next one.
    fn note(
        &mut self,
        found: Result<Answer, LookupError>,
        has_addresses: bool,
        now: Instant,
    ) -> (Option<Resolution>, Duration) {
        self.is_unanswered = matches!(found, Err(LookupError::Failed(_)));
        let error = match found {
            Ok(answer) => {
                self.failures = 0;
                self.missing_since = None;
                let ttl = if answer.ttl.is_zero() {
                    TTL_OF_ZERO
                } else {
                    answer.ttl.clamp(TTL_MIN, TTL_MAX)
                };
                return (Some(Resolution::Addresses(answer.addresses.into())), ttl);
            }
            Err(error) => error,
        };
        let wait = Duration::from_secs(1)
            .saturating_mul(2_u32.saturating_pow(self.failures))
            .min(RETRY_MAX);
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
            let (resolution, wait) = Progress::default().note(Ok(answer), false, Instant::now());
            assert!(
                matches!(resolution, Some(Resolution::Addresses(addresses)) if addresses.len() == 1)
            );
            assert_eq!(wait, seconds(expected), "{ttl}");
        }
    }

    #[test]
    fn errors_change_nothing_and_missing_names_are_held_for_a_minute() {
        let start = Instant::now();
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
    fn the_system_is_asked_every_half_minute() {
        let start = Instant::now();
        let mut progress = Progress::default();
        let asked = (0..90)
            .filter(|&after| progress.begins_system_lookup(start + seconds(after)))
            .collect::<Vec<_>>();
        assert_eq!(asked, [0, 30, 60]);
    }
}
