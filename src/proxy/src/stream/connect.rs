//! Finds the service of a connection, checks its policies, and connects to an endpoint.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::{Protocol, StreamMode, Variable};
use raftgate_table::policy;
use raftgate_table::{Matched, Service, Snapshot};
use raftgate_upstream::balance::{choose, stable_hash};
use raftgate_upstream::{
    Admission, Claims, Endpoint, InFlight, NoEndpoint, Refused, SendFailure, Switched, proxy_header,
};

use super::Client;
use super::record::{Ending, StreamRecord};
use crate::connection::Downstream;
use crate::exchange::forward::overload::{admit, note_outcome};
use crate::exchange::prepare::first_report::await_first_report;
use crate::worker::Worker;
use crate::worker::callers::Origin;
use crate::worker::queue::Waiter;
use crate::worker::uses::{Kind, Use};

/// The maximum number of endpoints that are tried for one connection.
const ATTEMPTS_MAX: usize = 3;

/// A connection to an endpoint, which counts against the service's limits until it is dropped.
pub(super) struct Backend {
    pub(super) stream: Switched,
    /// The service and the hash of the endpoint, if the connection ends when that is down.
    pub(super) watched: Option<(Name, u64)>,
    _counted: Use,
    _in_flight: InFlight,
    _claims: Claims,
}

/// The rule and the service of a client that has passed their policies and limits.
pub(super) struct AdmittedStream {
    pub(super) matched: Matched,
    pub(super) service: Arc<Service>,
    pub(super) admission: Option<Admission>,
    pub(super) claims: Claims,
}

/// Finds the service of a connection or a flow, and checks its policies and limits.
pub(super) async fn admit_client(
    worker: &Worker,
    client: &Client<'_>,
    preferred: Option<&Name>,
    record: &mut StreamRecord,
    counted: &Use,
) -> Result<AdmittedStream, Ending> {
    let table = worker.live.load();
    record.revision = table.revision;
    let matched = table
        .find_stream(client.listener, &client.host)
        .map(|(matched, _)| matched);
    let route = matched.as_ref().map(|matched| &matched.rule.route);
    if let Some(block) = table.blocks().of_address(client.address(), route) {
        block.note_hit();
        return Err(Ending::Blocked);
    }
    record.sample(client, matched.as_ref());
    let matched = matched.ok_or(Ending::NoRoute)?;
    record.note_rule(&matched.rule);
    let mut origin = Origin::new(client.address(), client.mode.protocol());
    origin.set_target(&client.host, "");
    counted.with(|entry| {
        entry.origin = Some(origin);
        entry.note_match(&matched);
    });
    let mut service = choose_service(worker, &matched, preferred)?;
    record.service = Some(service.id.name.clone());
    let connection = policy::Connection {
        matched: &matched,
        host: &client.host,
        client: client.address(),
    };
    let chain = matched.connection_policies(client.listener.name(), &client.host, Some(&service));
    record.logged = table.telemetry(&chain, client.listener.name()).logged;
    let passed = connection
        .decide(&chain, &worker.checks)
        .await
        .map_err(|it| Ending::Refused(Box::new(it)))?;
    for (policy, section) in &passed.unrefused {
        worker.count_unrefused(&table, (policy, section.as_str()), client.address(), None);
    }
    if service.awaits_registry {
        service = await_first_report(worker, &service, None).await;
    }
    let foreign = table.foreign_team(&matched.rule.route, &service.id.name);
    let protocol = service.spec.protocol;
    if (protocol == Protocol::Udp) != (client.mode == StreamMode::Udp) {
        return Err(Ending::NoBackend(
            "a UDPRoute needs a service with `protocol: udp`, which no other route can use"
                .to_owned(),
        ));
    }
    if foreign.is_some() && !protocol.is_stream() {
        // The team could forge the headers that an HTTP backend trusts.
        return Err(Ending::NoBackend(
            "a team can use a shared service only if it has `protocol: tcp`".to_owned(),
        ));
    }
    let admission = admit(worker, &service, foreign).map_err(|_| Ending::Limited)?;
    let waiter = Waiter {
        standing: worker.checks.standing(
            &chain,
            &matched,
            &service.id.name,
            (&[], &Default::default()),
        ),
        ..Waiter::new(&matched, &service, client.address())
    };
    let place = worker
        .take_place(&waiter)
        .await
        .map_err(|_| Ending::Limited)?;
    let mut claims = Claims {
        of_service: place.map(Arc::new),
        of_caller: None,
    };
    claims.add_of_caller(passed.places);
    Ok(AdmittedStream {
        matched,
        service,
        admission,
        claims,
    })
}

pub(super) async fn connect(
    downstream: &Rc<Downstream>,
    client: Client<'_>,
    record: &mut StreamRecord,
) -> Result<Backend, Ending> {
    let worker = downstream.worker();
    let counted = Use::new(worker, Some(downstream), Kind::Connection);
    let AdmittedStream {
        matched,
        mut service,
        mut admission,
        claims,
    } = admit_client(worker, &client, None, record, &counted).await?;
    let table = Arc::clone(&matched.snapshot);
    let mut since = None;
    let arrived = time::now();
    let opened = loop {
        let opened = open(worker, &table, &service, &client, record, &counted).await;
        if !matches!(opened, Err(Ending::NoBackend(_) | Ending::ConnectFailed(_)))
            || worker.wait_limit(&service).is_none()
        {
            break opened;
        }
        counted.with(|entry| entry.place = None);
        let waiter = Waiter {
            connection: Some(downstream),
            arrived,
            ..Waiter::new(&matched, &service, client.address())
        };
        if worker.wait_for_endpoint(waiter, &mut since).await.is_err() {
            break opened;
        }
        service = worker.version_for_retry(&service, false);
    };
    counted.with(|entry| entry.note_response(Kind::Connection));
    if let Some(admission) = admission
        .as_mut()
        .filter(|_| !matches!(opened, Err(Ending::Limited)))
    {
        note_outcome(admission, &service, opened.is_err());
    }
    let (stream, endpoint, in_flight) = opened?;
    if service
        .spec
        .capacity()
        .is_some_and(|capacity| !capacity.counts_streams)
    {
        claims.of_service.iter().for_each(|place| place.finish());
    }
    record.add_bytes(client.early.len(), 0);
    Ok(Backend {
        stream,
        watched: service
            .spec
            .closes_when_down
            .then(|| (service.id.name.clone(), endpoint)),
        _counted: counted,
        _in_flight: in_flight,
        _claims: claims,
    })
}

/// Returns the `preferred` service if the rule has it, and otherwise chooses one by weight.
pub(super) fn choose_service(
    worker: &Worker,
    matched: &Matched,
    preferred: Option<&Name>,
) -> Result<Arc<Service>, Ending> {
    let references = &matched.rule.rule.backend_refs;
    let index = references.iter().position(|it| Some(&it.name) == preferred);
    let index = index.or_else(|| choose(references.iter().map(|it| it.weight), worker.point()));
    let index = index.ok_or_else(|| Ending::NoBackend("no backend has a weight".to_owned()))?;
    let name = &references[index].name;
    let service = matched.snapshot.service(name).cloned();
    service.ok_or_else(|| Ending::NoBackend(format!("service {name} does not exist")))
}

/// Chooses the endpoint for a client with this address and server name.
pub(super) fn choose_endpoint(
    worker: &Worker,
    table: &Snapshot,
    service: &Arc<Service>,
    (address, host): (IpAddr, &str),
    tried: &[Rc<Endpoint>],
) -> Result<Rc<Endpoint>, Ending> {
    let certificate = table.client_certificate(service);
    let certificate = certificate
        .map_err(|name| Ending::NoBackend(format!("certificate {name} cannot be used")))?;
    let key = service.spec.hash_on().map(|variable| match variable {
        Variable::Host => stable_hash(host.as_bytes()),
        _ => stable_hash(address.to_string().as_bytes()),
    });
    worker.follow(service, table);
    worker
        .upstreams
        .endpoint(service, certificate, key, tried)
        .map_err(|reason| {
            Ending::NoBackend(match reason {
                NoEndpoint::None => "the service has no endpoints".to_owned(),
                NoEndpoint::Unhealthy => "no endpoint is healthy".to_owned(),
            })
        })
}

/// Tries the service's endpoints, and sends the PROXY header and the early bytes to the first that accepts.
/// Also returns that endpoint's hash.
async fn open(
    worker: &Worker,
    table: &Snapshot,
    service: &Arc<Service>,
    client: &Client<'_>,
    record: &mut StreamRecord,
    counted: &Use,
) -> Result<(Switched, u64, InFlight), Ending> {
    let upstreams = &worker.upstreams;
    let version = service.spec.proxy_protocol;
    let mut first = version.map_or(Vec::new(), |it| proxy_header(it, Some(client.ends)));
    first.extend(&client.early);
    let mut tried = Vec::new();
    loop {
        let endpoint = choose_endpoint(
            worker,
            table,
            service,
            (client.address(), &client.host),
            &tried,
        )?;
        record.note_try(endpoint.address());
        counted.with(|entry| entry.place = Some(Rc::clone(endpoint.place())));
        let in_flight = InFlight::new(&endpoint);
        let started = time::now();
        let may_encrypt = client.mode == StreamMode::Terminate;
        let opened = endpoint
            .open_for_client(service.spec.connect_timeout, may_encrypt, &first)
            .await;
        endpoint.count_attempt(opened.is_err());
        tried.push(Rc::clone(&endpoint));
        match opened {
            Ok(stream) => {
                in_flight.note_response(service, time::since(started).as_secs_f64());
                return Ok((stream, endpoint.hash(), in_flight));
            }
            Err(SendFailure::ConnectionLimit { .. }) => {
                worker.count_refusal(service, Refused::Connections);
                return Err(Ending::Limited);
            }
            Err(_) if tried.len() < ATTEMPTS_MAX && upstreams.has_untried(service, &tried) => {}
            Err(failure) => return Err(Ending::ConnectFailed(failure.to_string())),
        }
    }
}
