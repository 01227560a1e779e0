//! Tests certificates, resumption, and the limits on handshakes and connections.

use std::net::UdpSocket;

use quinn::Endpoint;
use raftgate_config::ClientAuth;
use raftgate_model::Kind::Certificate;
use raftgate_testing::wait::{eventually, until};
use rustls::pki_types::CertificateDer;

use super::client::{Client, endpoint, headers, tls};
use super::{bound, enable, gateway, https, serving};
use crate::tests::authority::{Authority, document};
use crate::tests::frames::Outcome::{self, Status};
use crate::tests::gateway::{Backend, Gateway, OK, field};
use crate::tests::http2::block_on;
use crate::tests::secure::{client_with, issue};
use crate::tests::tls_clients::asking;
use crate::{ListenerOptions, bind};

/// Returns true if a new connection is served. A client learns of a refused certificate only after its handshake.
async fn is_served(endpoint: &Endpoint, gateway: &Gateway) -> bool {
    match Client::with(endpoint.clone(), gateway.address, "a.example").await {
        Ok(client) => client.get("/").await == Status(200),
        Err(_) => false,
    }
}

#[test]
fn a_new_client_ca_applies_to_the_next_handshake_and_to_earlier_tickets() {
    let (old, new) = (Authority::another(), Authority::another());
    let backend = Backend::responding(OK);
    let mut gateway = serving(bound(asking(&old, ClientAuth::Require), 1), &backend);
    block_on(async {
        let identities = [&old, &new].map(|it| it.client("ada", "spiffe://a/ada", 3600));
        let [of_old, of_new] =
            identities.map(|it| endpoint(client_with(&[b"h3"], Some(&it), true)));
        for _ in 0..2 {
            assert!(is_served(&of_old, &gateway).await);
            let seen = backend.seen().pop().unwrap().bytes;
            assert!(
                field(&seen, "x-forwarded-client-cert")
                    .unwrap()
                    .contains("spiffe://a/ada")
            );
        }
        assert!(
            !is_served(&of_new, &gateway).await && !is_served(&endpoint(tls()), &gateway).await
        );
        gateway.set_listener(&asking(&new, ClientAuth::Require), true);
        // The workers follow their commands in order, and only this one is awaited.
        let unused = ([127, 0, 0, 1], 0).into();
        gateway.handle.as_mut().unwrap().close(unused).await;
        assert!(!is_served(&of_old, &gateway).await && is_served(&of_new, &gateway).await);
    });
    assert_eq!(backend.seen().len(), 3);
}

#[test]
fn a_ticket_allows_no_early_data() {
    let gateway = gateway(&Backend::responding(OK));
    block_on(async {
        let mut eager = tls();
        eager.enable_early_data = true;
        let endpoint = endpoint(eager);
        assert!(is_served(&endpoint, &gateway).await);
        assert!(
            endpoint
                .connect(gateway.address, "a.example")
                .unwrap()
                .into_0rtt()
                .is_err()
        );
    });
}

#[test]
fn the_server_name_selects_the_live_certificate_and_the_listener() {
    let named = |host: &str| ListenerOptions {
        name: host.into(),
        hostname: Some(host.into()),
        ..https()
    };
    let mut bound = bind(named("a.example"), ([127, 0, 0, 1], 0).into(), 1).unwrap();
    bound.share(named("b.example"));
    enable(&mut bound);
    let mut gateway = serving(bound, &Backend::responding(OK));
    for _ in 0..2 {
        let issued = issue(&["b.example"]);
        gateway.put(&[(Certificate, "b", document("b", &issued, false))]);
        block_on(async {
            let client = Client::with(endpoint(tls()), gateway.address, "b.example")
                .await
                .unwrap();
            let chain = client
                .quic
                .peer_identity()
                .unwrap()
                .downcast::<Vec<CertificateDer<'_>>>()
                .unwrap();
            assert_eq!(chain[0], issued.certificate);
            let own = [
                (":method", "GET"),
                (":scheme", "https"),
                (":authority", "b.example"),
                (":path", "/"),
            ];
            assert_eq!(
                (client.send(&headers(&own)).await, client.get("/").await),
                (Status(200), Status(421))
            );
        });
    }
}

#[test]
fn the_limits_count_the_connections_of_tcp_and_quic_together() {
    let limits = [
        (
            "connections_max",
            ListenerOptions {
                connections_max: 2,
                ..https()
            },
        ),
        (
            "per_address",
            ListenerOptions {
                connections_per_address_max: Some(2),
                ..https()
            },
        ),
    ];
    for (reason, options) in limits {
        let gateway = serving(bound(options, 2), &Backend::responding(OK));
        block_on(async {
            let over_tcp = gateway.connect();
            until("the TCP connection", || {
                gateway.metrics.downstream_connections.get() == 1
            })
            .await;
            let first = Client::connect(gateway.address).await;
            assert_eq!(first.get("/").await, Outcome::Status(200));
            assert!(!is_served(&endpoint(tls()), &gateway).await);
            assert_eq!(
                gateway
                    .metrics
                    .connections_refused
                    .with_label_values(&[reason])
                    .get(),
                1
            );
            drop(over_tcp);
            eventually("room", || async {
                is_served(&endpoint(tls()), &gateway).await.then_some(())
            })
            .await;
        });
    }
}

#[test]
fn clients_that_cannot_prove_their_address_get_no_further_handshakes() {
    let gateway = gateway(&Backend::responding(OK));
    let unfinished = || gateway.metrics.downstream_connections.get();
    block_on(async {
        // This socket passes on the first packets of clients, and discards the responses.
        let one_way = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (flooder, sender) = (endpoint(tls()), UdpSocket::bind("127.0.0.1:0").unwrap());
        let mut attempts = Vec::new();
        let mut packet = [0; 2000];
        for _ in 0..400 {
            attempts.push(
                flooder
                    .connect(one_way.local_addr().unwrap(), "a.example")
                    .unwrap(),
            );
            one_way.readable().await.unwrap();
            while let Ok(length) = one_way.try_recv(&mut packet) {
                sender.send_to(&packet[..length], gateway.address).unwrap();
            }
        }
        until("256 handshakes", || unfinished() >= 256).await;
        let client = Client::connect(gateway.address).await;
        assert_eq!(client.get("/").await, Status(200));
        assert!(unfinished() <= 257, "{}", unfinished());
    });
}
