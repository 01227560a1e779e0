//! Finds the address of a client whose connection has moved (RFC 9000 §9).
//!
//! quinn reports the new address as soon as a packet claims it, which any client can forge. It does
//! not report the end of the validation, but it puts a PATH_CHALLENGE into every packet until then.
//! A packet that leaves without one therefore proves the address.

use std::net::IpAddr;
use std::time::Duration;

use quinn::{Connection, SendStream};
use tokio::time::{sleep, timeout};

/// An empty frame of a type that clients must ignore (RFC 9114 §7.2.8).
const RESERVED_FRAME: [u8; 2] = [0x21, 0];
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the address from which the client claims to send.
pub(super) fn claimed_address(quic: &Connection) -> IpAddr {
    quic.remote_address().ip().to_canonical()
}

/// Waits until the client's address is validated. `response` must not have started.
pub(super) async fn validated_address(
    quic: &Connection,
    response: &mut SendStream,
) -> Option<IpAddr> {
    let observe = async {
        loop {
            let before = quic.stats().frame_tx;
            let address = claimed_address(quic);
            response.write_all(&RESERVED_FRAME).await.ok()?;
            sleep(POLL_INTERVAL).await;
            let after = quic.stats().frame_tx;
            if after.stream > before.stream
                && after.path_challenge == before.path_challenge
                && claimed_address(quic) == address
            {
                return Some(address);
            }
        }
    };
    timeout(TIMEOUT, observe).await.ok()?
}
