//! Parses listeners.

use ipnet::IpNet;

use super::spec::{
    CIPHER_SUITES, FLOWS_PER_ADDRESS_MAX, ListenerRole, ListenerSpec, ListenerTls,
    STREAM_IDLE_TIMEOUT, StreamMode, http3_obstacle,
};
use crate::kinds::policy::networks::parse_network;
use crate::kinds::service::parse::tls::{VERSIONS, check_bundle};
use crate::path::EscapedSlashes;
use crate::pem;
use crate::redirect::HttpsRedirect;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::host::hostname_or_wildcard;
use crate::schema::report::Report;
use crate::spec::TlsVersion;
use crate::spec::{CrlSource, RevocationLists};

/// Each protocol, with its default handling and whether it uses TLS.
pub(super) const PROTOCOLS: [(&str, (Option<StreamMode>, bool)); 5] = [
    ("HTTP", (None, false)),
    ("HTTPS", (None, true)),
    ("TLS", (Some(StreamMode::Terminate), true)),
    ("TCP", (Some(StreamMode::Tcp), false)),
    ("UDP", (Some(StreamMode::Udp), false)),
];
pub(super) const MODES: [(&str, StreamMode); 2] = [
    ("Terminate", StreamMode::Terminate),
    ("Passthrough", StreamMode::Passthrough),
];
pub(super) const ROUTES: [(&str, bool); 2] = [("All", false), ("Named", true)];
pub(super) const SLASHES: [(&str, EscapedSlashes); 2] = [
    ("Refuse", EscapedSlashes::Refuse),
    ("Keep", EscapedSlashes::Keep),
];
/// Each value, with whether it requires a certificate and whether it admits an invalid one.
pub(super) const CLIENT_AUTHS: [(&str, (bool, bool)); 3] = [
    ("Require", (true, false)),
    ("Request", (false, false)),
    ("InsecureFallback", (false, true)),
];

const OF_REQUESTS: [&str; 14] = [
    "ignoreClientSampling",
    "mergeSlashes",
    "redirectToHttps",
    "http2",
    "trustedProxies",
    "debugHeaders",
    "hideNames",
    "minRevision",
    "escapedSlashes",
    "idleTimeout",
    "headerBytesMax",
    "bodyBytesMax",
    "bodyRateMin",
    "bodyRateWindow",
];
const OF_CONNECTIONS: [&str; 5] = [
    "hostname",
    "proxyProtocol",
    "drainTimeout",
    "headerReadTimeout",
    "streamIdleTimeout",
];
const OF_HANDSHAKES: [&str; 7] = [
    "certificateRefs",
    "minVersion",
    "cipherSuites",
    "clientCA",
    "clientCRL",
    "clientAuth",
    "sessionTickets",
];

/// Reports each of these fields that is present.
fn refuse(object: &Object<'_>, names: &[&'static str], problem: &str, report: &mut Report) {
    for field in names.iter().filter_map(|name| object.get(name)) {
        field.fail(report, problem);
    }
}

pub(super) fn listener(cursor: &Cursor<'_>, report: &mut Report) -> Option<ListenerSpec> {
    let object = cursor.object(report)?;
    let port = object
        .require("port", report)
        .and_then(|it| it.short(report));
    let bind_port = object.optional("bindPort", |it| it.short(report));
    let hostname = object.optional("hostname", |it| it.read(hostname_or_wildcard, report));
    let (mut role, tls) = protocol(&object, report)?;
    role.port = port;
    role.is_named = object.choice("routes", &ROUTES, report)?;
    let proxy_protocol = object.boolean("proxyProtocol", report)?;
    role.http3 = object.boolean("http3", report)?;
    role.merges_slashes = object.boolean("mergeSlashes", report)?;
    role.ignores_sampling = object.boolean("ignoreClientSampling", report)?;
    let suites = tls
        .as_ref()
        .filter(|_| role.stream.is_none())
        .map(|it| &it.cipher_suites[..]);
    if let Some(obstacle) = http3_obstacle(suites, proxy_protocol).filter(|_| role.http3) {
        refuse(&object, &["http3"], obstacle, report);
    }
    let stream_idle_timeout = object.optional("streamIdleTimeout", |it| it.duration(report))?;
    let default_timeout = match role.stream {
        Some(_) => STREAM_IDLE_TIMEOUT,
        None => std::time::Duration::from_secs(300),
    };
    let network = |field: &Cursor<'_>, report: &mut Report| field.read(parse_network, report);
    let headers = object.require("headerBytesMax", report)?;
    Some(ListenerSpec {
        trusted_proxies: object.each("trustedProxies", network, report),
        redirect_to_https: object
            .optional("redirectToHttps", |it| redirect(it, tls.is_some(), report))?
            .flatten(),
        http2: object.boolean("http2", report)?,
        proxy_protocol,
        debug_headers: object.boolean("debugHeaders", report)?,
        proxy_protocol_from: proxy_senders(&object, proxy_protocol, report),
        hide_names: object.optional("hideNames", |field| field.boolean(report))?,
        min_revision: object.boolean("minRevision", report)?,
        drain_timeout: object.duration("drainTimeout", report)?,
        escaped_slashes: object.optional("escapedSlashes", |it| it.choice(&SLASHES, report))?,
        header_bytes_max: size(
            &headers,
            (4 << 10)..=(1 << 20),
            "must be from 4KiB to 1MiB",
            report,
        )?,
        header_read_timeout: object.duration("headerReadTimeout", report)?,
        idle_timeout: object.duration("idleTimeout", report)?,
        stream_idle_timeout: stream_idle_timeout.unwrap_or(default_timeout),
        body_bytes_max: object.optional("bodyBytesMax", |it| body_limit(it, report))?,
        body_rate_min: object.optional("bodyRateMin", |it| {
            size(
                it,
                1..=u64::MAX,
                "must be at least 1; remove the field for no minimum",
                report,
            )
        })?,
        body_rate_window: object.duration("bodyRateWindow", report)?,
        connections_max: object.integer("connectionsMax", report)?,
        connections_per_address_max: object
            .optional("connectionsPerAddressMax", |it| it.integer(report))?
            .or(role.is_udp().then_some(FLOWS_PER_ADDRESS_MAX.into())),
        bind_port: bind_port?.or(port)?,
        hostname: hostname?,
        role,
        tls,
    })
}

/// Parses `proxyProtocolFrom`. Returns `None` if the field is absent.
pub(crate) fn proxy_senders(
    object: &Object<'_>,
    proxy_protocol: bool,
    report: &mut Report,
) -> Option<Vec<IpNet>> {
    let field = object.get("proxyProtocolFrom")?;
    if !proxy_protocol {
        field.fail(report, "needs `proxyProtocol: true`");
    } else if field.is_empty_list() {
        field.fail(
            report,
            "must not be empty: list the load balancers, or remove the field",
        );
    }
    let network = |entry: &Cursor<'_>, report: &mut Report| entry.read(parse_network, report);
    Some(object.each("proxyProtocolFrom", network, report))
}

fn size(
    field: &Cursor<'_>,
    range: std::ops::RangeInclusive<u64>,
    problem: &str,
    report: &mut Report,
) -> Option<u64> {
    let bytes = Some(field.size(report)?).filter(|it| range.contains(it));
    field.check(report, bytes.ok_or(problem))
}

fn body_limit(field: &Cursor<'_>, report: &mut Report) -> Option<u64> {
    let bytes = field.size(report)?;
    if bytes == 0 {
        report.warn(
            field.path(),
            "0 does not mean unlimited: every request with a body gets 413",
        );
    }
    Some(bytes)
}

fn redirect(
    field: &Cursor<'_>,
    has_tls: bool,
    report: &mut Report,
) -> Option<Option<HttpsRedirect>> {
    let redirect = match field.text().as_str() {
        "false" => return Some(None),
        _ if has_tls => Err("belongs to the HTTP listener; move it there"),
        "true" => Ok(HttpsRedirect::Matching(443)),
        text => {
            let port = text.parse().ok().filter(|port| *port > 0);
            port.map(HttpsRedirect::Port)
                .ok_or("must be true, false, or the port that clients use for HTTPS")
        }
    };
    field.check(report, redirect).map(Some)
}

/// Reads `protocol` and `tls`, and reports the fields that do not apply to them.
fn protocol(
    object: &Object<'_>,
    report: &mut Report,
) -> Option<(ListenerRole, Option<ListenerTls>)> {
    let protocol = object.optional("protocol", |it| it.choice(&PROTOCOLS, report))?;
    let (stream, has_tls) = protocol.unwrap_or((None, object.get("tls").is_some()));
    let mut role = ListenerRole {
        stream,
        ..ListenerRole::default()
    };
    if stream.is_some() {
        refuse(
            object,
            &OF_REQUESTS,
            "applies only to `protocol` HTTP and HTTPS; remove it",
            report,
        );
    }
    if role.is_udp() {
        refuse(
            object,
            &OF_CONNECTIONS,
            "does not apply to `protocol` UDP; remove it",
            report,
        );
    }
    if stream == Some(StreamMode::Tcp) {
        refuse(
            object,
            &["hostname"],
            "does not apply to `protocol` TCP; use TLS to route by name",
            report,
        );
    }
    let tls = match object.get("tls") {
        _ if !has_tls => {
            refuse(
                object,
                &["tls"],
                "applies only to `protocol` HTTPS and TLS",
                report,
            );
            None
        }
        Some(field) => Some(tls(&field.object(report)?, &mut role, report)?),
        None => Some(ListenerTls {
            min_version: TlsVersion::V1_2,
            cipher_suites: Vec::new(),
            requires_client: true,
            session_tickets: true,
        }),
    };
    Some((role, tls))
}

fn revocation_lists(
    field: &Cursor<'_>,
    role: &ListenerRole,
    report: &mut Report,
) -> Option<CrlSource> {
    let text = field.string(report)?;
    let authorities = pem::certificates(role.client_ca.as_ref()?.as_bytes()).ok()?;
    for warning in field
        .check(report, RevocationLists::read(text.as_bytes(), &authorities))?
        .gaps()
    {
        report.warn(field.path(), &warning);
    }
    Some(CrlSource::Text(text.into()))
}

fn tls(object: &Object<'_>, role: &mut ListenerRole, report: &mut Report) -> Option<ListenerTls> {
    let mode = object.choice("mode", &MODES, report)?;
    role.stream = role.stream.map(|_| mode);
    if mode == StreamMode::Passthrough {
        match role.stream {
            None => refuse(
                object,
                &["mode"],
                "Passthrough needs `protocol: TLS`",
                report,
            ),
            Some(_) => refuse(
                object,
                &OF_HANDSHAKES,
                "does not apply to `mode` Passthrough, because the backend runs the handshake",
                report,
            ),
        }
    }
    let certificate = |field: &Cursor<'_>, report: &mut Report| {
        field.object(report)?.require("name", report)?.name(report)
    };
    role.certificates = object.each("certificateRefs", certificate, report);
    let bundle = |text: &str| check_bundle(text).map(|()| text.to_owned());
    role.client_ca = object.optional("clientCA", |it| it.read(bundle, report))?;
    if role.client_ca.is_none() {
        refuse(
            object,
            &["clientAuth", "clientCRL"],
            "needs `clientCA`, the CA that issues client certificates",
            report,
        );
    }
    role.client_crl =
        object.optional("clientCRL", |field| revocation_lists(field, role, report))?;
    let (requires_client, admits_unverified) =
        object.choice("clientAuth", &CLIENT_AUTHS, report)?;
    role.admits_unverified = admits_unverified;
    let min_version = object.choice("minVersion", &VERSIONS, report)?;
    let suites = CIPHER_SUITES.map(|name| (name, name));
    let suite =
        |field: &Cursor<'_>, report: &mut Report| field.choice(&suites, report).map(str::to_owned);
    let cipher_suites: Vec<String> = object.each("cipherSuites", suite, report);
    let is_usable = |name: &String| min_version == TlsVersion::V1_2 || !name.contains("_WITH_");
    if !cipher_suites.iter().any(is_usable) {
        refuse(
            object,
            &["cipherSuites"],
            "must have a suite for `minVersion` or later; remove it to allow all",
            report,
        );
    }
    Some(ListenerTls {
        min_version,
        cipher_suites,
        requires_client,
        session_tickets: object.boolean("sessionTickets", report)?,
    })
}
