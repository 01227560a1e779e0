//! Sends a large message for as long as its bytes flow.
//!
//! A ping would queue behind such a message, and time out on a narrow link. The message therefore
//! gets a connection of its own, without pings. Three things end a transfer that does not flow: the
//! receiver closes a connection on which nothing arrives, the sender checks on the control
//! connection that the receiver is alive, and a generous deadline covers the rest.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::pb::peer::HelloRequest;
use raftgate_base::pb::peer::peer_client::PeerClient;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::transport::FIRST_CALL_TIMEOUT;
use super::{CallError, PING_INTERVAL, PING_TIMEOUT, Peer, call, client, endpoint, slowdown};

/// The size of the largest message that shares a connection with others.
pub(crate) const SMALL_BYTES_MAX: usize = 16 * 1024;
/// The rate of the slowest supported link.
const BYTES_PER_SECOND_MIN: u32 = 8 * 1024;
/// The time for which a connection can be reused. Later, the receiver's ping could cross the message.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The connection of the last successful transfer, and the time of its end.
#[derive(Debug, Default)]
pub(super) struct Spare(Mutex<Option<(PeerClient<Channel>, Instant)>>);

impl Spare {
    fn slot(&self) -> MutexGuard<'_, Option<(PeerClient<Channel>, Instant)>> {
        self.0.lock()
    }
}

/// Returns the time that `byte_count` bytes need on the slowest link.
pub(super) fn time_for(byte_count: u64) -> Duration {
    Duration::from_secs(byte_count) / BYTES_PER_SECOND_MIN
}

impl Peer {
    /// Makes a call on a connection of its own, which is closed if the call fails or is cancelled.
    pub(crate) async fn call_large<T, F>(
        &self,
        limit: Duration,
        send: impl FnOnce(PeerClient<Channel>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + limit;
        let spare = self.spare.slot().take();
        let client = match spare {
            Some((client, since)) if since.elapsed() < IDLE_MAX => client,
            _ => Box::pin(self.connect(limit.min(FIRST_CALL_TIMEOUT))).await?,
        };
        let response = tokio::select! {
            biased;
            response = call(deadline - Instant::now(), Box::pin(send(client.clone()))) => response?,
            silence = Box::pin(self.fall_silent()) => return Err(CallError::Timeout(silence)),
        };
        // There may be hundreds of learners.
        if !self.is_relaxed {
            *self.spare.slot() = Some((client, Instant::now()));
        }
        Ok(response)
    }

    /// Opens a connection, and makes a small call. The receiver watches a connection only after that.
    async fn connect(&self, limit: Duration) -> Result<PeerClient<Channel>, CallError> {
        let mut client = client(self.dialer.channel(endpoint(&self.address)?, self.node).0);
        let greeted = call(limit, client.hello(HelloRequest::default())).await;
        greeted.map_err(|error| CallError::NotSent(format!("no connection: {error}")))?;
        Ok(client)
    }

    /// Waits until the peer has not responded for some time, and returns that time.
    async fn fall_silent(&self) -> Duration {
        let ping_timeout = self
            .timing
            .for_ping(self.node.unwrap_or_default(), PING_TIMEOUT);
        let limit = 2 * (PING_INTERVAL + PING_TIMEOUT) * slowdown(self.is_relaxed);
        let limit = limit.max(2 * (PING_INTERVAL + ping_timeout));
        let next_response = || async {
            loop {
                sleep(PING_INTERVAL).await;
                if self.control().hello(HelloRequest::default()).await.is_ok() {
                    return;
                }
            }
        };
        while timeout(limit, next_response()).await.is_ok() {}
        limit
    }
}
