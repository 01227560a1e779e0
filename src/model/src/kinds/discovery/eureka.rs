//! A `Discovery` of type Eureka.

use std::time::Duration;

use http::uri::PathAndQuery;
use itertools::Itertools as _;

use super::parse::{TYPES, drop_guard, login, route_template, servers_at};
use super::spec::{DiscoverySpec, Registry, RegistryServers};
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::spec::Secret;

/// The default hold. After a restart of Eureka, a heartbeat and its response cache take 30 s each.
const HOLD: Duration = Duration::from_secs(180);

/// The settings for Netflix Eureka.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eureka {
    /// The addresses of the servers.
    pub servers: RegistryServers,
    /// The path that lists all applications.
    pub path: PathAndQuery,
    /// The username and password for Basic authentication.
    pub login: Option<(String, Secret)>,
    /// Whether an instance is reached at its IP address instead of its hostname.
    pub prefers_ip: bool,
    /// Whether a service is a virtual address instead of an application.
    pub uses_vip: bool,
}

/// Splits a URL before its path.
fn split(url: &str) -> (&str, &str) {
    let url = url.trim().trim_end_matches('/');
    url.match_indices('/')
        .nth(2)
        .map_or((url, "/eureka"), |(index, _)| url.split_at(index))
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<DiscoverySpec> {
    let object = cursor.object(report)?;
    object.tag(&TYPES, report)?;
    let field = object.require("guard", report)?;
    let mut guard = drop_guard(&field, report)?;
    if field.peek("hold").is_none() {
        guard.hold = HOLD;
    }
    let mut routes = object.optional("routes", |field| route_template(field, report))?;
    if let Some(routes) = &mut routes {
        routes
            .include
            .iter_mut()
            .chain(&mut routes.exclude)
            .for_each(|pattern| pattern.make_ascii_lowercase());
        if !routes.tags.is_empty() {
            report.error("/routes/tags", "Eureka has no tags; use `metadata`");
        }
    }
    let servers = servers_at(&object, 8761, |url| split(url).0, report)?;
    let addresses = object.list("addresses", report);
    let base = addresses
        .iter()
        .filter_map(|field| Some(split(field.string(&mut Report::default())?).1))
        .all_equal_value()
        .ok();
    let path = base
        .filter(|base| !base.contains([',', '?', '#', '@']))
        .and_then(|base| format!("{base}/apps").parse().ok());
    if path.is_none() {
        report.error(
            "/addresses",
            "each entry must be one URL, and all need the same path, such as /eureka",
        );
    }
    let eureka = Eureka {
        servers,
        path: path?,
        login: login(&object, report)?,
        uses_vip: object.optional("useVipAddress", |field| field.boolean(report))? == Some(true),
        prefers_ip: object.boolean("preferIpAddress", report)?,
    };
    Some(DiscoverySpec {
        registry: Registry::Eureka(eureka),
        guard,
        routes,
    })
}
