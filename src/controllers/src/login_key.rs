//! Creates the key of the login cookies, and encrypts it again after a change of the sealing key.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raftgate_base::task::Task;
use raftgate_identity::secrets::random_bytes;
use raftgate_identity::secrets::rotation::update_copies;
use raftgate_model::Status;
use raftgate_model::Stored as _;
use raftgate_model::login::{KEY_ID, LoginKey};
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership};
use raftgate_table::Live;
use raftgate_table::acme::{open_copies, secret_location};
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use crate::reseal::common_key;

/// The minimum time between two checks.
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum time between two checks, and so between retries of a failed write.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which a key that the leader cannot decrypt is replaced, which ends all sessions.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the task that maintains the key while `node` is the leader.
pub fn task(node: Node, live: Arc<Live>) -> Task {
    controller::task(node.clone(), || Keeper { node, live })
}

struct Keeper {
    node: Node,
    live: Arc<Live>,
}

impl Controller for Keeper {
    const NAME: &'static str = "login-key";

    async fn run(&self, leader: Leadership) {
        let mut published = self.live.published();
        let mut keys_added = self.live.keyring().added();
        let replace_at = Instant::now() + REPLACE_AFTER;
        let changed = || {
            self.changed(
                leader.states().borrow().status(),
                Instant::now() > replace_at,
            )
        };
        loop {
            published.mark_unchanged();
            // The empty write applies a key that an earlier leader has committed.
            let exists = self.live.load().login_key().is_some();
            if (exists || self.live.load().has_logins())
                && changed().is_some()
                && leader.write_status(Vec::new(), WRITE_TIMEOUT).await.is_ok()
                && let Some(key) = changed()
                && let Err(error) = leader
                    .write_status(vec![key.put(KEY_ID)], WRITE_TIMEOUT)
                    .await
            {
                tracing::debug!(%error, "failed to write the key for logins");
            }
            sleep(PAUSE).await;
            tokio::select! {
                Ok(()) = published.changed() => {}
                Ok(()) = keys_added.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }
}

impl Keeper {
    /// Returns the document to write, unless the stored one has the copies that the members need.
    fn changed(&self, status: &Status, may_replace: bool) -> Option<LoginKey> {
        let keyring = self.live.keyring();
        let key = LoginKey::key(KEY_ID);
        let mut copies = LoginKey::read(status, KEY_ID)
            .map(|it| it.copies)
            .unwrap_or_default();
        let secret = match open_copies(&keyring, &key, &copies) {
            Ok(secret) => Zeroizing::new(String::from_utf8_lossy(&secret).into_owned()),
            Err(_) if copies.is_empty() || may_replace => {
                copies.clear();
                Zeroizing::new(STANDARD.encode(random_bytes::<32>().ok()?))
            }
            Err(_) => return None,
        };
        let copy = keyring.seal(secret_location(&key), &secret, None).ok()?;
        let is_sole = common_key(&self.node, &keyring).as_ref() == Some(&copy.key_id);
        update_copies(&mut copies, copy, is_sole).then_some(LoginKey { copies })
    }
}
