//! Checks passwords against their hashes, which takes tens of milliseconds by design.
//!
//! Hashing runs on two threads that share a short queue. A correct password is cached for five
//! minutes, as a digest that only this process can compute. [`Guesses`] limits the number of wrong
//! guesses.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::time;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::guesses::{Digest, Guess, GuessDecision, GuessRecord, Guesses, PendingCheck};
use super::hashes::{DUMMY_HASH, verify};

const THREADS: usize = 2;
/// The maximum number of passwords that can be queued for hashing.
const WAITING_MAX: usize = 64;
/// The nice value of the hashing threads, which gives them a lower priority than the workers.
const NICENESS: i32 = 10;
/// How long a correct password is cached.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// The maximum number of users whose passwords are cached.
const USERS_MAX: usize = 4096;

/// The reason why a password was not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordError {
    /// The queue is full.
    Busy,
    /// The client sent too many wrong passwords and must wait for the given duration.
    TooManyWrong(Duration),
}

/// A client's attempt to log in.
#[derive(Clone, Copy)]
pub(super) struct Login<'a> {
    pub(super) client: Option<IpAddr>,
    pub(super) username: &'a str,
    pub(super) password: &'a str,
    /// The user's hash, or `None` if the user is unknown.
    pub(super) hash: Option<&'a str>,
}

struct Job {
    source: GuessRecord,
    guess: Guess,
    hash: Option<String>,
    password: Zeroizing<String>,
    done: watch::Sender<Option<bool>>,
}

/// The next step of a check.
enum Progress {
    Done(bool),
    /// The password is being hashed.
    Checking(PendingCheck),
    /// The check must restart once another check has finished.
    Behind(PendingCheck),
}

/// Checks passwords for all workers of a node.
pub(super) struct Passwords {
    /// The secret key used to compute all digests.
    key: [u8; 32],
    /// The job queue. Its threads start on the first check.
    jobs: OnceLock<SyncSender<Job>>,
    cache: Arc<Mutex<CheckCache>>,
}

/// The results of earlier checks.
#[derive(Default)]
struct CheckCache {
    /// The digest of each user's correct password, and its expiry time.
    correct: HashMap<Digest, (Digest, Instant)>,
    guesses: Guesses,
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passwords")
    }
}

impl Default for Passwords {
    fn default() -> Passwords {
        let key = [(); 2]
            .map(|()| uuid::Uuid::new_v4().into_bytes())
            .concat()
            .try_into()
            .unwrap_or([0; 32]);
        Passwords {
            key,
            jobs: OnceLock::new(),
            cache: Arc::default(),
        }
    }
}

impl Passwords {
    /// Returns true if the password matches the hash. Rejecting an unknown user takes as long as
    /// rejecting a wrong password.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the client has tried too many wrong passwords.
    pub(super) async fn check(&self, login: Login<'_>) -> Result<bool, PasswordError> {
        // The hash and the username are length-prefixed, so the input is unambiguous.
        let hash = login.hash.unwrap_or(DUMMY_HASH);
        let user = Sha256::new()
            .chain_update(self.key)
            .chain_update(hash.len().to_le_bytes())
            .chain_update(hash);
        let user = user
            .chain_update(login.username.len().to_le_bytes())
            .chain_update(login.username);
        let guess = Guess {
            user: shortened(user.clone()),
            password: shortened(user.chain_update(login.password)),
        };
        loop {
            match self.begin(login, guess)? {
                Progress::Done(is_correct) => return Ok(is_correct),
                Progress::Checking(outcome) => return finished(outcome).await,
                Progress::Behind(outcome) => _ = finished(outcome).await?,
            }
        }
    }

    fn begin(&self, login: Login<'_>, guess: Guess) -> Result<Progress, PasswordError> {
        let mut cache = lock(&self.cache);
        let now = time::now();
        let source = cache.guesses.source(login.client, now);
        // Check the limits first, because otherwise the cache would let a client test any number of
        // guesses.
        match cache.guesses.admit(source, guess, now) {
            GuessDecision::Locked(wait) => return Err(PasswordError::TooManyWrong(wait)),
            GuessDecision::KnownWrong => return Ok(Progress::Done(false)),
            GuessDecision::InFlight(outcome) => return Ok(Progress::Checking(outcome)),
            GuessDecision::Behind(outcome) => return Ok(Progress::Behind(outcome)),
            GuessDecision::Allowed => {}
        }
        let remembered = cache
            .correct
            .get(&guess.user)
            .filter(|(_, until)| *until > now)
            .map(|(password, _)| *password);
        if remembered == Some(guess.password) {
            return Ok(Progress::Done(true));
        }
        let (done, outcome) = watch::channel(None);
        let password = Zeroizing::new(login.password.to_owned());
        let job = Job {
            source,
            guess,
            hash: login.hash.map(str::to_owned),
            password,
            done,
        };
        if self
            .jobs
            .get_or_init(|| start(&self.cache))
            .try_send(job)
            .is_err()
        {
            // The correct password is cached and would have been accepted immediately, so the
            // client can already tell that this guess is wrong.
            if remembered.is_some() {
                cache.guesses.finish(source, guess, false, now);
            }
            return Err(PasswordError::Busy);
        }
        cache.guesses.begin(source, guess, outcome.clone());
        Ok(Progress::Checking(outcome))
    }
}

impl CheckCache {
    fn finish(&mut self, job: &Job, is_correct: bool) {
        let now = time::now();
        self.guesses.finish(job.source, job.guess, is_correct, now);
        if is_correct {
            if self.correct.len() >= USERS_MAX {
                self.correct.retain(|_, (_, until)| *until > now);
            }
            if self.correct.len() >= USERS_MAX {
                self.correct.clear();
            }
            self.correct
                .insert(job.guess.user, (job.guess.password, now + CACHE_TTL));
        }
        job.done.send_replace(Some(is_correct));
    }
}

fn shortened(hasher: Sha256) -> Digest {
    let digest = hasher.finalize();
    std::array::from_fn(|index| digest[index])
}

async fn finished(mut outcome: PendingCheck) -> Result<bool, PasswordError> {
    let found = outcome
        .wait_for(Option::is_some)
        .await
        .map_err(|_| PasswordError::Busy)?;
    Ok(*found == Some(true))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Starts the threads. They exit when the returned sender is dropped.
fn start(cache: &Arc<Mutex<CheckCache>>) -> SyncSender<Job> {
    let (sender, jobs) = sync_channel::<Job>(WAITING_MAX);
    let jobs = Arc::new(Mutex::new(jobs));
    for index in 0..THREADS {
        let jobs = Arc::clone(&jobs);
        let cache = Arc::clone(cache);
        let spawned = std::thread::Builder::new()
            .name(format!("passwords-{index}"))
            .spawn(move || work(&jobs, &cache));
        if let Err(error) = spawned {
            tracing::error!(%error, "cannot start a thread for password checks");
        }
    }
    sender
}

fn work(jobs: &Mutex<Receiver<Job>>, cache: &Mutex<CheckCache>) {
    raftgate_base::priority::lower(NICENESS);
    loop {
        let Ok(job) = lock(jobs).recv() else { return };
        let matches = verify(
            job.password.as_bytes(),
            job.hash.as_deref().unwrap_or(DUMMY_HASH),
        );
        lock(cache).finish(&job, matches && job.hash.is_some());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::policy::guesses::USER_FAILURES_MAX;

    const OFFICE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)));

    fn login<'a>(username: &'a str, password: &'a str, hash: &'a str) -> Login<'a> {
        Login {
            client: OFFICE,
            username,
            password,
            hash: Some(hash),
        }
    }

    #[tokio::test]
    async fn many_users_behind_one_address_log_in_together() {
        let passwords = Passwords::default();
        let hash = bcrypt::hash("secret", 4).unwrap();
        let names: Vec<String> = (0..16).map(|number| format!("user{number}")).collect();
        // A browser sends the same password with every request for a page's resources.
        let checks = names
            .iter()
            .cycle()
            .take(320)
            .map(|name| passwords.check(login(name, "secret", &hash)));
        assert_eq!(join_all(checks).await, [Ok(true); 320]);
        assert_eq!(lock(&passwords.cache).correct.len(), 16);
    }

    #[tokio::test]
    async fn a_repeated_old_password_does_not_lock_out_the_user() {
        let passwords = Passwords::default();
        let hash = bcrypt::hash("secret", 4).unwrap();
        for _ in 0..200 {
            assert_eq!(
                passwords.check(login("team", "old", &hash)).await,
                Ok(false)
            );
        }
        assert_eq!(
            passwords.check(login("team", "secret", &hash)).await,
            Ok(true)
        );
    }

    #[tokio::test]
    async fn parallel_guesses_are_bounded_and_lock_out_only_their_user() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        for client in [OFFICE, None] {
            let passwords = Passwords::default();
            let check = |username, password| {
                passwords.check(Login {
                    client,
                    ..login(username, password, &hash)
                })
            };
            assert_eq!(check("ada", "secret").await, Ok(true));
            let guesses: Vec<String> = (0..25)
                .map(|number| format!("guess{number}"))
                .chain(["secret".to_owned()])
                .collect();
            let results = join_all(guesses.iter().map(|guess| {
                passwords.check(Login {
                    client,
                    ..login("ada", guess, &hash)
                })
            }));
            let results = results.await;
            let (checked, refused) = results.split_at(USER_FAILURES_MAX);
            assert_eq!(checked, [Ok(false); USER_FAILURES_MAX]);
            assert!(
                refused
                    .iter()
                    .all(|result| matches!(result, Err(PasswordError::TooManyWrong(_)))),
                "{refused:?}"
            );
            assert_eq!(check("grace", "secret").await, Ok(true));
            let elsewhere = Login {
                client: "192.0.2.2".parse().ok(),
                ..login("ada", "secret", &hash)
            };
            assert_eq!(passwords.check(elsewhere).await, Ok(true));
        }
    }

    #[tokio::test]
    async fn a_full_queue_allows_no_free_guesses() {
        let (sender, _jobs) = sync_channel(0);
        let hash = bcrypt::hash("secret", 4).unwrap();
        let idle = Passwords::default();
        assert_eq!(idle.check(login("ada", "secret", &hash)).await, Ok(true));
        let busy = Passwords {
            jobs: OnceLock::from(sender),
            ..idle
        };
        assert_eq!(busy.check(login("ada", "secret", &hash)).await, Ok(true));
        for number in 0..USER_FAILURES_MAX {
            for user in ["ada", "grace"] {
                assert_eq!(
                    busy.check(login(user, &number.to_string(), &hash)).await,
                    Err(PasswordError::Busy)
                );
            }
        }
        assert!(matches!(
            busy.check(login("ada", "secret", &hash)).await,
            Err(PasswordError::TooManyWrong(_))
        ));
        assert_eq!(
            busy.check(login("grace", "secret", &hash)).await,
            Err(PasswordError::Busy)
        );
    }

    #[tokio::test]
    async fn an_unknown_user_is_checked_like_any_other() {
        assert!(bcrypt::verify("x", DUMMY_HASH).is_ok());
        assert_eq!(
            Passwords::default()
                .check(Login {
                    hash: None,
                    ..login("ada", "secret", "")
                })
                .await,
            Ok(false)
        );
    }
}
