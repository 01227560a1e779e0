//! Checks that a team's route takes neither a reserved listener nor another team's host or port.

use raftgate_model::access::Scope;
use raftgate_model::spec::parse_stream_route;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::{NodeListeners, RouteOutline, Snapshot};

use crate::protocol::problem::Problem;

/// A scope, and the configuration in which its routes make their claims.
pub(crate) struct Claims<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) table: &'a Snapshot,
    pub(crate) node: &'a NodeListeners,
}

impl Claims<'_> {
    /// Checks a stored document of any kind.
    pub(crate) fn check_document(&self, key: &ResourceKey, spec: &[u8]) -> Result<(), Problem> {
        let of_stream = || {
            let document = serde_json::from_slice(spec)
                .ok()
                .filter(|_| key.kind.is_stream_route())?;
            let route = parse_stream_route(key.kind, &document).ok()?.spec;
            Some(RouteOutline {
                key: key.clone(),
                hostnames: route.hostnames,
                listeners: route.listeners,
            })
        };
        let outline = RouteOutline::of_document(key, spec).or_else(of_stream);
        outline.map_or(Ok(()), |it| self.check(&it))
    }

    pub(crate) fn check(&self, route: &RouteOutline) -> Result<(), Problem> {
        let key = &route.key;
        for name in route.listeners.iter().filter(|it| self.is_reserved(it)) {
            let checked = self.scope.check_listener(name);
            checked.map_err(|error| Problem::forbidden(format!("{key}: {error}")))?;
        }
        let claims = match key.kind {
            Kind::TcpRoute | Kind::UdpRoute => &route.listeners,
            Kind::TlsRoute => &route.hostnames,
            _ => return Ok(()),
        };
        let is_foreign = |name: &Name| !self.scope.owns(name.as_str());
        let is_taken = |claim: &&String| {
            self.table
                .stream_claimants(key.kind, claim)
                .any(|it| is_foreign(&it.route))
                || (key.kind == Kind::TlsRoute && self.table.has_route_for(claim, is_foreign))
        };
        claims.iter().find(is_taken).map_or(Ok(()), |claim| {
            Err(Problem::forbidden(format!(
                "{key}: a route outside `scope.prefixes` has {claim:?}, and this route would take \
                 all of its connections"
            )))
        })
    }

    fn is_reserved(&self, listener: &str) -> bool {
        let resource = Name::new(listener)
            .ok()
            .and_then(|it| self.table.listener_resources().get(&it));
        resource.is_some_and(|it| it.spec.role.is_reserved())
            || self
                .node
                .open
                .iter()
                .any(|it| it.name() == listener && it.role.is_reserved())
    }
}
