//! Creates the secret with which all nodes authenticate sessions.

use std::time::Duration;

use bytes::Bytes;
use raftgate_identity::secrets::random_bytes;
use raftgate_model::State;
use raftgate_model::spec::SESSION_KEY;

use super::{Controller, Leadership};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the secret as soon as the cluster accepts writes, so that it is there before the
/// first route that needs it.
pub struct SessionKey;

impl Controller for SessionKey {
    const NAME: &'static str = "session-key";

    async fn run(&self, leader: Leadership) {
        let mut states = leader.states();
        let is_missing = |state: &State| state.status().get(SESSION_KEY).is_none();
        while states.wait_for(State::is_current).await.is_ok() {
            if !is_missing(&states.borrow()) {
                // Nothing removes the key, so later writes need not wake this thread.
                return std::future::pending().await;
            }
            // An earlier leader's key may be committed but not applied yet.
            let is_current = leader.write_status(Vec::new(), WRITE_TIMEOUT).await.is_ok();
            if is_current
                && is_missing(&states.borrow().clone())
                && let Ok(key) = random_bytes::<16>()
            {
                let key = Bytes::copy_from_slice(&key);
                let documents = vec![(SESSION_KEY.to_owned(), Some(key))];
                if let Err(error) = leader.write_status(documents, WRITE_TIMEOUT).await {
                    tracing::debug!(%error, "failed to write the key for sessions");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
