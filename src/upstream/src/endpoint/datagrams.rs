//! Opens the socket through which one UDP flow reaches an endpoint.
//!
//! An open socket says nothing about the endpoint, so it is not recorded in the endpoint's health.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use raftgate_base::descriptors;
use socket2::{Domain, Socket, Type};
use tokio::time::timeout;

use super::Endpoint;
use crate::addresses::Target;
use crate::error::SendFailure;

impl Endpoint {
    /// Returns a socket that is connected to the endpoint, and the endpoint's address.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint's name has no address within `lookup_timeout`, or if the system refuses the socket.
    pub async fn open_for_flow(
        &self,
        lookup_timeout: Duration,
    ) -> Result<(UdpSocket, SocketAddr), SendFailure> {
        let address = match &self.target {
            Target::Address(address) | Target::Resolved(address, _) => Ok(*address),
            Target::Name(name, port) => {
                let found = Box::pin(timeout(lookup_timeout, name.resolved()))
                    .await
                    .map_err(|_| self.not_in_time())?;
                let found = found.map_err(|source| SendFailure::Resolve {
                    address: self.label.clone(),
                    source,
                })?;
                let closed = found
                    .iter()
                    .position(|ip| Some(*ip) == self.closed_address.get());
                found
                    .iter()
                    .cycle()
                    .nth(closed.map_or(0, |index| index + 1))
                    .map(|ip| (*ip, *port).into())
                    .ok_or(io::ErrorKind::NotFound.into())
            }
            Target::Socket(_) => Err(io::ErrorKind::Unsupported.into()),
        };
        let open = |address: SocketAddr| {
            let socket = Socket::new(
                Domain::for_address(address),
                Type::DGRAM.nonblocking(),
                None,
            )?;
            if descriptors::is_kept_from_clients(&socket) {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            socket.connect(&address.into())?;
            Ok((socket.into(), address))
        };
        let opened = address
            .and_then(open)
            .map_err(|source| self.not_connected(source));
        self.counted(&opened);
        opened
    }

    /// Makes further flows use the next address of the endpoint's name, if it has several.
    pub fn note_closed_port(&self, address: SocketAddr) {
        self.closed_address.set(Some(address.ip()));
    }

    /// Returns true if the endpoint has left its service, or has been replaced by one with other settings.
    pub fn is_replaced(&self) -> bool {
        self.is_retired.get()
    }
}
