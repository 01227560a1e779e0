//! Checks an endpoint on which several clients have given up, and ejects it if it does not respond either.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::time;
use raftgate_table::{Service, Snapshot};

use super::{Upstreams, key_of};
use crate::Endpoint;
use crate::census::Place;
use crate::monitor::probe::Probe;

impl Upstreams {
    /// Records that a client has left after a `wait` for the headers of an endpoint. Returns the endpoint if the
    /// caller must pass it to [`Upstreams::check_hanging`].
    pub fn note_abandoned(
        &self,
        service: &Service,
        place: &Rc<Place>,
        client: u64,
        wait: Duration,
    ) -> Option<Rc<Endpoint>> {
        let services = self.services.borrow();
        let endpoints = &services.get(&key_of(&service.id))?.endpoints;
        let endpoint = endpoints
            .iter()
            .find(|endpoint| Rc::ptr_eq(endpoint.place(), place))?;
        let may_eject = service.spec.health_check().passive.consecutive_errors > 0;
        (may_eject && endpoint.health().note_abandoned(client, wait, time::now()))
            .then(|| Rc::clone(endpoint))
    }

    /// Sends a request of the gateway's own to an endpoint, and ejects the endpoint if it gets no response.
    pub async fn check_hanging(
        &self,
        table: &Snapshot,
        service: &Arc<Service>,
        endpoint: &Rc<Endpoint>,
    ) {
        let probe = Probe {
            service: Arc::clone(service),
            certificate: table.client_certificate(service).ok().flatten().cloned(),

            address: endpoint.address().to_owned(),
            path: None,
            host: None,
            is_https: false,
            is_marked: false,
            hanging: Some(endpoint.id().clone()),
        };
        let result = self.registry.probe(probe).await;
        if endpoint.health().end_check()
            && let Err(problem) = result
        {
            let reason =
                format!("clients gave up waiting, and the gateway's own request failed: {problem}");
            self.eject(
                service,
                endpoint,
                &reason,
                self.has_usable_fallback(table, service),
            );
        }
    }
}
