//! Declares the fields of a `Listener`.

use super::parse::{CLIENT_AUTHS, MODES, PROTOCOLS, ROUTES, SLASHES};
use super::spec::CIPHER_SUITES;
use crate::Kind;
use crate::kinds::service::parse::tls::VERSIONS;
use crate::limits::LEVEL_OF_0_8;
use crate::schema::{Field, Type};

const PORT: Type = Type::Integer(1..=65_535);
const CONNECTIONS: Type = Type::Integer(1..=1_000_000);

/// Returns the field that lists the permitted senders of PROXY headers.
pub(crate) fn proxy_senders_field() -> Field {
    Field::new(
        "proxyProtocolFrom",
        Type::text(64).list(1024),
        "The networks that may send PROXY headers. Defaults to loopback, the private networks and `trustedProxies`.",
    )
    .since(LEVEL_OF_0_8)
}

pub(super) fn spec() -> Type {
    let flag = |name, doc| Field::new(name, Type::Bool, doc).or(false);
    let timeout = |name, doc| Field::new(name, Type::duration("100ms", "24h"), doc);
    Type::object([
        Field::required(
            "port",
            PORT,
            "The port that clients see, in redirects and in `X-Forwarded-Port`.",
        ),
        Field::new(
            "bindPort",
            PORT,
            "The port that nodes bind. Defaults to `port`.",
        ),
        Field::new(
            "protocol",
            Type::choice(&PROTOCOLS),
            "The protocol of clients. Defaults to HTTPS with `tls`, and otherwise to HTTP.",
        ),
        Field::new(
            "hostname",
            Type::Host,
            "The host or wildcard that the listener accepts. Defaults to all hosts.",
        ),
        Field::new(
            "routes",
            Type::choice(&ROUTES),
            "The routes that are served: also those without `listeners`, or only those that name \
             it.",
        )
        .or("All"),
        Field::new("tls", tls(), "The settings for HTTPS and TLS."),
        Field::new(
            "redirectToHttps",
            Type::Json,
            "Whether all requests are redirected: `true`, or the port that clients use for HTTPS.",
        )
        .or(false),
        Field::new("http2", Type::Bool, "Whether clients may use HTTP/2.").or(true),
        flag(
            "http3",
            "For HTTPS. Whether clients may use HTTP/3, for which the port is also bound for UDP.",
        ),
        flag(
            "proxyProtocol",
            "Whether every connection must start with a PROXY header.",
        ),
        proxy_senders_field(),
        Field::new(
            "trustedProxies",
            Type::text(64).list(1024),
            "The networks whose forwarding headers are trusted.",
        ),
        flag(
            "debugHeaders",
            "Whether responses have `Raftgate-Revision`.",
        ),
        Field::new(
            "hideNames",
            Type::Bool,
            "Whether error responses omit the names of resources. Defaults to `true`, except on a loopback address.",
        ),
        flag(
            "minRevision",
            "Whether requests can wait for a revision, with `Raftgate-Min-Revision`.",
        ),
        Field::new(
            "escapedSlashes",
            Type::choice(&SLASHES),
            "The handling of `%2F` and `%5C`. By default, a `%2F` is forwarded if that is safe.",
        ),
        flag(
            "mergeSlashes",
            "Whether `//a///b` is matched and forwarded as `/a/b`.",
        ),
        flag(
            "ignoreClientSampling",
            "Whether only `trustedProxies` can decide that a request is traced.",
        ),
        Field::new(
            "drainTimeout",
            Type::duration("0s", "24h"),
            "The time that connections have to finish after a deletion or at shutdown.",
        )
        .or("30s"),
        timeout(
            "headerReadTimeout",
            "The time limit for a PROXY header, a handshake, or a request's headers.",
        )
        .or("10s"),
        timeout("idleTimeout", "The time limit between requests.").or("620s"),
        timeout(
            "streamIdleTimeout",
            "The time limit without a byte in either direction. Defaults to 300s, or 1h for TCP \
             and TLS.",
        ),
        Field::new(
            "headerBytesMax",
            Type::Size,
            "The maximum size of a request's headers, from 4KiB to 1MiB.",
        )
        .or("64KiB"),
        Field::new(
            "bodyBytesMax",
            Type::Size,
            "The maximum size of a request's body.",
        ),
        Field::new(
            "bodyRateMin",
            Type::Size,
            "The minimum number of bytes per second that a client must send or read.",
        ),
        timeout(
            "bodyRateWindow",
            "The time by which a client may fall behind `bodyRateMin`.",
        )
        .or("10s"),
        Field::new(
            "connectionsMax",
            CONNECTIONS,
            "The maximum number of connections on each node. Further clients wait. For UDP, it limits the flows.",
        )
        .or(16_384),
        Field::new(
            "connectionsPerAddressMax",
            CONNECTIONS,
            "The maximum number of connections from one IPv4 address or IPv6 /64. Defaults to 1024 for UDP.",
        ),
        crate::managed::field(),
    ])
}

fn tls() -> Type {
    let certificate = Type::reference(
        Kind::Certificate,
        "the listener cannot serve it until it does",
    );
    let reference =
        Type::object([Field::required("name", certificate, "The certificate.")]).shorthand("name");
    let suites = Type::choice(&CIPHER_SUITES.map(|name| (name, ())));
    Type::object([
        Field::new(
            "mode",
            Type::choice(&MODES),
            "For TLS. The side that runs the handshake: the gateway, or the backend.",
        )
        .or("Terminate"),
        Field::new(
            "certificateRefs",
            reference.list(64),
            "The only certificates to serve. If none covers the server name, the first is served. \
             Defaults to all certificates.",
        ),
        Field::new(
            "minVersion",
            Type::choice(&VERSIONS),
            "The lowest version that clients may use.",
        )
        .or("1.2"),
        Field::new(
            "cipherSuites",
            suites.list(CIPHER_SUITES.len()),
            "The allowed cipher suites. Defaults to all.",
        ),
        Field::new(
            "clientCA",
            Type::text(512 * 1024),
            "The CAs that issue the certificates of clients, in PEM format.",
        ),
        Field::new(
            "clientCRL",
            Type::text(512 * 1024),
            "The lists of revoked client certificates, in PEM format. A change also ends open connections.",
        ),
        Field::new(
            "clientAuth",
            Type::choice(&CLIENT_AUTHS),
            "With `clientCA`. `Request` admits clients without a certificate. `InsecureFallback` \
             also admits those with an invalid one, which is ignored.",
        )
        .or("Require"),
        Field::new(
            "sessionTickets",
            Type::Bool,
            "Whether clients may resume sessions.",
        )
        .or(true),
    ])
}
