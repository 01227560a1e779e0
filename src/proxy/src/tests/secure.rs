//! TLS helpers for tests: certificates, clients, and a relay that adds TLS for plaintext clients.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, LazyLock};

use raftgate_config::ListenerTlsConfig;
use rcgen::{CertificateParams, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
    StreamOwned,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

use super::authority::{Authority, Issued};
use super::gateway::read_message;
use crate::{BoundListener, ListenerOptions, Tls};

/// The ALPN IDs of HTTP/2 and HTTP/1.1.
pub(super) const HTTP2: &[u8] = b"h2";
pub(super) const HTTP1: &[u8] = b"http/1.1";

static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::new("tests"));

/// Issues a server certificate from the CA that [`client`] trusts.
pub(super) fn issue(hosts: &[&str]) -> Issued {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    AUTHORITY.issue(&CertificateParams::new(hosts).unwrap())
}

/// Issues a server certificate for an existing PKCS#8 key.
pub(super) fn issue_for(key: &str, host: &str) -> Issued {
    AUTHORITY.issue_for(
        KeyPair::from_pem(key).unwrap(),
        &CertificateParams::new([host.to_owned()]).unwrap(),
    )
}

/// Returns the options of a TLS listener.
pub(super) fn listener(config: &ListenerTlsConfig) -> ListenerOptions {
    ListenerOptions {
        tls: Some(Tls::new(config, true).unwrap()),
        ..ListenerOptions::default()
    }
}

// ---- clients

/// Builds a client configuration that trusts the test CA and offers these protocols.
pub(super) fn client(protocols: &[&[u8]]) -> ClientConfig {
    client_with(protocols, None, true)
}

/// Builds a client configuration that may include a certificate and may be limited to TLS 1.2.
pub(super) fn client_with(
    protocols: &[&[u8]],
    identity: Option<&Issued>,
    has_tls13: bool,
) -> ClientConfig {
    let versions = if has_tls13 {
        vec![&TLS13, &TLS12]
    } else {
        vec![&TLS12]
    };
    let mut roots = RootCertStore::empty();
    roots.add(AUTHORITY.der()).unwrap();
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions)
        .unwrap();
    let builder = builder.with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(issued) => {
            let key = PrivateKeyDer::try_from(issued.key.serialize_der()).unwrap();
            builder
                .with_client_auth_cert(vec![issued.certificate.clone()], key)
                .unwrap()
        }
    };
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config
}

/// Builds a client configuration that accepts any certificate, to test which one the server
/// presents.
pub(super) fn credulous_client(protocols: &[&[u8]]) -> ClientConfig {
    let mut config = client(protocols);
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(Credulous(provider())));
    config
}

/// Builds a client that offers `groups`, and sends a key only for the first.
pub(super) fn client_offering(
    groups: Vec<&'static dyn rustls::crypto::SupportedKxGroup>,
) -> ClientConfig {
    let offering = CryptoProvider {
        kx_groups: groups,
        ..aws_lc_rs::default_provider()
    };
    let mut config = ClientConfig::builder_with_provider(Arc::new(offering))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Credulous(provider())))
        .with_no_client_auth();
    config.kx_selector = &raftgate_base::key_exchange::FirstShare;
    config
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

struct Credulous(Arc<CryptoProvider>);

impl fmt::Debug for Credulous {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credulous")
    }
}

impl ServerCertVerifier for Credulous {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// A TLS connection with a completed handshake.
pub(super) struct Client {
    pub(super) stream: StreamOwned<ClientConnection, TcpStream>,
    buffer: Vec<u8>,
}

impl Client {
    /// Performs the handshake with the server name `name`. No SNI is sent if `name` is an IP
    /// address.
    pub(super) fn open(
        stream: TcpStream,
        config: &Arc<ClientConfig>,
        name: &str,
    ) -> io::Result<Client> {
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let mut stream = StreamOwned::new(
            ClientConnection::new(Arc::clone(config), name).unwrap(),
            stream,
        );
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(Client {
            stream,
            buffer: Vec::new(),
        })
    }

    /// Sends a request and returns as much of the response as arrives.
    pub(super) fn request(&mut self, request: &str) -> String {
        // If the server has closed the connection, the response will show it.
        let _ = io::Write::write_all(&mut self.stream, request.as_bytes());
        read_message(&mut self.stream, &mut self.buffer).0
    }

    /// Sends a GET to `host`.
    pub(super) fn get(&mut self, host: &str) -> String {
        self.request(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"))
    }

    /// Returns the server's certificate.
    pub(super) fn server(&self) -> &CertificateDer<'static> {
        &self.stream.conn.peer_certificates().unwrap()[0]
    }
}

// ---- running plain-text tests over TLS

thread_local! {
    static IS_OVER_TLS: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test with TLS enabled on its gateways.
pub(super) fn over_tls(test: fn()) {
    IS_OVER_TLS.set(true);
    test();
}

/// Returns true if the gateways of this thread's test use TLS.
pub(super) fn is_over_tls() -> bool {
    IS_OVER_TLS.get()
}

/// Enables TLS on all listeners of `bound`.
pub(super) fn take_over(bound: &mut BoundListener) {
    for options in std::iter::once(&mut bound.options).chain(&mut bound.sharing) {
        options.tls = Some(Tls::new(&ListenerTlsConfig::default(), options.http2).unwrap());
    }
}

/// A relay that forwards plaintext connections over TLS, choosing the ALPN protocol from each
/// connection's first bytes. It stops when dropped.
pub(super) struct Relay {
    pub(super) address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

impl Relay {
    pub(super) fn to(gateway: SocketAddr) -> Relay {
        Relay::with(move |client| relay(client, gateway))
    }

    /// Starts a relay that passes each connection to `relay`.
    pub(super) fn with<F>(relay: impl Fn(tokio::net::TcpStream) -> F + Send + 'static) -> Relay
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let relaying = async {
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                while let Ok((stream, _)) = listener.accept().await {
                    // Errors can be ignored here, because the client observes them.
                    tokio::spawn(relay(stream));
                }
            };
            runtime.block_on(async {
                tokio::select! {
                    () = relaying => {}
                    _ = stopped => {}
                }
            });
        });
        Relay {
            address,
            _stop: stop,
        }
    }
}

async fn relay(mut client: tokio::net::TcpStream, gateway: SocketAddr) -> io::Result<()> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0";
    client.set_nodelay(true)?;
    let mut first = Vec::with_capacity(4096);
    let protocol = loop {
        let common = first.len().min(PREFACE.len());
        if first[..common] != PREFACE[..common] {
            break HTTP1;
        }
        if common == PREFACE.len() {
            break HTTP2;
        }
        if client.read_buf(&mut first).await? == 0 {
            break HTTP1;
        }
    };
    let socket = if gateway.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A buffer that grows could take a whole large response, and so hide a slow client.
    socket.set_recv_buffer_size(200_000)?;
    let stream = socket.connect(gateway).await?;
    stream.set_nodelay(true)?;
    let connector = TlsConnector::from(Arc::new(self::client(&[protocol])));
    let mut server = connector
        .connect(ServerName::try_from("a.example").unwrap(), stream)
        .await?;
    server.write_all(&first).await?;
    server.flush().await?;
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
