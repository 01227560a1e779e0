//! Tests HTTP/3. `repeated` runs the tests of other modules through `relay`, and `http2_inputs::over_http3`
//! has their malformed requests.

pub(super) mod client;
mod connections;
mod handshakes;
mod inputs;
mod migration;
mod relay;
mod repeated;

use std::cell::Cell;
use std::net::{SocketAddr, UdpSocket};

use raftgate_config::ListenerTlsConfig;
use raftgate_model::Kind::{Certificate, Route, Service};
use raftgate_model::spec::ListenerRole;
use raftgate_observe::RequestSinks;
use raftgate_table::OpenListener;

pub(super) use self::relay::relay;

use super::authority::document;
use super::gateway::{Backend, Gateway, route_to, service};
use super::secure;
use crate::{BoundListener, ListenerOptions, bind};

thread_local! {
    static IS_RELAYED: Cell<bool> = const { Cell::new(false) };
}

/// Returns true if the plaintext clients of this thread's test reach their gateways over HTTP/3.
pub(super) fn is_relayed() -> bool {
    IS_RELAYED.get()
}

/// Makes the plaintext clients of this thread reach the gateways that it starts over HTTP/3.
pub(super) fn use_relay() {
    IS_RELAYED.set(true);
}

/// Returns the role of a listener, with or without HTTP/3.
fn role(options: &ListenerOptions, address: SocketAddr, role: ListenerRole) -> OpenListener {
    OpenListener::new(&options.name, address, options.hostname.clone(), role)
}

fn with_http3(http3: bool) -> ListenerRole {
    ListenerRole {
        http3,
        ..ListenerRole::default()
    }
}

/// Switches HTTP/3 on. The listeners move to their own address, because a port that is free for TCP may
/// be in use for UDP, by a client or by an earlier gateway that is still draining. A UDP socket on a wildcard
/// address occupies its port there too, so the port must be free for both protocols.
pub(super) fn enable(bound: &mut BoundListener) {
    use std::sync::atomic::{AtomicU16, Ordering};

    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let address = SocketAddr::from(([127, 3, high, low], 0));
    let mut moved = (0..100)
        .map(|_| bind(bound.options.clone(), address, bound.sockets.len()).unwrap())
        .find(|candidate| UdpSocket::bind(candidate.address()).is_ok())
        .unwrap();
    let all = std::iter::once(&bound.options).chain(&bound.sharing);
    let roles = all.map(|options| {
        let former = bound.roles.iter().find(|it| it.name() == options.name);
        let former = former.map(|it| it.role.clone()).unwrap_or_default();
        role(
            options,
            moved.address(),
            ListenerRole {
                http3: true,
                ..former
            },
        )
    });
    moved.set_roles(roles.collect());
    moved.sharing.clone_from(&bound.sharing);
    *bound = moved;
}

fn https() -> ListenerOptions {
    secure::listener(&ListenerTlsConfig::default())
}

fn bound(options: ListenerOptions, workers: usize) -> BoundListener {
    let mut bound = bind(options, ([127, 0, 0, 1], 0).into(), workers).unwrap();
    enable(&mut bound);
    bound
}

/// Starts a gateway that routes every request to `backend`.
fn serving(bound: BoundListener, backend: &Backend) -> Gateway {
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", route_to("s")),
        (
            Certificate,
            "a",
            document("a", &secure::issue(&["a.example"]), true),
        ),
    ];
    Gateway::serving(bound, &documents, RequestSinks::default())
}

/// Starts a gateway with HTTP/3, one worker and the default settings.
pub(super) fn gateway(backend: &Backend) -> Gateway {
    serving(bound(https(), 1), backend)
}

impl Gateway {
    /// Replaces the listener, as a reload does.
    fn set_listener(&mut self, options: &ListenerOptions, http3: bool) {
        let roles = [role(options, self.address, with_http3(http3))].into();
        self.handle
            .as_mut()
            .unwrap()
            .set_with_roles(self.address, options, &[], &roles);
    }
}
