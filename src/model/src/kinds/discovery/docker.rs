//! A `Discovery` of type Docker, which limits what the labels of containers may claim.

use std::time::Duration;

use super::parse::{TYPES, text};
use crate::schema::cursor::Cursor;
use crate::schema::host::hostname_or_wildcard;
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::{Kind, Name, hostname};

/// The settings for Docker. Each node's file names its socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerSpec {
    /// The hosts and wildcards that labels may name.
    pub hostnames: Vec<String>,
    /// The policies that labels may name, or `None` for all.
    pub allowed_policies: Option<Vec<Name>>,
    /// The networks whose addresses all nodes reach.
    pub shared_networks: Vec<String>,
    /// The time for which a route outlasts its containers.
    pub forget_after: Duration,
}

impl DockerSpec {
    /// Returns true if labels may name a host.
    pub fn allows_host(&self, host: &str) -> bool {
        self.hostnames
            .iter()
            .any(|pattern| hostname::specificity(Some(pattern), host).is_some())
    }
}

pub(super) fn fields() -> [Field; 4] {
    let policy = Type::reference(
        Kind::Policy,
        "the routes of containers that name it get 500",
    );
    [
        Field::new(
            "hostnames",
            Type::Host.list(256),
            "The hosts that labels may name, each exact or a wildcard. Defaults to none.",
        ),
        Field::new(
            "allowedPolicies",
            policy.list(256),
            "The policies that labels may name. Defaults to all.",
        ),
        Field::new(
            "sharedNetworks",
            Type::text(255).list(64),
            "The Docker networks whose addresses every node reaches, such as an overlay.",
        ),
        Field::new(
            "forgetAfter",
            Type::duration("0s", "24h"),
            "The time for which a route responds with 503 after its last container has stopped.",
        )
        .or("1h"),
    ]
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<DockerSpec> {
    let object = cursor.object(report)?;
    object.tag(&TYPES, report)?;
    if let Some(field) = object.get("tls") {
        field.fail(
            report,
            "does not apply to Docker; set `docker.socket` in each node's file",
        );
    }
    let policies = object.each(
        "allowedPolicies",
        |field, report| field.name(report),
        report,
    );
    Some(DockerSpec {
        hostnames: object.each(
            "hostnames",
            |field, report| field.read(hostname_or_wildcard, report),
            report,
        ),
        allowed_policies: object.get("allowedPolicies").map(|_| policies),
        shared_networks: object.each("sharedNetworks", text, report),
        forget_after: object.duration("forgetAfter", report)?,
    })
}
