//! Declares the fields of a `Discovery`, and of a service's `discovery`.

use serde_json::json;

use super::parse::{CONSISTENCIES, FORMATS, RECORDS, TYPES};
use super::spec::DropGuard;
use crate::Kind;
use crate::kinds::{route, service};
use crate::schema::duration::format_duration;
use crate::schema::{Field, Protection, Type};

const SELECTORS_MAX: usize = 32;
const TEXT: Type = Type::Text(1..=512);
const TEXT_OR_EMPTY: Type = Type::Text(0..=512);
const SEALED: Type = Type::Secret(Protection::Sealed);

const WITH_NAMES: &[&str] = &["Consul", "Etcd", "Nacos", "Eureka"];
const CONSUL: &[&str] = &["Consul"];
const KUBERNETES: &[&str] = &["Kubernetes"];
const ETCD: &[&str] = &["Etcd"];
const WITH_LOGIN: &[&str] = &["Etcd", "Nacos", "Eureka"];
const DNS: &[&str] = &["DNS"];

/// The fields of a generated service that come from the registry.
pub(super) const FROM_REGISTRY: [&str; 3] = ["endpoints", "discovery", "managedBy"];

fn up_to_a_day() -> Type {
    Type::duration("0s", "24h")
}

pub(super) fn spec() -> Type {
    let [key_name, key_secret, key_algorithm] = dns_key();
    let fields = [
        Field::required("type", Type::choice(&TYPES), "The kind of registry."),
        Field::new(
            "guard",
            guard(),
            "The protection against a registry that has lost its data.",
        )
        .or(json!({}))
        .only_for(&["Consul", "Etcd", "Nacos", "DNS", "Eureka"]),
        Field::new(
            "tls",
            service::fields::tls("the registry cannot be reached until it does"),
            "The TLS settings for `https://` addresses. For DNS, this field enables TLS.",
        ),
        Field::new(
            "routes",
            routes(),
            "Settings for generating a route for each service.",
        )
        .only_for(WITH_NAMES),
        Field::new(
            "addresses",
            TEXT.list(16),
            "URLs of the form `http://host:port`, which are required without `connection`. The \
             gateway keeps using the same URL until it fails.",
        )
        .only_for(&["Consul", "Etcd", "Nacos", "Kubernetes", "Eureka"]),
        Field::new(
            "token",
            SEALED,
            "A bearer token for Kubernetes, or an ACL token with `service:read` and `node:read`. \
             If it covers only some services, so does `routes`. If Consul hides instances from \
             the token, the gateway keeps the current endpoints and reports the problem (before \
             Consul 1.11, the service appears empty instead).",
        )
        .only_for(&["Consul", "Kubernetes"]),
        Field::new(
            "datacenter",
            TEXT,
            "The datacenter. Defaults to the agent's.",
        )
        .only_for(CONSUL),
        Field::new("partition", TEXT, "The partition, in Consul Enterprise.").only_for(CONSUL),
        Field::new(
            "consistency",
            Type::choice(&CONSISTENCIES),
            "`Stale` also accepts responses from servers that have lost their leader.",
        )
        .or("Default")
        .only_for(CONSUL),
        Field::new(
            "namespace",
            TEXT,
            "The namespace in Consul Enterprise, or the namespace ID in Nacos, where it defaults \
             to `public`.",
        )
        .only_for(&["Consul", "Nacos"]),
        Field::new(
            "group",
            TEXT,
            "The group. To select another group for one service, write its `service` as \
             `GROUP@@NAME`.",
        )
        .or("DEFAULT_GROUP")
        .only_for(&["Nacos"]),
        Field::new("username", TEXT, "The username for logging in.").only_for(WITH_LOGIN),
        Field::new("password", SEALED, "The password for logging in.").only_for(WITH_LOGIN),
        Field::new(
            "prefix",
            TEXT_OR_EMPTY,
            "The start of all keys, which have the form `{prefix}{service}/...`.",
        )
        .or("")
        .only_for(ETCD),
        Field::new(
            "format",
            Type::choice(&FORMATS),
            "The layout of keys and values.",
        )
        .or("Auto")
        .only_for(ETCD),
        Field::new(
            "servers",
            TEXT.list(8),
            "The IP addresses of DNS servers, each with an optional port. Defaults to the servers \
             in `/etc/resolv.conf`.",
        )
        .only_for(DNS),
        Field::new(
            "keep",
            up_to_a_day(),
            "The time for which an address is used after it last appeared in a response. This is \
             useful for servers that return only some of the addresses each time.",
        )
        .or("0s")
        .only_for(DNS),
        Field::new(
            "records",
            Type::choice(&RECORDS),
            "`Auto` looks up SRV records for names that start with `_`, and A and AAAA records \
             for other names. `SRV` looks up SRV records for all names.",
        )
        .or("Auto")
        .only_for(DNS),
        key_name.only_for(DNS),
        key_secret.only_for(DNS),
        key_algorithm.only_for(DNS),
        Field::new(
            "preferIpAddress",
            Type::Bool,
            "Whether instances are reached at their `ipAddr` instead of their `hostName`.",
        )
        .or(false)
        .only_for(&["Eureka"]),
        Field::new(
            "useVipAddress",
            Type::Bool,
            "Whether services are named by `vipAddress`, as in Spring's `lb://NAME`.",
        )
        .only_for(&["Eureka"]),
    ];
    let of_kubernetes = super::kubernetes::fields().map(|it| it.only_for(KUBERNETES));
    let of_docker = super::docker::fields().map(|field| field.only_for(&["Docker"]));
    Type::object(fields.into_iter().chain(of_kubernetes).chain(of_docker))
}

/// Returns the fields of a key that signs DNS messages.
pub(crate) fn dns_key() -> [Field; 3] {
    [
        Field::new("keyName", TEXT, "The name of a TSIG key."),
        Field::new("keySecret", SEALED, "The key's secret, in base64."),
        // This is not a choice, because stored documents may have it in any letter case.
        Field::new(
            "keyAlgorithm",
            TEXT,
            "The key's algorithm: `hmac-sha256`, `hmac-sha384` or `hmac-sha512`.",
        )
        .or("hmac-sha256"),
    ]
}

fn guard() -> Type {
    Type::object([
        Field::new(
            "maxDropPercent",
            Type::Integer(0..=100),
            "If at least this percentage of a service's instances disappears within a minute \
             without replacement, the missing ones are held.",
        )
        .or(DropGuard::DEFAULT.max_drop_percent),
        Field::new(
            "hold",
            up_to_a_day(),
            "The time for which missing instances are held. For Eureka, the default is 3m.",
        )
        .or(format_duration(DropGuard::DEFAULT.hold)),
    ])
}

fn routes() -> Type {
    let [send_prefix, restore_prefix] = route::fields::prefix_options();
    let service = service::fields::spec()
        .without(|name| FROM_REGISTRY.contains(&name) || name == "credentials");
    Type::object([
        Field::new(
            "include",
            TEXT.list(SELECTORS_MAX),
            "The names of the services that get a route; `*` matches any text. Defaults to all \
             services except `consul`.",
        ),
        Field::new(
            "exclude",
            TEXT.list(SELECTORS_MAX),
            "The names of services that get no route; `*` matches any text. If `tags` or \
             `metadata` is set, Consul's `*-sidecar-proxy` services are also excluded.",
        ),
        Field::new(
            "tags",
            TEXT.list(SELECTORS_MAX),
            "A service gets a route only if it has an instance with all of these tags, and only \
             such instances receive requests.",
        ),
        Field::new(
            "metadata",
            TEXT_OR_EMPTY.map(SELECTORS_MAX),
            "Metadata entries that are required in the same way as `tags`.",
        )
        .or(json!({})),
        Field::new(
            "hostnames",
            TEXT.list(SELECTORS_MAX),
            "The hostnames of each route, in which `{service}` is replaced with the service's \
             name. Defaults to all hosts.",
        ),
        Field::new(
            "path",
            TEXT,
            "The path prefix of each route, in which `{service}` is replaced with the service's \
             name.",
        )
        .or("/{service}"),
        Field::new(
            "keepPrefix",
            Type::Bool,
            "If `true`, the service receives the full path. Otherwise the prefix is removed.",
        )
        .or(false),
        send_prefix,
        restore_prefix,
        Field::new(
            "forgetAfter",
            up_to_a_day(),
            "The time for which a route is kept after the registry last listed its service, even \
             if drop protection is still holding instances.",
        )
        .or("1h"),
        Field::new(
            "service",
            service,
            "The spec of the generated services, without `endpoints` and `discovery`.",
        ),
    ])
}

/// Returns the type of a service's `discovery`.
pub(crate) fn selector() -> Type {
    let if_missing = "it will provide no endpoints until it is created";
    Type::object([
        Field::required(
            "source",
            Type::reference(Kind::Discovery, if_missing),
            "The registry.",
        ),
        Field::new(
            "service",
            TEXT,
            "The service's name in the registry, or `NAMESPACE/NAME:PORT` in Kubernetes. Defaults \
             to the name of the `Service`.",
        )
        .harmless(),
        Field::new(
            "tags",
            TEXT.list(SELECTORS_MAX),
            "Only instances that have all of these tags are selected.",
        )
        .harmless(),
        Field::new(
            "metadata",
            TEXT_OR_EMPTY.map(SELECTORS_MAX),
            "Only instances that have all of these metadata entries are selected.",
        )
        .harmless()
        .or(json!({})),
        Field::new(
            "port",
            Type::Integer(1..=65_535),
            "A port that replaces the instances' ports. It is required for instances that have no \
             port, and for DNS names without SRV records. Omitting it for such a name produces a \
             warning.",
        )
        .harmless(),
    ])
    .shorthand("source")
}
