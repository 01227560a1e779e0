//! The TLS handshake for one connection.
//!
//! The handshake must finish within `header_read_timeout`, and counts against the connection limits
//! from its first byte. If a handshake fails, the gateway sends a TLS alert and counts the failure
//! by reason. The connection then ends with a lingering close, because closing a socket with unread
//! bytes would lose the alert.

use std::io;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use http::StatusCode;
use raftgate_base::key_exchange::KeyExchange;
use raftgate_base::time;
use raftgate_identity::tls::acme::{ALPN_ACME, challenge_config};
use raftgate_model::spec::StreamMode;
use raftgate_observe::LogThrottle;
use raftgate_table::Snapshot;
use rustls::HandshakeKind;
use rustls::server::ServerConnection;
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::super::connection::{self, Arrival, Protocol};
use super::super::framing::FramingError;
use super::super::listener::{Listener, ListenerOptions};
use super::super::worker::Worker;
use super::settings::ALPN_HTTP2;
use super::{Secured, SecuredClient, hello};
use crate::listener::proxy_protocol::Ends;
use crate::stream::{self, Client, ClientEnd};
use crate::worker::failures::Handshake;

/// The server names for which a handshake has failed because there is no certificate.
static UNKNOWN_NAMES: LazyLock<LogThrottle<String>> = LazyLock::new(LogThrottle::default);

/// The record type that is the first byte of every handshake (RFC 8446 §5.1).
const HANDSHAKE_RECORD: u8 = 22;
/// A fatal `unrecognized_name` alert (RFC 6066 §3). rustls would send `access_denied` instead.
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

/// The error for a cleartext request to a TLS port.
const PLAIN_HTTP: FramingError = FramingError {
    status: StatusCode::BAD_REQUEST,
    reason: "plain_http",
    detail: "this port requires HTTPS, but the request was unencrypted",
};

/// The reason why a handshake failed.
#[derive(Debug, Error)]
enum Failure {
    /// The client uses a protocol other than TLS.
    #[error("the client did not start a TLS handshake")]
    NotTls,
    /// The client sent cleartext HTTP.
    #[error("the client sent unencrypted HTTP")]
    PlainHttp,
    /// The table has no certificate for the requested name.
    #[error("no certificate for this name")]
    NoCertificate,
    /// The client disconnected.
    #[error("the connection ended")]
    Closed(#[source] io::Error),
    /// One side rejected the other's certificate or messages.
    #[error(transparent)]
    Refused(#[from] rustls::Error),
}

impl Failure {
    fn of(error: io::Error) -> Failure {
        match error.downcast::<rustls::Error>() {
            Ok(error) => Failure::Refused(error),
            Err(error) => Failure::Closed(error),
        }
    }

    /// Returns the metric label for this failure.
    fn reason(&self) -> &'static str {
        use rustls::Error as Tls;
        match self {
            Failure::NotTls => "not_tls",
            Failure::PlainHttp => PLAIN_HTTP.reason,
            Failure::NoCertificate => "no_certificate",
            Failure::Closed(_) => "closed",
            Failure::Refused(error) => match error {
                Tls::InvalidMessage(_) | Tls::DecryptError | Tls::PeerSentOversizedRecord => {
                    "malformed"
                }
                Tls::PeerIncompatible(_) | Tls::NoApplicationProtocol => "incompatible",
                Tls::PeerMisbehaved(_)
                | Tls::InappropriateMessage { .. }
                | Tls::InappropriateHandshakeMessage { .. } => "misbehaved",
                Tls::NoCertificatesPresented | Tls::InvalidCertificate(_) => "client_certificate",
                Tls::AlertReceived(_) => "alert",
                _ => "other",
            },
        }
    }
}

/// A failed handshake, with the socket if it is still available.
type Failed = (Failure, Option<TcpStream>);

/// A connection whose listener is known.
enum Opened<'a> {
    Https(Box<TlsStream<TcpStream>>, Secured),
    Stream(Box<dyn ClientEnd>, Client<'a>),
    /// An ACME challenge, or a connection that is already gone.
    Done,
}

/// Serves one connection on a port with HTTPS or TLS listeners.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    listener: Rc<Listener>,
    stream: TcpStream,
    ends: Ends,
) {
    let address = ends.client_ip();
    let Some(arrival) = Arrival::new(&worker, &listener, address) else {
        return;
    };
    let handshake = |host| Handshake {
        listener: &listener,
        protocol: "TLS",
        client: address,
        host,
    };
    let sharing = Rc::clone(&listener);
    let mut server_name = String::new();
    let (stream, secured) = match arrival
        .in_time(Box::pin(run_handshake(
            &worker,
            &sharing,
            stream,
            ends,
            &mut server_name,
        )))
        .await
    {
        // The stream stays boxed, because each future that it passes through would keep its size.
        Some(Ok(Opened::Https(stream, secured))) => (stream, secured),
        Some(Ok(Opened::Stream(mut io, client))) => {
            if !arrival
                .connection()
                .trusts(Some(client.listener.name()), client.certificate.as_deref())
            {
                return;
            }
            drop(arrival);
            worker.note_connection(&listener, &server_name, true);
            return Box::pin(stream::serve(&worker, &listener, &mut *io, client)).await;
        }
        Some(Ok(Opened::Done)) => return,
        Some(Err((failure, stream))) => {
            worker.note_failed_handshake(handshake(&server_name), failure.reason(), &failure);
            // A balancer's health check closes before its ClientHello.
            if !server_name.is_empty() || !matches!(failure, Failure::Closed(_)) {
                worker.note_connection(&listener, &server_name, false);
            }

            let refusal = matches!(failure, Failure::PlainHttp).then_some(PLAIN_HTTP);
            if let Some(stream) = stream {
                arrival.refuse(stream, refusal).await;
            }
            return;
        }
        None => {
            return worker.note_failed_handshake(handshake(&server_name), "timeout", &"timed out");
        }
    };
    if !arrival
        .connection()
        .trusts(secured.listener.as_deref(), secured.client.as_deref())
    {
        return;
    }
    drop((arrival, server_name));
    connection::serve(worker, listener, stream, address, Some(secured)).await;
}

/// Reads the ClientHello, selects the listener, and runs the handshake unless a backend does.
async fn run_handshake<'a>(
    worker: &Worker,
    listener: &'a Listener,
    mut stream: TcpStream,
    ends: Ends,
    server_name: &mut String,
) -> Result<Opened<'a>, Failed> {
    match first_byte(&mut stream).await {
        Ok(HANDSHAKE_RECORD) => {}
        Ok(b'A'..=b'Z') => return Err((Failure::PlainHttp, Some(stream))),
        Ok(_) => return Err((Failure::NotTls, Some(stream))),
        Err(error) => return Err((Failure::Closed(error), None)),
    }
    let mut early = hello::Kept::default();
    let start = match hello::read(&mut stream, listener.has_streams.then_some(&mut early)).await {
        Ok(accepted) => StartHandshake::from_parts(accepted, stream),
        Err(error) => return pass_refused(worker, listener, stream, ends, early, error).await,
    };
    let name = start
        .client_hello()
        .server_name()
        .map(str::to_ascii_lowercase);
    let host = name.as_deref().unwrap_or_default();
    host.clone_into(server_name);
    if only_protocol(&start) == Some(ALPN_ACME)
        && let Some(text) = worker.live.load().alpn_challenge(host)
        && let Some(config) = challenge_config(host, text)
    {
        let handshake = start.into_stream(config).await;
        let mut stream = handshake.map_err(|error| (Failure::of(error), None))?;
        // The CA has seen the certificate, so it does not matter how the connection ends.
        let _ = stream.shutdown().await;
        return Ok(Opened::Done);
    }
    if listener.has_streams
        && let Some(role) = worker.live.load().stream_listener(&listener.roles, host)
    {
        let Some(mut client) = Client::new(role, &start.io, ends) else {
            return Ok(Opened::Done);
        };
        host.clone_into(&mut client.host);
        if role.role.stream == Some(StreamMode::Passthrough) {
            client.early = early.received;
            return Ok(Opened::Stream(Box::new(start.io), client));
        }
        let (stream, is_verified) =
            terminate(worker, listener.options_of(role), start, name).await?;
        client.certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .filter(|_| is_verified)
            .and_then(SecuredClient::of);
        return Ok(Opened::Stream(Box::new(stream), client));
    }
    let selected = listener.of_host(host);
    if selected.is_none() && listener.has_streams {
        // Gateway API's conformance tests expect a close without an alert.
        return Err((Failure::NoCertificate, Some(start.io)));
    }
    // If no listener accepts the name, requests can only get 421 or 404, so any listener's settings
    // will do.
    let (stream, is_verified) =
        terminate(worker, selected.unwrap_or(&listener.options), start, name).await?;
    let mut secured = negotiated(
        stream.get_ref().1,
        selected.map(|options| options.name.clone()),
    );
    secured.client.take_if(|_| !is_verified);
    Ok(Opened::Https(Box::new(stream), secured))
}

/// Passes on a ClientHello that rustls has refused with `error`, if a backend runs the handshake for its name.
async fn pass_refused<'a>(
    worker: &Worker,
    listener: &'a Listener,
    mut stream: TcpStream,
    ends: Ends,
    early: hello::Kept,
    error: io::Error,
) -> Result<Opened<'a>, Failed> {
    if let Some(host) = hello::server_name(&early.received)
        && let Some(role) = worker.live.load().stream_listener(&listener.roles, &host)
        && role.role.stream == Some(StreamMode::Passthrough)
        && let Some(mut client) = Client::new(role, &stream, ends)
    {
        (client.host, client.early) = (host, early.received);
        return Ok(Opened::Stream(Box::new(stream), client));
    }
    // The connection closes whether or not the alert is delivered.
    let _ = stream.write_all(&early.alert).await;
    Err((Failure::of(error), Some(stream)))
}

/// Returns the client's application protocol, if it offers exactly one.
fn only_protocol(start: &StartHandshake<TcpStream>) -> Option<&[u8]> {
    let mut protocols = start.accepted.client_hello().alpn()?;
    protocols.next().filter(|_| protocols.next().is_none())
}

async fn unrecognized(mut stream: TcpStream) -> Failed {
    // The connection closes whether or not the alert is delivered.
    let _ = stream.write_all(&UNRECOGNIZED_NAME).await;
    (Failure::NoCertificate, Some(stream))
}

/// Runs the handshake with a listener's settings. Also returns false if the client's certificate is invalid.
async fn terminate(
    worker: &Worker,
    options: &ListenerOptions,
    start: StartHandshake<TcpStream>,
    name: Option<String>,
) -> Result<(TlsStream<TcpStream>, bool), Failed> {
    let Some(tls) = &options.tls else {
        return Err((Failure::NotTls, Some(start.io)));
    };
    let role = tls.role();
    let has_certificate = |table: &Snapshot, host: Option<&str>| {
        table.certificate_among(&role.certificates, host).is_some()
            || host.is_some_and(|it| table.awaits_http_challenge(it))
    };
    if !has_certificate(&worker.live.load(), name.as_deref()) {
        if let Some(host) = name
            && let Some(count) = UNKNOWN_NAMES.note(host.clone(), time::now())
        {
            let listener = &options.name;
            tracing::warn!(
                listener,
                host,
                count,
                "a TLS handshake failed, because no certificate covers the host"
            );
        }
        return Err(unrecognized(start.io).await);
    }
    let mut config = tls.config(KeyExchange::for_client(&start.client_hello()));
    // The gateway cannot know which of several protocols a backend speaks. Some clients, such as
    // those of PostgreSQL, require their only one.
    if let Some(protocol) =
        only_protocol(&start).filter(|it| role.stream.is_some() && *it != ALPN_ACME)
    {
        Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
    }
    let handshake = start.into_stream(config).into_fallible().await;
    let mut stream = handshake.map_err(|(error, stream)| (Failure::of(error), Some(stream)))?;
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    let verified = match is_resumed || role.admits_unverified {
        true => tls.verify_again(stream.get_ref().1.peer_certificates()),
        false => Ok(()),
    };
    let is_verified = verified.is_ok();
    if !role.admits_unverified
        && let Err(error) = verified
    {
        // The handshake is already complete, so reject the client by closing the session before any
        // request is read.
        let _ = stream.shutdown().await;
        return Err((Failure::Refused(error), Some(stream.into_inner().0)));
    }
    let kind = if is_resumed { "resumed" } else { "full" };
    worker
        .metrics
        .tls_handshakes
        .with_label_values(&[kind])
        .inc();
    Ok((stream, is_verified))
}

/// Returns the first byte without consuming it.
async fn first_byte(stream: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

fn negotiated(session: &ServerConnection, listener: Option<String>) -> Secured {
    let protocol = match session.alpn_protocol() {
        Some(ALPN_HTTP2) => Protocol::Http2,
        // A client without ALPN uses HTTP/1.1 (RFC 9112).
        _ => Protocol::Http1,
    };
    let client = session.peer_certificates().and_then(SecuredClient::of);
    Secured {
        server_name: session.server_name().unwrap_or_default().into(),
        protocol,
        listener,
        client,
    }
}
