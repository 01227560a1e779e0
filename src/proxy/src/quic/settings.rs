//! The settings for quinn. Several of its defaults are unlimited, or too large for a public port.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{EndpointConfig, ServerConfig, TransportConfig};
use raftgate_base::key_exchange::KeyExchange;
use raftgate_model::hostname;
use rustls::SupportedCipherSuite;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::keys::initial_suite;
use super::ports::Part;
use super::socket::WorkerIds;
use crate::connection::STREAMS_MAX;
use crate::listener::{Listener, ListenerOptions};

const ALPN_HTTP3: &[u8] = b"h3";
/// The maximum number of a client's unidirectional streams, of which HTTP/3 needs three.
const UNIDIRECTIONAL_STREAMS_MAX: u32 = 8;
/// The bytes that a client may send ahead on one stream.
const STREAM_WINDOW_BYTES: u32 = 1536 * 1024;
/// The bytes that a client may send ahead on all streams, or leave unacknowledged, until the window is widened. A
/// new connection cannot carry this much in the round trip that widens it, so no transfer waits.
const FIRST_WINDOW_BYTES: u32 = 128 * 1024;
/// The assumed round-trip time, as in browsers. With quinn's, a lost first packet would cost a second.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(100);
/// The time by which QUIC's own idle timeout exceeds the listener's, which ends a connection with GOAWAY.
const IDLE_MARGIN: Duration = Duration::from_secs(30);
/// The maximum number of first packets that wait for the worker.
const WAITING_MAX: usize = 1024;
/// The maximum number of further bytes that one of those clients may send meanwhile.
const WAITING_BYTES: u64 = 16 * 1024;
/// The same limit for all of them together.
const ALL_WAITING_BYTES: u64 = 2 * 1024 * 1024;

/// Returns the settings of a worker's endpoint.
pub(super) fn endpoint(part: &Part) -> EndpointConfig {
    let ids = WorkerIds::new(part.worker, part.binding.workers());
    let mut config = EndpointConfig::new(part.reset_key.clone());
    config.cid_generator(move || Box::new(ids));
    config
}

/// Returns the settings for the connections of a listener, and of those that share its address. The
/// tokens with which clients have proven their address to the `former` settings stay valid.
pub(super) fn server(
    listener: &Listener,
    former: Option<&ServerConfig>,
) -> io::Result<ServerConfig> {
    let crypto =
        crypto(listener).ok_or_else(|| io::Error::other("QUIC needs a cipher suite of TLS 1.3"))?;
    let crypto = Arc::new(crypto);
    let mut config = former
        .cloned()
        .unwrap_or_else(|| ServerConfig::with_crypto(crypto.clone()));
    config.crypto = crypto;
    config
        .transport_config(Arc::new(transport(&listener.options)))
        .max_incoming(WAITING_MAX)
        .incoming_buffer_size(WAITING_BYTES)
        .incoming_buffer_size_total(ALL_WAITING_BYTES);
    Ok(config)
}

fn transport(options: &ListenerOptions) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        // quinn announces freed streams only once they exceed an eighth of the limit.
        .max_concurrent_bidi_streams((STREAMS_MAX * 8 / 7).into())
        .max_concurrent_uni_streams(UNIDIRECTIONAL_STREAMS_MAX.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(FIRST_WINDOW_BYTES.into())
        .send_window(FIRST_WINDOW_BYTES.into())
        .initial_rtt(INITIAL_ROUND_TRIP)
        .max_idle_timeout((options.idle_timeout + IDLE_MARGIN).try_into().ok())
        .datagram_receive_buffer_size(None);
    config
}

/// Returns the first listener's TLS settings, with the certificates of all. Like those for TCP, they allow
/// no early data.
fn crypto(listener: &Listener) -> Option<QuicServerConfig> {
    let mut tls = Arc::unwrap_or_clone(listener.options.tls.as_ref()?.config(KeyExchange::Hybrid));
    // quinn would panic without one.
    tls.crypto_provider()
        .cipher_suites
        .iter()
        .find_map(SupportedCipherSuite::tls13)?;
    let sources = listener.of_http().filter_map(|options| {
        let resolver = Arc::clone(
            &options
                .tls
                .as_ref()?
                .config(KeyExchange::Hybrid)
                .cert_resolver,
        );
        Some((options.hostname.clone(), resolver))
    });
    tls.cert_resolver = Arc::new(ByListener(sources.collect()));
    tls.alpn_protocols = vec![ALPN_HTTP3.to_vec()];
    // The first packets always use this suite, which protects nothing.
    let initial = initial_suite().quic_suite()?;
    QuicServerConfig::with_initial(Arc::new(tls), initial).ok()
}

/// The hostname and the certificates of each listener on an address.
#[derive(Debug)]
struct ByListener(Vec<(Option<String>, Arc<dyn ResolvesServerCert>)>);

impl ResolvesServerCert for ByListener {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let selected = hostname::taking(self.0.iter(), |(name, _)| name.as_deref(), &host);
        selected.or(self.0.first())?.1.resolve(hello)
    }
}
