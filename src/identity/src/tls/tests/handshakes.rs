//! Tests which handshakes succeed and how failures are classified.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftgate_model::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::tls::pki::Pki;
use crate::tls::{HandshakeError, PeerTls};

/// A timeout that no handshake reaches.
const LONG: Duration = Duration::from_secs(30);

/// Runs a handshake and returns the results of both sides. After the handshake, the server is the
/// first to send data.
async fn handshake(
    server: Arc<PeerTls>,
    client: &PeerTls,
    host: &str,
    node: Option<NodeId>,
) -> (Result<NodeId, HandshakeError>, Result<(), HandshakeError>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let (mut stream, node) = server.accept(stream, LONG).await?;
        stream.write_all(b"settings").await.unwrap();
        // Keep the connection open until the client is done.
        drop(stream.read_u8().await);
        Ok(node)
    });
    let stream = TcpStream::connect(address).await.unwrap();
    let connected = match client.connect(stream, host, node, LONG).await {
        Err(error) => Err(error),
        Ok(mut stream) => {
            let mut bytes = [0; 8];
            stream.read_exact(&mut bytes).await.unwrap();
            assert_eq!(
                &bytes, b"settings",
                "the bytes that `connect` waited for are not consumed"
            );
            Ok(())
        }
    };
    (accepting.await.unwrap(), connected)
}

#[tokio::test]
async fn peers_verify_the_ca_host_and_node_id() {
    let pki = Pki::new();
    let other = Pki::new();
    let one = Arc::new(pki.peer(1));
    let two = pki.peer(2);
    let (accepted, connected) = handshake(Arc::clone(&one), &two, "127.0.0.1", Some(1)).await;
    assert_eq!((accepted.unwrap(), connected.unwrap()), (2, ()));
    let (accepted, connected) = handshake(Arc::clone(&one), &two, "127.0.0.1", None).await;
    assert_eq!((accepted.unwrap(), connected.unwrap()), (2, ()));

    // The node at this address is not the expected one.
    let (_, connected) = handshake(Arc::clone(&one), &two, "127.0.0.1", Some(3)).await;
    assert!(
        connected
            .unwrap_err()
            .to_string()
            .contains("is for node 1, but node 3 was expected")
    );

    // The certificate does not name the host. Brackets around an IPv6 address are ignored.
    for host in ["127.0.0.2", "gate.example", "[::1]", "::1"] {
        let (accepted, connected) = handshake(Arc::clone(&one), &two, host, Some(1)).await;
        let refused = connected.unwrap_err();
        assert!(
            refused.reason() == "certificate" && refused.to_string().contains("not valid for name"),
            "{host}: {refused}"
        );
        assert_eq!(accepted.unwrap_err().reason(), "alert", "{host}");
    }

    // The two sides use different CAs.
    let stranger = other.peer(2);
    let (accepted, connected) = handshake(Arc::clone(&one), &stranger, "127.0.0.1", Some(1)).await;
    assert!(
        connected
            .unwrap_err()
            .to_string()
            .contains("is not signed by a CA that this side trusts")
    );
    assert_eq!(accepted.unwrap_err().reason(), "alert");

    // The client trusts the cluster's CA but has a certificate from another one. Its handshake
    // completes before the server rejects it.
    let mut files = other.node("test", 2, &["127.0.0.1"]);
    files.ca = pki.path("ca.pem");
    let half = PeerTls::load(files, "test").unwrap();
    let (accepted, connected) = handshake(Arc::clone(&one), &half, "127.0.0.1", Some(1)).await;
    assert!(
        accepted
            .unwrap_err()
            .to_string()
            .contains("is not signed by a CA that this side trusts")
    );
    assert!(
        matches!(
            connected,
            Err(HandshakeError::Alert(_) | HandshakeError::Broken(_))
        ),
        "{connected:?}"
    );

    // A node that belongs to another cluster but uses the same CA.
    let blue = PeerTls::load(pki.node("blue", 2, &["127.0.0.1"]), "blue").unwrap();
    let (accepted, connected) = handshake(one, &blue, "127.0.0.1", Some(1)).await;
    assert!(
        accepted
            .unwrap_err()
            .to_string()
            .contains("is for raftgate://blue/node/2")
    );
    assert!(connected.is_err());
}

#[tokio::test]
async fn an_admin_client_is_not_accepted_as_a_peer() {
    let pki = Pki::new();
    let one = pki.peer(1);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = crate::tls::client_config(&pki.client(Some("alice"))).unwrap();
    let client = tokio::spawn(async move {
        let stream = TcpStream::connect(address).await.unwrap();
        let name = "127.0.0.1".try_into().unwrap();
        let mut stream = tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await?;
        stream.read_u8().await
    });
    let (stream, _) = listener.accept().await.unwrap();
    let refused = one.accept(stream, LONG).await.unwrap_err();
    assert!(
        refused.to_string().contains("does not identify a node"),
        "{refused}"
    );
    assert!(client.await.unwrap().is_err());
}

#[tokio::test]
async fn handshake_failures_are_classified() {
    let pki = Pki::new();
    let one = Arc::new(pki.peer(1));
    for (bytes, limit, expected) in [
        (&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], LONG, "clear_text"),
        (b"GET / HTTP/1.1\r\n\r\n", LONG, "clear_text"),
        (b"\x16\x03\x01\x00\x05hello", LONG, "protocol"),
        (b"", Duration::from_millis(50), "deadline"),
        (b"\x16\x03", Duration::from_millis(50), "deadline"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        client.write_all(bytes).await.unwrap();
        let refused = one.accept(stream, limit).await.unwrap_err();
        assert_eq!(refused.reason(), expected, "{bytes:?}: {refused}");
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(TcpStream::connect(address).await.unwrap());
    let (stream, _) = listener.accept().await.unwrap();
    assert_eq!(
        one.accept(stream, LONG).await.unwrap_err().reason(),
        "broken"
    );

    // A server that responds in cleartext, and one that stays silent.
    for (bytes, limit, expected) in [
        (
            &b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"[..],
            LONG,
            "clear_text",
        ),
        (b"", Duration::from_millis(50), "deadline"),
    ] {
        let stream = TcpStream::connect(address).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(bytes).await.unwrap();
        let refused = one
            .connect(stream, "127.0.0.1", None, limit)
            .await
            .unwrap_err();
        assert_eq!(refused.reason(), expected, "{bytes:?}: {refused}");
    }
}

#[tokio::test]
async fn an_expired_certificate_is_rejected_with_that_reason() {
    let pki = Pki::new();
    let files = pki.sign(
        "node2",
        crate::tls::Subject::Node {
            cluster: "test",
            id: 2,
            hosts: &["127.0.0.1".to_owned()],
        },
        0,
    );
    let expired = PeerTls::load(files, "test").unwrap();
    // The certificate expires at the end of the second in which it was created.
    let ends =
        UNIX_EPOCH + Duration::from_secs(u64::try_from(expired.validity().ends_at).unwrap() + 1);
    while SystemTime::now() <= ends {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(
        expired
            .validity()
            .concern(SystemTime::now())
            .is_some_and(|concern| concern.contains("expired at"))
    );
    let (accepted, connected) = handshake(Arc::new(pki.peer(1)), &expired, "127.0.0.1", None).await;
    let refused = accepted.unwrap_err();
    assert!(
        refused.reason() == "certificate" && refused.to_string().contains("has expired"),
        "{refused}"
    );
    assert!(connected.is_err());
}
