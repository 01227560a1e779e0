//! Parses `Discovery` specs and the `discovery` field of a service.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use serde_json::json;

use super::fields::FROM_REGISTRY;
use crate::Name;
use crate::kinds::route::parse::lookalikes::path_warning;
use crate::kinds::route::parse::rewrite::prefix_options;
use crate::kinds::route::parse_route;
use crate::kinds::service::parse::{service, tls};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::host;
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::spec::PathMatchType;
use crate::spec::Secret;
use crate::spec::{
    Consul, DiscoverySpec, Dns, DnsKey, DropGuard, Etcd, EtcdFormat, Nacos, Registry,
    RegistryServers, RouteTemplate, ServerAddress, ServiceDiscovery,
};

/// The placeholder for a service's name in the registry.
const SERVICE: &str = "{service}";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Consul,
    Etcd,
    Nacos,
    Dns,
    Kubernetes,
    Eureka,
    Docker,
}

pub(super) const TYPES: [(&str, Type); 7] = [
    ("Consul", Type::Consul),
    ("Etcd", Type::Etcd),
    ("Nacos", Type::Nacos),
    ("DNS", Type::Dns),
    ("Kubernetes", Type::Kubernetes),
    ("Eureka", Type::Eureka),
    ("Docker", Type::Docker),
];

/// The consistency modes, each with whether it allows stale responses.
pub(super) const CONSISTENCIES: [(&str, bool); 2] = [("Default", false), ("Stale", true)];

pub(super) const FORMATS: [(&str, EtcdFormat); 2] =
    [("Auto", EtcdFormat::Auto), ("GoFrame", EtcdFormat::GoFrame)];

/// The record modes, each with whether it always looks up SRV records.
pub(super) const RECORDS: [(&str, bool); 2] = [("Auto", false), ("SRV", true)];

/// Parses a `Discovery` spec.
pub(crate) fn discovery(cursor: &Cursor<'_>, report: &mut Report) -> Option<DiscoverySpec> {
    let only = |registry| DiscoverySpec {
        registry,
        guard: DropGuard::DEFAULT,
        routes: None,
    };
    let name = cursor.peek("type");
    let name = name
        .as_ref()
        .and_then(|field| field.string(&mut Report::default()));
    match name {
        Some("Eureka") => super::eureka::parse(cursor, report),
        Some("Docker") => super::docker::parse(cursor, report)
            .map(Registry::Docker)
            .map(only),
        Some("Kubernetes") => super::kubernetes::parse(cursor, report)
            .map(Box::new)
            .map(Registry::Kubernetes)
            .map(only),
        _ => with_common_fields(cursor, report),
    }
}

/// Parses the types whose `guard` and `routes` have the usual rules and defaults.
fn with_common_fields(cursor: &Cursor<'_>, report: &mut Report) -> Option<DiscoverySpec> {
    let object = cursor.object(report)?;
    let guard = drop_guard(&object.require("guard", report)?, report);
    let registry_type = object.tag(&TYPES, report)?;
    let routes = object.optional("routes", |field| route_template(field, report));
    let registry = match registry_type {
        Type::Consul => consul(&object, report).map(Registry::Consul),
        Type::Etcd => etcd(&object, report).map(Registry::Etcd),
        Type::Nacos => nacos(&object, report).map(Registry::Nacos),
        Type::Dns => dns(&object, report).map(Registry::Dns),
        Type::Kubernetes | Type::Eureka | Type::Docker => None,
    };
    if let (Some(Some(_)), Some(Registry::Etcd(Etcd { prefix, .. }))) = (&routes, &registry)
        && prefix.is_empty()
    {
        object.get("routes")?.fail(
            report,
            "needs a `prefix`, because otherwise every key would be treated as a service",
        );
        return None;
    }
    let mut routes = routes?;
    if let Some(routes) = &mut routes
        && registry_type == Type::Consul
        && !routes.include.iter().any(|name| name == "consul")
    {
        // Consul lists its own servers as a service.
        routes.exclude.push("consul".to_owned());
    }
    if let Some(routes) = routes
        .as_mut()
        .filter(|routes| registry_type == Type::Consul && routes.is_opt_in())
    {
        // A sidecar inherits the tags and metadata of its service.
        routes.exclude.push("*-sidecar-proxy".to_owned());
    }
    Some(DiscoverySpec {
        registry: registry?,
        guard: guard?,
        routes,
    })
}

fn consul(object: &Object<'_>, report: &mut Report) -> Option<Consul> {
    let servers = servers(object, 8500, report);
    let token = object.optional("token", |field| secret(field, report));
    let [datacenter, namespace, partition] = ["datacenter", "namespace", "partition"]
        .map(|name| object.optional(name, |field| text(field, report)));
    let is_stale_allowed = object.choice("consistency", &CONSISTENCIES, report);
    Some(Consul {
        servers: servers?,
        token: token?,
        datacenter: datacenter?,
        namespace: namespace?,
        partition: partition?,
        is_stale_allowed: is_stale_allowed?,
    })
}

fn etcd(object: &Object<'_>, report: &mut Report) -> Option<Etcd> {
    let servers = servers(object, 2379, report);
    let login = login(object, report);
    let prefix = object.string("prefix", report);
    let format = object.choice("format", &FORMATS, report);
    Some(Etcd {
        servers: servers?,
        login: login?,
        prefix: prefix?.to_owned(),
        format: format?,
    })
}

fn nacos(object: &Object<'_>, report: &mut Report) -> Option<Nacos> {
    let servers = servers(object, 8848, report);
    let login = login(object, report);
    let namespace = object
        .get("namespace")
        .map_or(Some("public".to_owned()), |field| text(&field, report));
    let group = text(&object.require("group", report)?, report);
    Some(Nacos {
        servers: servers?,
        login: login?,
        namespace: namespace?,
        group: group?,
    })
}

fn dns(object: &Object<'_>, report: &mut Report) -> Option<Dns> {
    let fields = object.list("servers", report);
    let default_port = if object.get("tls").is_some() { 853 } else { 53 };
    let read = |text: &str| dns_server(text, default_port);
    let servers: Vec<SocketAddr> = fields
        .iter()
        .filter_map(|field| field.read(read, report))
        .collect();
    let keep = object.duration("keep", report);
    let tls = object.optional("tls", |field| tls::tls(field, report).map(Arc::new));
    let is_always_srv = object.choice("records", &RECORDS, report);
    let has_key = ["keyName", "keySecret", "keyAlgorithm"]
        .into_iter()
        .any(|name| object.get(name).is_some());
    let key = if has_key {
        Some(dns_key(object, report)?)
    } else {
        None
    };
    if fields.is_empty()
        && let Some(field) = object.get("tls").or_else(|| object.get("keyName"))
    {
        field.fail(
            report,
            "needs `servers`: list the DNS servers that this setting applies to",
        );
        return None;
    }
    Some(Dns {
        servers,
        keep: keep?,
        tls: tls?,
        key,
        is_always_srv: is_always_srv?,
    })
}

pub(crate) fn dns_key(object: &Object<'_>, report: &mut Report) -> Option<DnsKey> {
    let read_name = |text: &str| {
        hickory_proto::rr::Name::from_ascii(text)
            .map_err(|_| "must be a DNS name, such as \"raftgate\"")
    };
    let name = object.read("keyName", read_name, report);
    let read_algorithm = |text: &str| match text.to_ascii_lowercase().as_str() {
        "hmac-sha256" => Ok(TsigAlgorithm::HmacSha256),
        "hmac-sha384" => Ok(TsigAlgorithm::HmacSha384),
        "hmac-sha512" => Ok(TsigAlgorithm::HmacSha512),
        _ => Err("must be hmac-sha256, hmac-sha384 or hmac-sha512"),
    };
    let algorithm = object.read("keyAlgorithm", read_algorithm, report);
    let field = object.require("keySecret", report)?;
    let secret = secret(&field, report)?;
    if matches!(&secret, Secret::Plain(text) if !STANDARD.decode(text.trim()).is_ok_and(|bytes| !bytes.is_empty()))
    {
        field.fail(
            report,
            "must be in base64: use the quoted value of `secret` from the server's key file",
        );
        return None;
    }
    Some(DnsKey {
        name: name?,
        algorithm: algorithm?,
        secret,
    })
}

/// Parses `ip:port` or a bare IP address.
pub(crate) fn dns_server(text: &str, default_port: u16) -> Result<SocketAddr, &'static str> {
    let with_port = text
        .parse()
        .or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, default_port)));
    with_port.map_err(|_| {
        "must be the IP address of a DNS server, with or without a port, such as \"10.0.0.2:53\""
    })
}

pub(super) fn drop_guard(cursor: &Cursor<'_>, report: &mut Report) -> Option<DropGuard> {
    let object = cursor.object(report)?;
    let max_drop_percent = object.integer("maxDropPercent", report);
    let hold = object.duration("hold", report);
    Some(DropGuard {
        max_drop_percent: max_drop_percent?,
        hold: hold?,
    })
}

pub(super) fn route_template(cursor: &Cursor<'_>, report: &mut Report) -> Option<RouteTemplate> {
    let object = cursor.object(report)?;
    let [include, exclude, tags, hostnames]: [Vec<String>; 4] =
        ["include", "exclude", "tags", "hostnames"].map(|name| object.each(name, text, report));
    let metadata = object.require("metadata", report)?.texts(report);
    let path = text(&object.require("path", report)?, report)?;
    let keep_prefix = object.boolean("keepPrefix", report);
    let removes_prefix = keep_prefix != Some(true) && path != "/";
    let problem =
        (!removes_prefix).then_some("needs a `path` other than `/`, without `keepPrefix`");
    let [send_prefix, restore_prefix] = prefix_options(&object, problem, report);
    let forget_after = object.duration("forgetAfter", report);
    if !path.contains(SERVICE) && !hostnames.iter().any(|hostname| hostname.contains(SERVICE)) {
        cursor.fail(
            report,
            "needs {service} in `path` or `hostnames`, because otherwise all routes would be the \
             same",
        );
    }
    // Validate the path with a harmless example name.
    let example = path.replace(SERVICE, "a");
    if let Err(errors) = parse_route(
        &json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": example}}]}]}),
    ) {
        let message = errors
            .first()
            .map_or("is not a valid path", |error| error.message.as_str());
        object
            .get("path")
            .unwrap_or_else(|| cursor.clone())
            .fail(report, message);
    }
    if let Some(field) = object
        .get("path")
        .filter(|_| path_warning(PathMatchType::PathPrefix, &example).is_some())
    {
        report.warn(
            field.path(),
            "looks like a pattern, but is a literal prefix apart from {service}; write it like \
             \"/api/{service}\"",
        );
    }
    let hostname_error = hostnames
        .iter()
        .find_map(|hostname| host::hostname_or_wildcard(&hostname.replace(SERVICE, "a")).err());
    if let (Some(message), Some(field)) = (hostname_error, object.get("hostnames")) {
        field.fail(report, message);
    }
    if let Some(spec) = object.get("service") {
        for name in FROM_REGISTRY {
            if let Some(field) = spec.peek(name) {
                field.fail(report, "is filled in by the registry");
            }
        }
        if let Some(field) = spec.peek("files") {
            field.fail(report, "cannot be combined with endpoints from a registry");
        }
        if let Some(field) = spec.peek("credentials") {
            field.fail(
                report,
                "would go to every service that registers; write a Service with `discovery` and \
                 `credentials`",
            );
        }
        service(&spec, report)?;
    }
    Some(RouteTemplate {
        include: if object.get("include").is_some() {
            include
        } else {
            vec!["*".to_owned()]
        },
        exclude,
        tags,
        metadata: metadata?,
        hostnames,
        path,
        keep_prefix: keep_prefix?,
        send_prefix,
        restore_prefix,
        forget_after: forget_after?,
        service: json!({}),
    })
}

pub(super) fn servers(
    object: &Object<'_>,
    default_port: u16,
    report: &mut Report,
) -> Option<RegistryServers> {
    servers_at(object, default_port, |url| url, report)
}

/// Works like [`servers`], and reads only the part of each URL that `origin` returns.
pub(super) fn servers_at(
    object: &Object<'_>,
    default_port: u16,
    origin: fn(&str) -> &str,
    report: &mut Report,
) -> Option<RegistryServers> {
    let tls = object.optional("tls", |field| tls::tls(field, report));
    let field = object.require("addresses", report)?;
    let fields = field.list(report)?;
    if fields.is_empty() {
        field.fail(report, "must not be empty");
        return None;
    }
    let read = |text: &str| {
        // A URL with a path is a client's own setting, and so has its scheme's port by default.
        let of_scheme = if text.starts_with("https") { 443 } else { 80 };
        let has_path = origin(text).len() < text.trim().trim_end_matches('/').len();
        server_address(
            origin(text),
            if has_path { of_scheme } else { default_port },
        )
    };
    let addresses: Vec<ServerAddress> = fields
        .iter()
        .filter_map(|field| field.read(read, report))
        .collect();
    if addresses.len() == fields.len()
        && addresses.iter().all(|address| !address.is_tls)
        && let Some(tls) = object.get("tls")
    {
        tls.fail(report, "applies only to https:// addresses");
        return None;
    }
    Some(RegistryServers {
        addresses,
        tls: Arc::new(tls?.unwrap_or_default()),
    })
}

fn server_address(text: &str, default_port: u16) -> Result<ServerAddress, String> {
    let usual = if default_port == 443 { "https" } else { "http" };
    let format_error =
        || format!("must be a URL without a path, such as \"{usual}://127.0.0.1:{default_port}\"");
    let lower = text.trim().to_ascii_lowercase();
    let (scheme, rest) = lower.split_once("://").ok_or_else(format_error)?;
    let is_tls = match scheme {
        "http" => false,
        "https" => true,
        _ => return Err(format_error()),
    };
    if rest.contains('@') {
        return Err(
            "must not contain credentials: use `token`, or `username` and `password`".to_owned(),
        );
    }
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.contains('/') {
        return Err(format_error());
    }
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let address = if has_port {
        authority.to_owned()
    } else {
        format!("{authority}:{default_port}")
    };
    let address =
        host::address(&address).map_err(|error| format!("{}: {error}", format_error()))?;
    let (host, port) = address.rsplit_once(':').ok_or_else(format_error)?;
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    Ok(ServerAddress {
        is_tls,
        host: host.to_owned(),
        port: port.parse().map_err(|_| format_error())?,
    })
}

/// Parses `username` and `password`, which must either both be present or both be absent.
pub(super) fn login(object: &Object<'_>, report: &mut Report) -> Option<Option<(String, Secret)>> {
    let username = object.optional("username", |field| text(field, report));
    let password = object.optional("password", |field| secret(field, report));
    match (username?, password?) {
        (Some(username), Some(password)) => Some(Some((username, password))),
        (None, None) => Some(None),
        (Some(_), None) => {
            object.require("password", report);
            None
        }
        (None, Some(_)) => {
            object.require("username", report);
            None
        }
    }
}

/// Parses the `discovery` field of a service.
pub(crate) fn of_service(cursor: &Cursor<'_>, report: &mut Report) -> Option<ServiceDiscovery> {
    let object = cursor.object(report)?;
    let source = object.read("source", Name::new, report);
    let service = object.optional("service", |field| text(field, report));
    let tags = object.each("tags", text, report);
    let metadata = object.require("metadata", report)?.texts(report);
    let port = object.optional("port", |field| field.short(report));
    Some(ServiceDiscovery {
        source: source?,
        service: service?,
        tags,
        metadata: metadata?,
        port: port?,
    })
}

pub(crate) fn text(cursor: &Cursor<'_>, report: &mut Report) -> Option<String> {
    let text = cursor.string(report)?;
    if text.chars().any(char::is_control) {
        cursor.fail(report, "must not contain control characters");
        return None;
    }
    Some(text.to_owned())
}
