//! The dialogue in which a machine redeems an invitation for its first certificate.
//!
//! It has an ALPN name of its own on the peer port, and needs no client certificate. The member
//! presents its CA, whose hash the machine checks before it sends anything. Each side then sends one
//! line of JSON.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use raftgate_base::key_exchange::FirstShare;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{Digest, NodeId, Timestamp};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, PeerIncompatible, SignatureScheme,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::names::Identity;
use super::provider;
use super::signer::{hash_of, verify};

pub(super) const ALPN: &[u8] = b"raftgate-enrol/1";
const MESSAGE_BYTES_MAX: u64 = 16 * 1024;

/// A machine's request to join.
#[derive(Serialize, Deserialize)]
pub struct EnrolmentRequest {
    /// The invitation's secret.
    pub secret: [u8; 16],
    /// The machine's `SubjectPublicKeyInfo` in DER.
    pub public_key: Vec<u8>,
    /// The address at which the members will reach it.
    pub peer_address: String,
    /// The hosts for its certificate.
    pub hosts: Vec<String>,
    /// The highest feature level of its program.
    pub feature_level_max: u32,
    /// The time on its clock.
    pub time: Timestamp,
}

impl EnrolmentRequest {
    /// Returns the request of this program on a machine whose clock shows `time`.
    pub fn new(
        secret: [u8; 16],
        public_key: Vec<u8>,
        peer_address: String,
        hosts: Vec<String>,
        time: Timestamp,
    ) -> EnrolmentRequest {
        EnrolmentRequest {
            secret,
            public_key,
            peer_address,
            hosts,
            feature_level_max: FEATURE_LEVEL_MAX,
            time,
        }
    }

    /// Returns the hash of the public key. The machine sends it to all who connect to its peer address.
    pub fn key(&self) -> Digest {
        Digest::of_parts([&self.public_key[..]])
    }
}

/// A member's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum EnrolmentResponse {
    /// The machine may start as a node.
    Admitted(NodeSetup),
    /// The reason for a refusal, with its fix.
    Refused(String),
    /// The reason why another attempt is needed.
    Later(String),
}

/// The things that a node needs for its first start.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeSetup {
    /// The node's ID.
    pub node_id: NodeId,
    /// The value of `cluster.name`.
    pub cluster_name: String,
    /// The CA's certificate in PEM.
    pub authority: String,
    /// The node's short-lived certificate in PEM.
    pub certificate: String,
    /// The peer addresses of the voters.
    pub voters: Vec<String>,
    /// The peer addresses of the permanent members that are running, which the node must reach.
    #[serde(default)]
    pub members: BTreeMap<NodeId, String>,
}

/// The reason why a handshake has failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ConnectError {
    #[error(
        "the invitation is for another cluster, or older than a rotation; create one with \
         `raftgate cluster invite`"
    )]
    OtherCluster,
    #[error("its certificate is not valid at this machine's time; set the clocks of both machines")]
    Clock,
    #[error("{0}; check that the node is running, and that its peer port is open to this machine")]
    Unreachable(#[from] io::Error),
}

/// Completes the handshake, if the other side is a node whose CA has the hash `authority`.
pub async fn connect(
    stream: TcpStream,
    authority: Digest,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder.map_err(io::Error::other)?.dangerous();
    let mut config = builder
        .with_custom_certificate_verifier(Arc::new(Pinned(authority)))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.kx_selector = &FirstShare;
    let name = ServerName::from(stream.peer_addr()?.ip());
    let connected = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await;
    connected.map_err(
        |error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. },
            )) => ConnectError::Clock,
            Some(_) => ConnectError::OtherCluster,
            None => error.into(),
        },
    )
}

/// Sends one message.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    stream
        .write_all((serde_json::to_string(message)? + "\n").as_bytes())
        .await?;
    stream.flush().await
}

/// Receives one message of at most 16 KiB.
pub async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<T> {
    let mut line = Vec::new();
    stream
        .take(MESSAGE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await?;
    Ok(serde_json::from_slice(&line)?)
}

#[derive(Debug)]
struct Pinned(Digest);

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = others.iter().find(|other| hash_of(other) == self.0);
        verify(leaf, authority.ok_or(CertificateError::UnknownIssuer)?, now)?;
        // The same CA signs for clients and ephemeral nodes, which must not learn the secret.
        match Identity::claimed_by(leaf) {
            Some(Identity::Node(..)) => Ok(ServerCertVerified::assertion()),
            _ => Err(CertificateError::InvalidPurpose.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            leaf,
            signature,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
