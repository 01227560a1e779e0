//! Obtains and renews certificates from ACME CAs (RFC 8555), on the leader.
//!
//! ```text
//! table: wanted certificates -> planner -> job -> CA
//!                                  |        |
//!                                  +--------+-> status documents -> log -> every node's table
//! ```
//!
//! Each step is written to the log before the CA sees it: the time of the next attempt, then the
//! order with its key and challenges, then the chain. Every node therefore responds to challenges,
//! and a new leader continues an order and keeps the back-off. A failure only changes a schedule,
//! so it never affects a certificate in use. Handshakes never cause orders.
//!
//! | module | purpose |
//! |---|---|
//! | `planner` | starts the jobs that are due, and removes documents that are no longer needed |
//! | `timing` | computes back-offs and renewal times |
//! | `job` | one attempt: the account, the order, and the record of its result |
//! | `order` | takes an order from its challenges to its certificate |
//! | `dns` | publishes the records of DNS-01 |
//! | `http` | connects `instant-acme` to our HTTP client |

mod dns;
mod failure;
mod http;
mod job;
mod order;
mod planner;
mod timing;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use self::failure::Failure;
use self::planner::Planner;
use crate::controller::{Controller, ControllerThread, Leadership, WriteError};
use crate::model::acme::SealedCopies;
use crate::model::spec::Secret;
use crate::model::{Kind, Status, Timestamp};
use crate::observe::Metrics;
use crate::raft::Node;
use crate::secrets::SecretLocation;
use crate::table::Live;
use crate::table::acme::{Issuer, open_copies, secret_location};

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the thread that orders certificates while `node` is the leader.
pub fn start(node: Node, live: Arc<Live>, metrics: Metrics) -> io::Result<ControllerThread> {
    ControllerThread::start(node, || AcmeController { live, metrics })
}

struct AcmeController {
    live: Arc<Live>,
    metrics: Metrics,
}

impl Controller for AcmeController {
    const NAME: &'static str = "acme";

    async fn run(&self, leader: Leadership) {
        let context = Context {
            leader,
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            registration: Semaphore::new(1),
        };
        Planner::new(Rc::new(context)).run().await;
    }
}

/// The access to the cluster that the planner and its jobs share.
struct Context {
    leader: Leadership,
    live: Arc<Live>,
    metrics: Metrics,
    /// The permit to create an account, so that concurrent jobs share one.
    registration: Semaphore,
}

impl Context {
    fn status(&self) -> Status {
        self.leader.states().borrow().status().clone()
    }

    async fn write(&self, documents: Vec<(String, Option<Bytes>)>) -> Result<(), WriteError> {
        self.leader.write_status(documents, WRITE_TIMEOUT).await
    }

    /// Encrypts the secret of the status document `key`.
    fn seal(&self, key: &str, secret: &str) -> Result<SealedCopies, Failure> {
        let sealed = self.live.keyring().seal(secret_location(key), secret, None);
        let describe = |error| Failure::interrupted(format!("cannot store a private key: {error}"));
        Ok(vec![sealed.map_err(describe)?])
    }

    /// Decrypts the secret of the status document `key`, unless this node lacks the key.
    fn open(&self, key: &str, copies: &SealedCopies) -> Option<Zeroizing<String>> {
        let plain = open_copies(&self.live.keyring(), key, copies).ok()?;
        Some(String::from_utf8_lossy(&plain).into_owned().into())
    }

    /// Decrypts the secret at `field` of an issuer.
    fn secret(
        &self,
        issuer: &Issuer,
        field: &str,
        secret: &Secret,
    ) -> Result<Zeroizing<String>, Failure> {
        let location = SecretLocation {
            kind: Kind::AcmeIssuer,
            name: &issuer.name,
            field,
        };
        let Secret::Sealed(sealed) = secret else {
            return Err(Failure::interrupted(format!("/{field} is not stored")));
        };
        let plain = self.live.keyring().open(location, sealed);
        let plain = plain.map_err(|error| Failure::interrupted(format!("/{field}: {error}")))?;
        Ok(String::from_utf8_lossy(&plain).trim().to_owned().into())
    }
}

fn now() -> Timestamp {
    Timestamp::of(SystemTime::now())
}
