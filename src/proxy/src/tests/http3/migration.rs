//! Tests the address of a client whose connection moves.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raftgate_model::Kind::Policy;

use super::client::Client;
use crate::tests::clock::run_clock;
use crate::tests::frames::Outcome::Status;
use crate::tests::gateway::{Backend, Gateway, OK, field};
use crate::tests::http2::block_on;

/// Starts a gateway that admits only 127.0.0.2.
fn office(backend: &Backend) -> Gateway {
    let mut gateway = super::gateway(backend);
    gateway.put_yaml(
        Policy,
        "office",
        "{listeners: ['*'], addresses: {allow: [127.0.0.2]}}",
    );
    gateway
}

#[test]
fn the_new_address_counts() {
    let backend = Backend::responding(OK);
    let gateway = office(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        assert_eq!(client.get("/").await, Status(403));
        let _running = run_clock();
        for (address, status) in [("127.0.0.2:0", 200), ("127.0.0.3:0", 403)] {
            client
                .endpoint
                .rebind(UdpSocket::bind(address).unwrap())
                .unwrap();
            assert_eq!(client.get("/").await, Status(status));
        }
    });
    assert_eq!(
        field(&backend.seen()[0].bytes, "x-forwarded-for"),
        Some("127.0.0.2")
    );
}

#[test]
fn an_address_at_which_the_client_receives_nothing_does_not_count() {
    let backend = Backend::responding(OK);
    let gateway = office(&backend);
    let target = gateway.address;
    block_on(async {
        let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let forged = tokio::net::UdpSocket::bind("127.0.0.2:0").await.unwrap();
        let address = relay.local_addr().unwrap();
        let is_forging = Arc::new(AtomicBool::new(false));
        let forges = Arc::clone(&is_forging);
        tokio::spawn(async move {
            let mut packet = [0; 2048];
            let mut challenge = [0; 2048];
            let mut challenges = 0;
            let mut client = address;
            loop {
                let (length, sender) = tokio::select! {
                    received = relay.recv_from(&mut packet) => received.unwrap(),
                    _ = forged.recv(&mut challenge) => {
                        challenges += 1;
                        continue;
                    }
                };
                if sender == target {
                    relay.send_to(&packet[..length], client).await.unwrap();
                    continue;
                }
                client = sender;
                let is_forged = forges.load(Ordering::SeqCst) && challenges < 2;
                let socket = if is_forged { &forged } else { &relay };
                socket.send_to(&packet[..length], target).await.unwrap();
            }
        });
        let client = Client::connect(address).await;
        assert_eq!(client.get("/").await, Status(403));
        let _running = run_clock();
        is_forging.store(true, Ordering::SeqCst);
        assert_eq!(client.get("/").await, Status(403));
    });
    assert_eq!(backend.seen(), []);
}
