//! The fields of a service that depend on its protocol, or replace its endpoints with files.

use serde_json::{Map, Value, json};

use super::buffering;
use super::{balancing, credentials, failover};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::spec::{ServiceSpec, Variable};
use crate::{Kind, Name};

/// The longest path in a `sockaddr_un`.
const SOCKET_BYTES_MAX: usize = 107;
const HOST_HEADERS: [(&str, bool); 2] = [("Client", false), ("Endpoint", true)];
const PROXY_VERSIONS: [(&str, ProxyVersion); 2] =
    [("v1", ProxyVersion::V1), ("v2", ProxyVersion::V2)];
/// The `protocol` of a service that receives whole connections.
pub(super) const TCP: &str = "tcp";
/// The `protocol` of a service that receives datagrams.
pub(super) const UDP: &str = "udp";
/// The fields that describe servers, which a service with `files` does not have.
const OF_SERVERS: [&str; 11] = [
    "waitForEndpoint",
    "endpoints",
    "discovery",
    "protocol",
    "tls",
    "hostHeader",
    "loadBalancing",
    "connectTimeout",
    "healthCheck",
    "limits",
    "breaker",
];

/// The fields that apply only to requests for endpoints.
const OF_REQUESTS: [&str; 6] = [
    "capacity",
    "buffering",
    "fallback",
    "retryBuffer",
    "credentials",
    "grpcWeb",
];

/// A version of the PROXY protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyVersion {
    /// The text format.
    V1,
    /// The binary format.
    V2,
}

/// A directory on each node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The name of an entry in the node's `files.roots`.
    pub root: Name,
    /// The directory below the root, without outer slashes. It is empty for the root itself.
    pub path: String,
    /// The file that stands for its directory, or an empty string.
    pub index: String,
    /// The suffixes, each with its dot, that are tried for a path without its own file.
    pub extensions: Vec<String>,
    /// The response if a file does not exist.
    pub fallback: Option<Fallback>,
}

/// The response for a file that does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fallback {
    /// Another file.
    File(FallbackFile),
    /// The response of another service.
    Service(Name),
}

/// A file that is served in place of a missing one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FallbackFile {
    /// The path, relative to the service's directory.
    pub path: String,
    /// Whether the response has the status 404.
    pub is_error: bool,
    /// Whether a missing script, image or other asset does not get the file.
    pub skips_assets: bool,
}

/// Returns the path of an endpoint's address, if that is a Unix socket.
pub fn socket_path(address: &str) -> Option<&str> {
    address
        .strip_prefix("unix:")
        .filter(|path| path.starts_with('/'))
}

/// Checks that a socket's path has only one spelling, because lists of sockets compare it as text.
pub(crate) fn check_socket(path: &str) -> Result<(), String> {
    if path.len() > SOCKET_BYTES_MAX {
        return Err(format!(
            "a socket's path must have at most {SOCKET_BYTES_MAX} bytes"
        ));
    }
    match relative(path) {
        Ok(plain) if path.strip_prefix('/') == Some(&plain) && !plain.is_empty() => Ok(()),
        _ => Err("a socket must have a plain absolute path, as in unix:/run/app.sock".to_owned()),
    }
}

/// Returns a path without outer slashes.
pub(crate) fn relative(text: &str) -> Result<String, &'static str> {
    let path = text.trim_matches('/');
    let is_plain = |part: &str| {
        !matches!(part, "" | "." | "..") && !part.contains(|c: char| c.is_control() || c == '\\')
    };
    match path.is_empty() || path.split('/').all(is_plain) {
        true => Ok(path.to_owned()),
        false => Err("must be a path without `.`, `..`, `//` and backslashes"),
    }
}

pub(super) fn proxy_protocol_field() -> Field {
    Field::new(
        "proxyProtocol",
        Type::choice(&PROXY_VERSIONS),
        "For `tcp`. The PROXY header that reports the client's address to an endpoint.",
    )
    .harmless()
}

pub(super) fn close_when_down_field() -> Field {
    let doc = "For `tcp`. Whether open connections are reset if their endpoint is removed or \
               stops being healthy.";
    Field::new("closeWhenDown", Type::Bool, doc).harmless()
}

pub(super) fn wait_field() -> Field {
    let doc = "The time for which a request waits if no endpoint is usable or accepts a connection, \
               instead of failing immediately.";
    Field::new("waitForEndpoint", Type::duration("1s", "5m"), doc).harmless()
}

pub(super) fn alt_names_field() -> Field {
    Field::new(
        "subjectAltNames",
        Type::text(253).list(16),
        "Hostnames or URIs, of which the server's certificate must have one. `hostname` is then \
         only sent.",
    )
    .harmless()
}

fn alt_names(service: &Object<'_>, report: &mut Report) -> Option<Vec<String>> {
    let tls = service.get("tls")?.object(&mut Report::default())?;
    let field = tls.get("subjectAltNames")?;
    if field.is_empty_list() || tls.boolean("insecureSkipVerify", &mut Report::default())? {
        field.fail(
            report,
            "must not be empty, and cannot be combined with `insecureSkipVerify`",
        );
    }
    let name = |text: &str| match text.contains("://") {
        true => Ok(text.to_owned()),
        false => crate::schema::host::hostname_or_wildcard(text),
    };
    Some(tls.each(
        "subjectAltNames",
        |it, report| it.read(name, report),
        report,
    ))
}

pub(super) fn host_header_field() -> Field {
    Field::new(
        "hostHeader",
        Type::choice(&HOST_HEADERS),
        "The `Host` that an endpoint gets: the client's, or its own address. A filter's host \
         wins, except with `credentials` and in a `fallback`.",
    )
    .harmless()
    .or("Client")
}

pub(super) fn files_field() -> Field {
    let path = |name, doc| Field::new(name, Type::Text(0..=1024), doc).harmless();
    let service = Type::reference(
        Kind::Service,
        "requests for missing files get 500 until it does",
    );
    let fallback = Type::object([
        path("file", "The file to serve, such as `/index.html`."),
        Field::new("service", service, "The service that gets the request."),
        Field::new(
            "status",
            Type::Integer(200..=404),
            "The file's status, 200 or 404. Defaults to 200.",
        )
        .harmless(),
        Field::new(
            "skipAssets",
            Type::Bool,
            "Whether a missing name with an extension gets 404 instead of the file, unless the \
             client accepts HTML.",
        )
        .harmless(),
    ])
    .shorthand("file")
    .respelled_by(name_service);
    let files = Type::object([
        Field::required("root", Type::Name, "A name in the nodes' `files.roots`.").harmless(),
        path(
            "path",
            "The directory below the root. Defaults to the root itself.",
        ),
        path(
            "index",
            "The file that stands for its directory. An empty string means none.",
        )
        .or("index.html"),
        Field::new(
            "extensions",
            Type::text(16).list(4),
            "The extensions to try for a path that names no file. With `[html]`, `/about` serves \
             `about.html`.",
        )
        .harmless(),
        Field::new(
            "fallback",
            fallback,
            "The response for a missing file, instead of 404. A string is a file if it starts \
             with `/`, and otherwise a service.",
        )
        .harmless(),
    ]);
    Field::new(
        "files",
        files,
        "A directory on each node, instead of endpoints.",
    )
    .reach(Reach::Endpoint)
}

/// Reads a fallback without a leading slash as a service.
fn name_service(fallback: &mut Map<String, Value>) {
    let text = fallback.get("file").and_then(Value::as_str);
    if let Some(name) = text.filter(|it| !it.starts_with('/') && fallback.len() == 1) {
        *fallback = Map::from_iter([("service".to_owned(), json!(name))]);
    }
}

/// Adds these fields to `spec`. Their errors are also reported if the other fields are invalid.
pub(crate) fn parse(
    cursor: &Cursor<'_>,
    spec: Option<ServiceSpec>,
    report: &mut Report,
) -> Option<ServiceSpec> {
    // Unknown fields have been reported already.
    let object = cursor.object(&mut Report::default())?;
    let files = object.optional("files", |field| {
        for other in OF_SERVERS
            .into_iter()
            .chain(OF_REQUESTS)
            .filter_map(|name| object.get(name))
        {
            other.fail(
                report,
                "cannot be combined with `files`; use another service as `files.fallback`",
            );
        }
        files(&field.object(report)?, report)
    });
    let sends_endpoint_host = object.choice("hostHeader", &HOST_HEADERS, report);
    let protocol = object
        .string("protocol", &mut Report::default())
        .unwrap_or_default();
    let is_udp = protocol == UDP;
    let is_tcp = is_udp || protocol == TCP;
    let inapplicable = format!("does not apply to `protocol` {protocol}");
    if is_udp {
        refuse_for_datagrams(&object, spec.as_ref(), report);
    }
    let proxy_protocol = object.optional("proxyProtocol", |it| it.choice(&PROXY_VERSIONS, report));
    let (stray, problem) = match is_tcp {
        true => ("hostHeader", inapplicable.as_str()),
        false => (
            "proxyProtocol",
            "needs `protocol: tcp`, because clients share HTTP connections",
        ),
    };
    if let Some(field) = object.get(stray) {
        field.fail(report, problem);
    }
    let closes_when_down = object.optional("closeWhenDown", |field| {
        if !is_tcp {
            field.fail(
                report,
                "needs `protocol: tcp`, because each HTTP request chooses its own endpoint",
            );
        }
        field.boolean(report)
    });
    let active = object.get("healthCheck").and_then(|it| it.peek("active"));
    let expected_body = active.as_ref().and_then(|check| {
        check
            .peek("expectedBody")?
            .string(report)
            .map(str::to_owned)
    });
    if let Some(check) = active.filter(|it| is_tcp && it.peek("type").is_none()) {
        report.warn(
            check.path(),
            "sends HTTP requests to the endpoints; set `type: TCP`, or `type: HTTP` if that is \
             intended",
        );
    }
    for field in OF_REQUESTS
        .into_iter()
        .filter(|_| is_tcp)
        .filter_map(|name| object.get(name))
    {
        field.fail(report, &inapplicable);
    }
    let failover = object.optional("fallback", |field| failover::parse(field, report));
    let wait_for_endpoint = object.optional("waitForEndpoint", |field| field.duration(report));
    let buffering = object.optional("buffering", |field| buffering::parse(field, report));
    let kept_bytes_max = object.optional("retryBuffer", |field| failover::buffer(field, report));
    let credentials = object.optional("credentials", |field| credentials::parse(field, report))?;
    if let Some(field) = object
        .get("hostHeader")
        .filter(|_| credentials.is_some() && sends_endpoint_host == Some(false))
    {
        field.fail(
            report,
            "must be Endpoint with `credentials`, because a client could otherwise send them to \
             another site",
        );
    }
    let spec = spec?;
    if credentials.as_ref().is_some_and(|own| own.is_for_check)
        && !credentials::has_own_check(&spec)
    {
        report.error(
            "/credentials/forHealthCheck",
            "needs an active HTTP or gRPC check without another port or host",
        );
    }
    let translates_grpc_web =
        object.optional("grpcWeb", |field| field.boolean(report))? == Some(true);
    if translates_grpc_web && !is_tcp && !spec.protocol.carries_grpc() {
        report.error(
            "/grpcWeb",
            "needs `protocol` h2c or h2, because the endpoints get gRPC",
        );
    }
    let listed = object.list("endpoints", &mut Report::default());
    let zones = listed
        .iter()
        .zip(&spec.endpoints)
        .filter_map(|(field, endpoint)| {
            let zone = field.peek("zone")?.string(report)?;
            Some((endpoint.address.clone(), zone.to_owned()))
        });
    let zones = balancing::prefers_zone(&object).then_some(zones.collect());
    if is_tcp
        && spec
            .hash_on()
            .is_some_and(|it| !matches!(it, Variable::Address | Variable::Host))
    {
        report.error(
            "/loadBalancing",
            "a connection can be hashed only by `address` or `host`",
        );
    }
    let has_sockets = spec
        .endpoints
        .iter()
        .any(|it| socket_path(&it.address).is_some());
    if has_sockets
        && spec
            .health_check()
            .active
            .as_ref()
            .is_some_and(|it| it.port.is_some())
    {
        report.error(
            "/healthCheck/active/port",
            "cannot be combined with a Unix socket",
        );
    }
    Some(ServiceSpec {
        alt_names: alt_names(&object, report).unwrap_or_default(),
        files: files?.map(Box::new),
        sends_endpoint_host: sends_endpoint_host? || credentials.is_some(),
        failover: failover?.map(Box::new),
        kept_bytes_max: kept_bytes_max?,
        credentials: credentials.map(Box::new),
        translates_grpc_web,
        zones,
        expected_body,
        wait_for_endpoint: wait_for_endpoint?,
        buffering: buffering?.unwrap_or_default(),

        proxy_protocol: proxy_protocol?,
        closes_when_down: closes_when_down?.unwrap_or_default(),
        ..spec
    })
}

/// Reports the settings that need a connection.
fn refuse_for_datagrams(object: &Object<'_>, spec: Option<&ServiceSpec>, report: &mut Report) {
    for field in ["proxyProtocol", "closeWhenDown", "waitForEndpoint"]
        .into_iter()
        .filter_map(|name| object.get(name))
    {
        field.fail(report, "does not apply to `protocol` udp; remove it");
    }
    if let Some(field) = object
        .get("limits")
        .and_then(|limits| limits.peek("maxConnections"))
    {
        field.fail(
            report,
            "does not apply to `protocol` udp; `maxRequests` limits the flows",
        );
    }
    if spec.is_some_and(|spec| {
        spec.endpoints
            .iter()
            .any(|endpoint| socket_path(&endpoint.address).is_some())
    }) {
        report.error(
            "/endpoints",
            "a Unix socket cannot have `protocol` udp; use an address with a port",
        );
    }
}

fn files(object: &Object<'_>, report: &mut Report) -> Option<Files> {
    let root = |text: &str| match text.contains('/') {
        true => Err("must be a name in the nodes' `files.roots`, not a path".to_owned()),
        false => Name::new(text).map_err(|error| error.to_string()),
    };
    let root = object.read("root", root, report);
    let path = object.optional("path", |field| field.read(relative, report));
    let name = |text: &str| match relative(text) {
        Ok(name) if !text.contains('/') => Ok(name),
        _ => Err("must be a file's name, without a directory"),
    };
    let index = object.read("index", name, report);
    let fallback = object.optional("fallback", |field| fallback(field, report));
    let extension = |text: &str| match text.strip_prefix('.').unwrap_or(text) {
        name if !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric()) => {
            Ok(format!(".{name}"))
        }
        _ => Err("must be one extension of letters and digits, such as html"),
    };
    Some(Files {
        extensions: object.each(
            "extensions",
            |field, report| field.read(extension, report),
            report,
        ),
        root: root?,
        path: path?.unwrap_or_default(),
        index: index?,
        fallback: fallback?,
    })
}

fn fallback(cursor: &Cursor<'_>, report: &mut Report) -> Option<Fallback> {
    let object = cursor.object(report)?;
    let file = |text: &str| match text.starts_with('/') && !text.ends_with('/') {
        true => relative(text),
        false => Err("must be a file's path that starts with `/`, such as /index.html"),
    };
    match (object.get("file"), object.get("service")) {
        (Some(field), None) => {
            let status = object.optional("status", |field| {
                let status = field.short(report)?;
                field.check(
                    report,
                    matches!(status, 200 | 404)
                        .then_some(status)
                        .ok_or("must be 200 or 404"),
                )
            });
            let skips_assets = object.optional("skipAssets", |field| field.boolean(report));
            Some(Fallback::File(FallbackFile {
                path: field.read(file, report)?,
                is_error: status? == Some(404),
                skips_assets: skips_assets?.unwrap_or_default(),
            }))
        }
        (None, Some(field)) => {
            for stray in ["status", "skipAssets"]
                .into_iter()
                .filter_map(|name| object.get(name))
            {
                stray.fail(report, "applies only to a `file`; remove it");
            }
            field.name(report).map(Fallback::Service)
        }
        _ => {
            cursor.fail(report, "must have either `file` or `service`");
            None
        }
    }
}
