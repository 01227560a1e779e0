//! Obtains and renews certificates from ACME CAs (RFC 8555), on the leader.
//!
//! ```text
//! table: wanted certificates -> plan -> job -> CA
//!                                |       |
//!                                +-------+-> status documents -> log -> every node's table
//! ```
//!
//! Each step is written to the log before the CA sees it: the time of the next attempt, then the
//! order with its key and challenges, then the chain. Every node therefore responds to challenges,
//! and a new leader continues an order and keeps the back-off. A failure only changes a schedule,
//! so it never affects a certificate in use. Handshakes never cause orders.
//!
//! | module | purpose |
//! |---|---|
//! | `planner` | the loop that runs each plan, and reseals secrets |
//! | `plan` | chooses the work that is due, and the documents that are no longer needed |
//! | `work` | records the start and the result of an attempt |
//! | `timing` | computes back-offs and renewal times |
//! | `limit` | finds out whom a rate limit affects |
//! | `lost` | finds the certificates whose key is lost |
//! | `job` | one attempt, from a new order to a verified certificate |
//! | `account` | creates and opens accounts |
//! | `precheck` | checks a new host's DNS records before its order |
//! | `order` | takes an order from its challenges to its certificate |
//! | `dns` | publishes the records of DNS-01 |
//! | `http` | connects `instant-acme` to our HTTP client |

mod account;
mod dns;
mod failure;
mod http;
mod job;
mod limit;
mod lost;
mod order;
mod plan;
mod planner;
mod precheck;
#[cfg(test)]
mod simulation;
mod timing;
mod work;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock::now;
use raftgate_base::task::Task;
use raftgate_config::Settings;
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::acme::SealedCopies;
use raftgate_model::spec::{Secret, ServiceTls};
use raftgate_model::{Kind, Status, Timestamp};
use raftgate_observe::Metrics;
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership, WriteError};
use raftgate_table::Live;
use raftgate_table::acme::{Issuer, open_copies, secret_location};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zeroize::Zeroizing;

use self::failure::Failure;
use self::http::Sender;
use self::planner::Planner;
use self::work::Changes;

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the task that orders certificates while `node` is the leader.
pub fn task(node: Node, live: Arc<Live>, metrics: Metrics, settings: Settings) -> Task {
    controller::task(node.clone(), || AcmeController {
        node,
        live,
        metrics,
        settings,
    })
}

struct AcmeController {
    node: Node,
    live: Arc<Live>,
    metrics: Metrics,
    settings: Settings,
}

impl Controller for AcmeController {
    const NAME: &'static str = "acme";

    async fn run(&self, leader: Leadership) {
        let context = Context {
            leader,
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            settings: self.settings.clone(),
            turns: RefCell::default(),
            identities: RefCell::default(),
        };
        Planner::new(Rc::new(context), self.node.clone())
            .run()
            .await;
    }
}

/// The access to the cluster that the planner and its jobs share.
struct Context {
    leader: Leadership,
    live: Arc<Live>,
    metrics: Metrics,
    settings: Settings,
    /// The permits for the accounts and DNS records that jobs are changing.
    turns: RefCell<BTreeMap<String, Arc<Semaphore>>>,
    /// The names of each CA in CAA records, with the time at which they were read.
    identities: RefCell<BTreeMap<String, (Timestamp, Vec<String>)>>,
}

impl Context {
    fn status(&self) -> Status {
        self.leader.states().borrow().status().clone()
    }

    async fn write(&self, documents: Changes) -> Result<(), WriteError> {
        self.leader.write_status(documents, WRITE_TIMEOUT).await
    }

    fn sender(&self, issuer: &Issuer, tls: &Arc<ServiceTls>) -> Sender {
        Sender::new(issuer, tls, &self.live, self.settings.clone())
    }

    /// Waits until no other job uses the account or DNS record with this name.
    async fn turn(&self, name: &str) -> Option<OwnedSemaphorePermit> {
        let semaphore = {
            let mut turns = self.turns.borrow_mut();
            turns.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let entry = turns.entry(name.to_owned());
            Arc::clone(entry.or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        semaphore.acquire_owned().await.ok()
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
