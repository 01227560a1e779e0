//! Addresses that no other test can take.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};

use socket2::{Domain, Socket, Type};

/// Reserves a port of 127.0.0.1 until the process ends, for a server that cannot bind port 0 or
/// that restarts. The server must set `SO_REUSEADDR`. While none listens, connections are refused.
///
/// A port that was released instead could be given to another socket at any time.
pub fn reserve_port() -> SocketAddr {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    socket.bind(&any_port.into()).unwrap();
    // For servers with one socket per worker. Before the bind, it would allow a port that is in use.
    socket.set_reuse_port(true).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    std::mem::forget(socket);
    address
}

/// A loopback subnet that no other test uses, even in another process, so its ports can be fixed.
#[derive(Debug)]
pub struct Subnet {
    prefix: String,
    _claim: TcpListener,
}

impl Subnet {
    /// Reserves a subnet until the result is dropped.
    pub fn claim() -> Subnet {
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        for _ in 0..16_384 {
            // The process ID and a counter make collisions in 127.(64-127).(0-255) rare.
            let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
            let number = std::process::id() as usize * 16 + attempt;
            let prefix = format!("127.{}.{}", 64 + (number >> 8) % 64, number % 256);
            if let Ok(claim) = TcpListener::bind(format!("{prefix}.254:7080")) {
                return Subnet {
                    prefix,
                    _claim: claim,
                };
            }
        }
        panic!("no subnet of loopback is free");
    }

    /// Returns the address that ends in `number`.
    pub fn host(&self, number: usize) -> String {
        format!("{}.{number}", self.prefix)
    }
}
