//! The kinds of resources. Each kind has a folder with its declaration (`mod.rs` and `fields.rs`),
//! its typed spec and its parser. [`crate::spec`] exports the specs and parsers.
//!
//! To add a kind, write its folder and list it here. The admin API, the command line, feature
//! levels, references, encryption, redaction and the schemas all follow from the declaration, and
//! so does the code for routes. A kind that is not a route also needs an arm in the table's
//! `compile` and `remove`, and in the admin API's `admit`.

pub(super) mod acme_issuer;
pub(super) mod certificate;
pub mod columns;
pub(super) mod consumer;
pub(super) mod discovery;
pub(super) mod grpc_route;
pub(super) mod listener;
pub(super) mod policy;
pub(super) mod route;
pub(super) mod service;
pub(super) mod stream_route;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::columns::Column;
use self::route::spec::RouteSpec;
use super::schema::document::Document;
use super::schema::report::Parsed;
use super::schema::walk::Summary;
use super::schema::{Protection, Type};
use super::spec::FieldError;

/// The kind of a resource. The log stores it as a number, so that a node can pass on unknown kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "u16", into = "u16")]
pub enum Kind {
    /// Rules that match and handle HTTP requests (Gateway API `HTTPRoute`).
    Route,
    /// A backend and its endpoints.
    Service,
    /// Rules that match and handle gRPC calls (Gateway API `GRPCRoute`).
    GrpcRoute,
    /// A certificate chain and its private key, chosen by server name.
    Certificate,
    /// A service registry whose instances become endpoints.
    Discovery,
    /// Request checks and response processing.
    Policy,
    /// A caller and its credentials.
    Consumer,
    /// A certificate authority from which the cluster orders certificates.
    AcmeIssuer,
    /// A port on which the nodes accept clients.
    Listener,
    /// A route for the connections of TCP listeners (Gateway API `TCPRoute`).
    TcpRoute,
    /// A route for TLS connections, by server name (Gateway API `TLSRoute`).
    TlsRoute,
    /// A route for the flows of UDP listeners (Gateway API `UDPRoute`).
    UdpRoute,
    /// A kind from a later version, which is stored and passed on unchanged.
    Unknown(u16),
}

/// The declaration of a kind.
#[derive(Debug)]
pub struct KindInfo {
    /// The number that is stored. It never changes.
    code: u16,
    /// The name in documents.
    pub name: &'static str,
    /// The path segment in the admin API.
    pub plural: &'static str,
    /// Further names that the command line accepts.
    pub aliases: &'static [&'static str],
    /// The description for users.
    pub doc: &'static str,
    /// The level that introduced the kind, like [`Field::since`](super::schema::Field::since).
    pub since: u32,
    /// The effect of a deletion on the resources that refer to the deleted one, or `None` if no
    /// field refers to this kind.
    pub if_deleted: Option<&'static str>,
    /// Whether accounts with a scope may write the kind. Its fields then need their
    /// [`Reach`](super::schema::Reach).
    pub is_delegable: bool,
    /// The columns of `raftgate get`, after the name, revision and time.
    pub columns: &'static [Column],
    /// Checks a spec without keys or a clock, and returns its warnings.
    pub validate: fn(&Value) -> Result<Vec<String>, Vec<FieldError>>,
    role: Role,
    declaration: Declaration,
}

/// The parser of a kind of route. All of them produce the same typed spec.
pub type RouteReader = fn(&Document<'_>) -> Result<Parsed<RouteSpec>, Vec<FieldError>>;

/// The part that a kind plays in a request.
#[derive(Debug)]
enum Role {
    /// Matches requests.
    Route { read: RouteReader, is_grpc: bool },
    /// Receives requests.
    Backend,
    /// Only configures how requests are handled.
    Setting,
}

/// The type of a kind's spec, which is built on first use.
#[derive(Debug)]
struct Declaration {
    build: fn() -> Type,
    built: OnceLock<(Type, Summary)>,
}

impl Declaration {
    const fn new(build: fn() -> Type) -> Declaration {
        Declaration {
            build,
            built: OnceLock::new(),
        }
    }

    fn get(&self) -> &(Type, Summary) {
        self.built.get_or_init(|| {
            let spec = (self.build)();
            let summary = Summary::of(&spec);
            (spec, summary)
        })
    }
}

static UNKNOWN: KindInfo = KindInfo {
    code: 0,
    name: "Unknown",
    plural: "unknown",
    aliases: &[],
    doc: "A kind from a later version.",
    since: 0,
    if_deleted: None,
    is_delegable: false,
    columns: &[],
    validate: |_| {
        Err(vec![FieldError {
            path: String::new(),
            message: "this kind is not supported yet".to_owned(),
        }])
    },
    role: Role::Setting,
    declaration: Declaration::new(|| Type::Json),
};

impl KindInfo {
    /// Returns the type of the spec.
    pub fn spec(&self) -> &Type {
        &self.declaration.get().0
    }

    pub(super) fn summary(&self) -> &Summary {
        &self.declaration.get().1
    }

    /// Returns true if a spec can contain a secret that is stored in this form.
    pub fn has_secrets(&self, protection: Protection) -> bool {
        self.summary().protections.contains(&protection)
    }

    /// Returns true if a spec can refer to a resource of `kind`.
    pub fn can_refer_to(&self, kind: Kind) -> bool {
        self.summary().targets.contains(&kind)
    }
}

impl Kind {
    /// The kinds that this version serves. The list grows in later versions.
    pub const ALL: [Kind; 12] = [
        Kind::Route,
        Kind::Service,
        Kind::GrpcRoute,
        Kind::Certificate,
        Kind::Discovery,
        Kind::Policy,
        Kind::Consumer,
        Kind::AcmeIssuer,
        Kind::Listener,
        Kind::TcpRoute,
        Kind::TlsRoute,
        Kind::UdpRoute,
    ];

    /// Returns the declaration of the kind.
    pub fn info(self) -> &'static KindInfo {
        match self {
            Kind::Route => &route::KIND,
            Kind::Service => &service::KIND,
            Kind::GrpcRoute => &grpc_route::KIND,
            Kind::Certificate => &certificate::KIND,
            Kind::Discovery => &discovery::KIND,
            Kind::Policy => &policy::KIND,
            Kind::Consumer => &consumer::KIND,
            Kind::AcmeIssuer => &acme_issuer::KIND,
            Kind::Listener => &listener::KIND,
            Kind::TcpRoute => &stream_route::TCP_KIND,
            Kind::TlsRoute => &stream_route::TLS_KIND,
            Kind::UdpRoute => &stream_route::UDP_KIND,
            Kind::Unknown(_) => &UNKNOWN,
        }
    }

    /// Returns the kinds that match requests.
    pub fn routes() -> impl Iterator<Item = Kind> {
        Kind::ALL.into_iter().filter(|kind| kind.is_route())
    }

    /// Returns true if resources of this kind match requests.
    pub fn is_route(self) -> bool {
        self.route_reader().is_some()
    }

    /// Returns true if resources of this kind match whole connections or flows.
    pub fn is_stream_route(self) -> bool {
        self == Kind::TlsRoute || self.claims_listeners()
    }

    /// Returns true if a route of this kind gets everything that arrives at its listeners.
    pub fn claims_listeners(self) -> bool {
        matches!(self, Kind::TcpRoute | Kind::UdpRoute)
    }

    /// Returns the parser of the spec, if the kind is a route.
    pub fn route_reader(self) -> Option<RouteReader> {
        match self.info().role {
            Role::Route { read, .. } => Some(read),
            Role::Backend | Role::Setting => None,
        }
    }

    /// Returns true for a route that matches only gRPC calls. It cannot share a host with others.
    pub fn is_grpc(self) -> bool {
        matches!(self.info().role, Role::Route { is_grpc: true, .. })
    }

    /// Returns true if requests are counted for each resource of this kind.
    pub fn has_traffic(self) -> bool {
        self.is_stream_route() || !matches!(self.info().role, Role::Setting)
    }

    /// Returns the name used in documents, such as `Route` or `Service`.
    pub fn as_str(self) -> &'static str {
        self.info().name
    }

    /// Returns the path segment used in the admin API, such as `routes` or `services`.
    pub fn plural(self) -> &'static str {
        self.info().plural
    }

    /// Returns the names of the fields, at any depth, that contain secrets. To find the secrets in
    /// a spec, use [`secrets`](super::schema::walk::secrets).
    pub fn secret_fields(self) -> &'static [&'static str] {
        &self.info().summary().secret_fields
    }

    /// Returns the kind with this path segment, if this version serves it.
    pub fn from_plural(plural: &str) -> Option<Kind> {
        Kind::find(|info| info.plural == plural)
    }

    /// Returns the kind with this name, plural or alias, in any letter case.
    pub fn from_typed(text: &str) -> Option<Kind> {
        Kind::find(|info| {
            let mut names = [&info.name, &info.plural].into_iter().chain(info.aliases);
            names.any(|name| name.eq_ignore_ascii_case(text))
        })
    }

    fn find(is_wanted: impl Fn(&KindInfo) -> bool) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| is_wanted(kind.info()))
    }
}

impl From<u16> for Kind {
    fn from(code: u16) -> Kind {
        Kind::find(|info| info.code == code).unwrap_or(Kind::Unknown(code))
    }
}

impl From<Kind> for u16 {
    fn from(kind: Kind) -> u16 {
        if let Kind::Unknown(code) = kind {
            return code;
        }
        kind.info().code
    }
}

impl FromStr for Kind {
    type Err = ();

    fn from_str(name: &str) -> Result<Kind, ()> {
        Kind::find(|info| info.name == name).ok_or(())
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
