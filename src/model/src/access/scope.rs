//! The part of the configuration that an account may read and change.
//!
//! A name prefix alone protects nothing, because a document can take over another team's host,
//! send requests to its service, or connect to any address. Every field therefore declares a
//! [`Reach`], and [`Scope::check_document`] applies those rules. A field without one fails closed.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::spec::error;
use crate::kinds::policy::networks::parse_network;
use crate::kinds::service::options::{check_socket, relative, socket_path};
use crate::path::{self, EscapedSlashes};
use crate::schema::walk::{Visit, walk};
use crate::schema::{Reach, Type};
use crate::spec::{Document, FieldError, PathMatchType, hostname_or_wildcard, parse_stream_route};
use crate::{Kind, Name, ResourceKey, check_prefix, hostname};

const ENTRIES_MAX: usize = 64;
/// The entry of `use` that allows scripts.
pub(crate) const SCRIPTS: &str = "Scripts";
/// The entry of `hostnames` that allows the hosts that nobody else has.
const FREE_HOSTS: &str = "*";

/// The names, hosts and addresses that belong to an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct Scope {
    /// The account sees and changes only resources whose name starts with one of these.
    pub prefixes: Vec<String>,
    /// The hosts that its routes may match, such as `shop.example.com` or `*.shop.example.com`.
    /// An entry with a path, such as `api.example.com/shop`, allows only the paths below it.
    /// `*` allows a `Route` for any single host that nobody else has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hostnames: Vec<String>,
    /// The networks that contain its endpoints, such as `10.4.2.0/24`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
    /// The resources of others to which it may refer, such as `Policy/login`. An entry such as
    /// `Discovery/consul/orders` allows one name in a registry, `Discovery/east/shop/*` a
    /// Kubernetes namespace, `Files/www/shop` a directory, and `Socket/run/shop.sock` a Unix
    /// socket. `Listener/db` allows a `Named` or TCP listener, and `Scripts` policies with a
    /// script.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub r#use: Vec<String>,
    /// The limits for the account's writes and tails. The default is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ScopeLimits>,
}

/// The upper limits for the resources of a scope. They refuse only writes that add to the usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct ScopeLimits {
    /// The number of resources with the scope's prefixes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<u32>,
    /// The number of regular expressions in their matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expressions: Option<u32>,
    /// The size of their names and specs as JSON, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u32>,
    /// The number of tails that the account has open at one time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tails: Option<u32>,
    /// The number of hosts in its routes for which an `ACMEIssuer` orders certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_hosts: Option<u32>,
}

/// The part of a request that exceeds a scope, with the entry that the scope lacks.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ScopeError(String);

impl ScopeError {
    fn at(self, place: impl std::fmt::Display) -> ScopeError {
        ScopeError(format!("{place}: {}", self.0))
    }
}

type Checked = Result<(), ScopeError>;

fn require(is_allowed: bool, message: impl FnOnce() -> String) -> Checked {
    is_allowed
        .then_some(())
        .ok_or_else(|| ScopeError(message()))
}

impl Scope {
    /// Validates the entries and converts them to the spelling that is stored.
    pub(super) fn normalize(&mut self) -> Vec<FieldError> {
        type Normalize = fn(&str) -> Result<String, String>;
        let mut errors = Vec::new();
        if self.prefixes.is_empty() {
            errors.push(error("/scope/prefixes", "must have at least one entry"));
        }
        let lists: [(&str, &mut Vec<String>, Normalize); 4] = [
            ("prefixes", &mut self.prefixes, |text| {
                check_prefix(text).map(|()| text.to_owned())
            }),
            ("hostnames", &mut self.hostnames, host_entry),
            ("networks", &mut self.networks, |text| {
                parse_network(text).map(|network| network.to_string())
            }),
            ("use", &mut self.r#use, use_entry),
        ];
        for (field, entries, normalize) in lists {
            if entries.len() > ENTRIES_MAX {
                let message = format!("must have at most {ENTRIES_MAX} entries");
                errors.push(error(format!("/scope/{field}"), message));
                continue;
            }
            for (index, entry) in entries.iter_mut().enumerate() {
                match normalize(entry.trim()) {
                    Ok(normal) => *entry = normal,
                    Err(message) => errors.push(error(format!("/scope/{field}/{index}"), message)),
                }
            }
        }
        errors
    }

    /// Returns true if the name has one of the prefixes.
    pub fn owns(&self, name: &str) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Returns true if the account owns the resource or may refer to it.
    pub fn knows(&self, kind: Kind, name: &str) -> bool {
        let names_it = |entry: &String| entry.split('/').take(2).eq([kind.as_str(), name]);
        self.owns(name) || self.r#use.iter().any(names_it)
    }

    /// Returns true if a name can have both `prefix` and one of the scope's prefixes.
    pub fn overlaps_prefix(&self, prefix: &str) -> bool {
        self.owns(prefix) || self.prefixes.iter().any(|own| own.starts_with(prefix))
    }

    /// Returns true if a request can match both an `entry` of `hostnames` and one of the scope's.
    pub fn overlaps_host(&self, entry: &str) -> bool {
        let (host, path) = host_and_path(entry);
        entry != FREE_HOSTS
            && self.named_hosts().any(|(own_host, own_path)| {
                hostname::intersect(host, own_host)
                    && (is_below(path, own_path) || is_below(own_path, path))
            })
    }

    /// Checks that the account may read the resource.
    pub fn check_name(&self, kind: Kind, name: &str) -> Checked {
        require(self.owns(name), || {
            let prefixes = &self.prefixes;
            format!("{kind} {name:?}: the name starts with none of `scope.prefixes` {prefixes:?}")
        })
    }

    /// Checks that the account may write a resource with this key.
    pub fn check_key(&self, key: &ResourceKey) -> Checked {
        require(key.kind.info().is_delegable, || {
            format!("{key}: only an account without a scope may write this kind")
        })?;
        let adds_only_hosts = self.hostnames == [FREE_HOSTS] && self.networks.is_empty();
        require(!adds_only_hosts || key.kind == Kind::Route, || {
            format!(
                "{key}: a scope with only `*` in `hostnames`, and without `networks`, may write only Routes"
            )
        })?;
        self.check_name(key.kind, key.name.as_str())
    }

    /// Checks that the account may write this stored document, or replace it.
    pub fn check_document(&self, key: &ResourceKey, document: &[u8]) -> Checked {
        self.check_fields(key, document, false)
    }

    /// Works like [`Scope::check_document`]. A namespace may also set the confined fields.
    pub(crate) fn check_fields(
        &self,
        key: &ResourceKey,
        document: &[u8],
        is_namespace: bool,
    ) -> Checked {
        self.check_key(key)?;
        let spec = serde_json::from_slice(document).map_err(|_| unreadable().at(key))?;
        let mut checked = Ok(());
        walk(key.kind, &spec, |visit| {
            if checked.is_ok() {
                let result = self.check_value(key, visit, is_namespace);
                checked = result.map_err(|error| error.at(visit.pointer()));
            }
        });
        let checked = checked
            .and_then(|()| self.check_shared_services(key.kind, &spec))
            .and_then(|()| self.check_matches(key.kind, &spec));
        checked.map_err(|error| error.at(key))
    }

    /// Checks that `address` is an IP address in one of the networks. A hostname is refused,
    /// because its owner could point it anywhere.
    pub fn check_address(&self, address: &str) -> Checked {
        let ip = address
            .parse::<SocketAddr>()
            .map(|it| it.ip().to_canonical());
        let mut networks = self.networks.iter().flat_map(|text| parse_network(text));
        let is_inside = ip.is_ok_and(|ip| networks.any(|network| network.contains(&ip)));
        require(is_inside, || {
            let networks = &self.networks;
            format!("{address:?} is not an IP address in `scope.networks` {networks:?}")
        })
    }

    /// Checks that the account may name a listener that has `routes: Named` or `protocol: TCP`.
    pub fn check_listener(&self, name: &str) -> Checked {
        let checked = self.check_entry(&format!("{}/{name}", Kind::Listener), |it, own| it == own);
        checked.map_err(|error| error.at("/listeners"))
    }

    /// Checks that the account may route requests for this host and normalized path.
    pub fn check_request(&self, host: &str, path: &str) -> Checked {
        require(self.paths_of(host).any(|own| is_below(path, own)), || {
            let hostnames = &self.hostnames;
            format!("\"{host}{path}\" is not in `scope.hostnames` {hostnames:?}")
        })
    }

    /// Returns true if the account may add routes for hosts that it does not name. The configuration then decides
    /// whether such a host is free.
    pub fn takes_free_hosts(&self) -> bool {
        self.hostnames.iter().any(|entry| entry == FREE_HOSTS)
    }

    fn named_hosts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.hostnames
            .iter()
            .filter(|entry| *entry != FREE_HOSTS)
            .map(|entry| host_and_path(entry))
    }

    /// Returns the paths that the account has on a host, which may be a wildcard. The empty path
    /// stands for the whole host.
    fn paths_of(&self, host: &str) -> impl Iterator<Item = &str> {
        self.named_hosts().filter_map(move |(own, path)| {
            let is_subdomain = own.strip_prefix('*').is_some_and(|end| host.ends_with(end));
            (own == host || is_subdomain).then_some(path)
        })
    }

    fn check_value(&self, key: &ResourceKey, visit: &Visit<'_, '_>, is_namespace: bool) -> Checked {
        let text = visit.value.as_str().unwrap_or_default();
        let field = visit.owner.map(|(field, _)| field);
        match (visit.ty, visit.value) {
            (_, Document::Null) | (Type::List(..), _) => return Ok(()),
            (Type::Reference(target), _) => return self.check_reference(target.kind, text, visit),
            (Type::Map(element, _), Document::Object(_))
                if matches!(**element, Type::Reference(_)) =>
            {
                return Ok(());
            }
            (Type::Object(_) | Type::Map(..), Document::Object(_)) => {}
            // The walk would skip the fields of another form.
            (Type::Object(_) | Type::Map(..), _) => return Err(unreadable()),
            _ => {}
        }
        let text_of = |name| visit.child(name).and_then(Document::as_str);
        match field.and_then(|field| field.reach) {
            _ if is_namespace && visit.is_confined() => Ok(()),
            None if field.is_some() => Err(unreadable()),
            Some(_) if field.is_some_and(|it| it.name == "script") => {
                self.check_entry(SCRIPTS, |it, own| it == own)
            }
            Some(_) if field.is_some_and(|field| field.name == "bypasses") => {
                require(self.owns(text), || {
                    format!("only the owner of the Policy {text:?} may let requests get around it")
                })
            }
            None | Some(Reach::Harmless | Reach::MatchedHost | Reach::PastGuards) => Ok(()),
            Some(Reach::Endpoint) => match (text_of("root"), socket_path(text)) {
                (Some(root), _) => self.check_directory(root, text_of("path").unwrap_or_default()),
                (None, Some(path)) => {
                    self.check_entry(&format!("Socket{path}"), |it, own| it == own)
                }
                (None, None) => self.check_address(text),
            },
            Some(Reach::Cluster(effect)) => Err(ScopeError(format!(
                "only an account without a scope may set this field, because {effect}"
            ))),
            Some(Reach::Registry) => self.check_registry_name(
                text_of("source").unwrap_or_default(),
                text_of("service").unwrap_or(key.name.as_str()),
            ),
        }
    }

    fn check_directory(&self, root: &str, path: &str) -> Checked {
        let path = relative(path).map_err(|_| unreadable())?;
        self.check_entry(
            format!("Files/{root}/{path}").trim_end_matches('/'),
            is_below,
        )
    }

    /// Returns the length of the start of `path` that the scope's widest matching `Files` entry names.
    pub fn granted_directory(&self, root: &str, path: &str) -> Option<usize> {
        let start = format!("Files/{root}/");
        let entry = format!("{start}{path}");
        let grants = self
            .r#use
            .iter()
            .filter(|own| is_below(entry.trim_end_matches('/'), own));
        grants
            .map(|own| own.len().saturating_sub(start.len()))
            .min()
    }

    /// Checks that `entry` is allowed by one of the scope's entries in `use`.
    fn check_entry(&self, entry: &str, is_allowed: fn(&str, &str) -> bool) -> Checked {
        let is_listed = self.r#use.iter().any(|own| is_allowed(entry, own));
        require(is_listed, || format!("`scope.use` lacks {entry:?}"))
    }

    fn check_reference(&self, kind: Kind, name: &str, visit: &Visit<'_, '_>) -> Checked {
        if visit.is_switched_off() {
            // An admin may have attached even one of the team's own policies to a listener.
            return Err(ScopeError(format!(
                "only an account without a scope may switch off the {kind} {name:?}; attach it \
                 only to the rules that need it"
            )));
        }
        require(self.knows(kind, name), || {
            format!(
                "{kind} {name:?} starts with none of `scope.prefixes` {:?}, and `scope.use` lacks \
                 \"{kind}/{name}\"",
                self.prefixes
            )
        })
    }

    /// Checks that a shared service gets requests only as its own guards have seen them.
    fn check_shared_services(&self, kind: Kind, spec: &Document<'_>) -> Checked {
        let found = change_past_guards(kind, spec, |it| !self.owns(it), |it| self.owns(it));
        found.map_or(Ok(()), |(name, pointer)| {
            Err(ScopeError(format!(
                "{pointer}: only an account without a scope may combine this with the shared \
                 Service {name:?}, because it could get around that service's policies"
            )))
        })
    }

    /// Checks a service's name in a registry. A prefix covers only plain names, because other
    /// characters could select another domain, group or key.
    fn check_registry_name(&self, registry: &str, name: &str) -> Checked {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let whole = format!("{}/{registry}", Kind::Discovery);
        let entry = format!("{whole}/{name}");
        let may_choose = self.owns(registry) || self.r#use.contains(&whole);
        let is_own = may_choose && self.owns(name) && name.bytes().all(is_plain);
        let is_in_namespace = entry.rsplit_once('/').is_some_and(|(namespace, service)| {
            name.contains('/')
                && service.bytes().all(|it| is_plain(it) || it == b':')
                && self.r#use.contains(&format!("{namespace}/*"))
        });
        require(
            is_own || is_in_namespace || self.r#use.contains(&entry),
            || {
                format!(
                    "`scope.use` lacks {entry:?}; {whole:?} would allow only names without dots \
                     that start with one of `scope.prefixes`"
                )
            },
        )
    }

    /// Checks the hosts and paths that a route matches. Other kinds match no requests.
    fn check_matches(&self, kind: Kind, spec: &Document<'_>) -> Checked {
        let route = match kind.route_reader() {
            Some(read) => read(spec),
            None if kind.is_stream_route() => parse_stream_route(kind, spec),
            None => return Ok(()),
        };
        let route = route.map_err(|_| unreadable())?.spec;
        if kind.claims_listeners() {
            return route
                .listeners
                .iter()
                .try_for_each(|it| self.check_listener(it));
        }
        let hostnames = &self.hostnames;
        require(!route.hostnames.is_empty(), || {
            format!("/hostnames: is required, and must be in `scope.hostnames` {hostnames:?}")
        })?;
        let is_shared = |host: &&String| !self.paths_of(host).any(str::is_empty);
        for host in route.hostnames.iter().filter(is_shared) {
            let is_named = self.paths_of(host).next().is_some();
            if !is_named && self.takes_free_hosts() && kind == Kind::Route && is_domain(host) {
                continue;
            }
            require(is_named, || {
                format!("/hostnames: {host:?} is not in `scope.hostnames` {hostnames:?}")
            })?;
            require(kind != Kind::TlsRoute, || {
                format!("/hostnames: a TLSRoute needs all of {host:?} in `scope.hostnames`")
            })?;
            // A GRPCRoute deactivates the younger Routes of its hosts, whatever their paths are.
            require(!kind.is_grpc(), || {
                format!(
                    "/hostnames: a GRPCRoute needs all of {host:?} in `scope.hostnames`; use a \
                     Route with the path prefix /PACKAGE.SERVICE"
                )
            })?;
            for (index, rule) in route.rules.iter().enumerate() {
                let checked = rule.matches.iter().try_for_each(|found| {
                    require(
                        found.path.match_type != PathMatchType::RegularExpression,
                        || {
                            format!(
                                "an expression for the path needs all of {host:?} in \
                                 `scope.hostnames`"
                            )
                        },
                    )?;
                    self.check_request(host, &found.path.value)
                });
                checked.map_err(|error| error.at(format_args!("/rules/{index}")))?;
            }
        }
        Ok(())
    }
}

/// Returns a shared service of a spec, and the pointer to a field that changes its requests. The
/// writer's own policies count as changes, because their identity headers apply to all routes of a service.
pub fn change_past_guards(
    kind: Kind,
    spec: &Document<'_>,
    is_shared_service: impl Fn(&str) -> bool,
    is_own_policy: impl Fn(&str) -> bool,
) -> Option<(String, String)> {
    let mut shared = None;
    let mut change = None;
    walk(kind, spec, |visit| {
        let name = visit.value.as_str().unwrap_or_default();
        let refers_to = |kind| matches!(visit.ty, Type::Reference(it) if it.kind == kind);
        if refers_to(Kind::Service) && is_shared_service(name) {
            shared.get_or_insert_with(|| name.to_owned());
        }
        let reach = visit.owner.and_then(|(field, _)| field.reach);
        // The routes to a team's service could change the requests that reach its fallback.
        let is_fallback = kind == Kind::Service && refers_to(Kind::Service);
        if is_fallback
            || reach == Some(Reach::PastGuards)
            || (refers_to(Kind::Policy) && is_own_policy(name))
        {
            change.get_or_insert_with(|| visit.pointer());
        }
    });
    shared.zip(change)
}

/// Returns true if a customer could own the host. A route without `hostnames` keeps addresses and local names.
fn is_domain(host: &str) -> bool {
    host.contains('.') && !host.contains(['*', '_']) && host.parse::<std::net::IpAddr>().is_err()
}

fn host_and_path(entry: &str) -> (&str, &str) {
    entry.split_at(entry.find('/').unwrap_or(entry.len()))
}

fn unreadable() -> ScopeError {
    ScopeError("only an account without a scope may write this value".to_owned())
}

/// Returns true if `path` is `own` or continues it with further segments.
fn is_below(path: &str, own: &str) -> bool {
    let rest = path.strip_prefix(own);
    own.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn host_entry(text: &str) -> Result<String, String> {
    if text == FREE_HOSTS {
        return Ok(text.to_owned());
    }
    if text.contains("://") {
        return Err("must have no scheme, as in \"api.example.com/shop\"".to_owned());
    }
    let (host, path) = host_and_path(text);
    let host = hostname::to_ascii(hostname::without_dot(host)).to_ascii_lowercase();
    let host = hostname_or_wildcard(&host)?;
    let path = path.trim_end_matches('/');
    if path.is_empty() {
        return Ok(host);
    }
    if path.contains(['*', '{', '?', '#']) {
        return Err("the path must be a plain prefix, as in \"api.example.com/shop\"".to_owned());
    }
    let path = path::normalize(path, EscapedSlashes::Refuse).map_err(|error| error.to_string())?;
    Ok(host + path.trim_end_matches('/'))
}

fn use_entry(text: &str) -> Result<String, String> {
    let expected = "must be KIND/NAME, such as \"Policy/login\", or Discovery/REGISTRY/NAME, \
                    Files/ROOT/PATH, Socket/PATH or Scripts";
    if text.eq_ignore_ascii_case(SCRIPTS) {
        return Ok(SCRIPTS.to_owned());
    }
    match text.split_once('/') {
        Some((kind, path)) if kind.eq_ignore_ascii_case("files") => {
            let path = relative(path)?;
            Name::new(path.split('/').next().unwrap_or_default()).map_err(|it| it.to_string())?;
            return Ok(format!("Files/{path}"));
        }
        Some((kind, path)) if kind.eq_ignore_ascii_case("socket") => {
            let path = format!(
                "/{}",
                path.trim_start_matches("unix:").trim_start_matches('/')
            );
            return check_socket(&path).map(|()| format!("Socket{path}"));
        }
        _ => {}
    }
    let mut parts = text.splitn(3, '/');
    let kind = parts.next().and_then(Kind::from_typed).ok_or(expected)?;
    let name = Name::new(parts.next().ok_or(expected)?).map_err(|error| error.to_string())?;
    if kind.info().if_deleted.is_none() && kind != Kind::Listener {
        return Err(format!("no resource can refer to a {kind}"));
    }
    match parts.next() {
        None => Ok(format!("{kind}/{name}")),
        Some(entry) if kind == Kind::Discovery && !entry.is_empty() => {
            Ok(format!("{kind}/{name}/{entry}"))
        }
        Some(_) => Err(expected.to_owned()),
    }
}
