//! Finds out once whether an endpoint is ready, and builds the connections that checks and probes use.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use raftgate_base::time;
use raftgate_model::spec::{self, ActiveCheck, CheckRequest};
use raftgate_observe::CounterVec;
use raftgate_table::{Certificate, Service};
use tokio::sync::oneshot;

use super::check::{Check, check};
use super::{EndpointRegistry, at_port};
use crate::addresses::{EndpointId, ResolvedEndpoint, resolve};
use crate::endpoint::idle::IdleBudget;
use crate::endpoint::{Connects, Endpoint};
use crate::tls::TlsClients;

/// The time limit of a probe that is not the service's own check.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A request to probe one endpoint of a service, which need not be in the live table.
#[derive(Debug)]
pub struct Probe {
    /// The service.
    pub service: Arc<Service>,
    /// The service's client certificate.
    pub certificate: Option<Arc<Certificate>>,

    /// The endpoint's address.
    pub address: String,
    /// A path that must give 2xx, in addition to the service's own check.
    pub path: Option<String>,
    /// The `Host` of real requests, or `None` for the endpoint's address. The active check's `host` overrides it.
    pub host: Option<String>,
    /// Whether real requests arrive over HTTPS, so that the endpoint gets `X-Forwarded-Proto: https`.
    pub is_https: bool,
    /// Whether the endpoint is marked, so that an earlier ejection no longer says anything about it.
    pub is_marked: bool,
    /// The one of its IP addresses that seems to hang. Only a `GET /` that hangs too then fails the probe.
    pub hanging: Option<EndpointId>,
}

/// A probe, and the receiver of its result.
pub(super) type Job = (Probe, oneshot::Sender<Result<Option<u16>, String>>);

impl Probe {
    /// Returns the checks that the endpoint must pass.
    fn checks(&self) -> Vec<Check> {
        let own = self.service.spec.health_check().active.as_ref();

        let host = own.and_then(|own| match &own.request {
            CheckRequest::Http { host, .. } => host.clone(),
            _ => None,
        });
        let scheme = self.is_https.then(|| spec::HeaderValue {
            name: http::HeaderName::from_static("x-forwarded-proto"),
            value: http::HeaderValue::from_static("https"),
        });
        let get = |path: &str, statuses| CheckRequest::Http {
            path: path.into(),
            host: host.or_else(|| self.host.as_deref().map(Into::into)),
            expected_statuses: Box::new([statuses]),
        };
        let further = match (&self.path, own) {
            _ if self.hanging.is_some() => Some(get("/", 200..=999)),
            (Some(path), _) => Some(get(path, 200..=299)),
            (None, Some(_)) => None,
            (None, None) if self.service.spec.protocol.is_stream() => Some(CheckRequest::Tcp),
            // A server may accept connections before its application runs.
            (None, None) => Some(get("/", 200..=499)),
        };
        let further = further.map(|request| Check {
            policy: Arc::new(ActiveCheck {
                request,
                headers: scheme.into_iter().collect(),
                port: None,
                interval: TIMEOUT,
                timeout: if self.hanging.is_some() {
                    2 * TIMEOUT
                } else {
                    TIMEOUT
                },
                healthy_after: 1,
                unhealthy_after: 1,
            }),
            expected_body: None,
        });
        own.filter(|_| self.hanging.is_none())
            .map(|own| Check::of(own, &self.service.spec))
            .into_iter()
            .chain(further)
            .collect()
    }
}

/// The parts from which the monitor builds the endpoints that it checks.
pub(super) struct Checker {
    pub(super) registry: Arc<EndpointRegistry>,
    pub(super) clients: Arc<TlsClients>,
    pub(super) connects: CounterVec,
    pub(super) budget: Rc<IdleBudget>,
}

impl Checker {
    /// Returns an endpoint without a health record, whose connections go to the port of `check`.
    pub(super) fn endpoint(
        &self,
        service: &Arc<Service>,
        certificate: Option<&Arc<Certificate>>,

        resolved: &ResolvedEndpoint,
        check: &ActiveCheck,
    ) -> Rc<Endpoint> {
        let name = &service.id.name;
        let client = service
            .spec
            .tls
            .as_ref()
            .map(|tls| self.clients.client(service, tls, certificate));
        let count = |result| self.connects.with_label_values(&[name.as_str(), result]);
        let connects = Connects {
            service: name.clone(),
            opened: count("opened"),
            failed: count("failed"),
        };
        let checked = ResolvedEndpoint {
            id: resolved.id.clone(),
            target: at_port(resolved.target.clone(), check.port),
            ..*resolved
        };
        let protocol = service.spec.protocol;
        let endpoint = Endpoint::new(
            &checked,
            protocol,
            client.as_ref(),
            &self.budget,
            &connects,
            Arc::default(),
            None,
        );
        endpoint.announce_checks(service.spec.proxy_protocol.filter(|_| check.port.is_none()));
        endpoint
    }

    /// Probes all IP addresses of an endpoint, and returns the first reason why one is not ready, or else
    /// the highest status of `GET /`.
    pub(super) async fn probe(&self, probe: &Probe) -> Result<Option<u16>, String> {
        let listed = [spec::Endpoint {
            address: probe.address.clone(),
            weight: 1,
            priority: 0,
        }];
        let (_, names) = resolve(&listed, &self.registry.names);
        for name in &names {
            // The check reports a failed lookup.
            drop(tokio::time::timeout(probe.service.spec.connect_timeout, name.resolved()).await);
        }
        let (resolved, _names) = resolve(&listed, &self.registry.names);
        let wanted = resolved
            .iter()
            .filter(|one| probe.hanging.as_ref().is_none_or(|id| *id == one.id));
        let statuses = try_join_all(wanted.map(|one| self.probe_one(probe, one))).await?;
        let is_root = probe.path.is_none() && probe.service.spec.health_check().active.is_none();
        Ok(statuses.into_iter().flatten().max().filter(|_| is_root))
    }

    async fn probe_one(
        &self,
        probe: &Probe,
        resolved: &ResolvedEndpoint,
    ) -> Result<Option<u16>, String> {
        let is_udp = probe.service.spec.protocol == spec::Protocol::Udp;
        if is_udp && probe.path.is_none() && probe.service.spec.health_check().active.is_none() {
            return Err("a UDP service needs a `healthCheck.active` to be probed".to_owned());
        }
        let run = async |settings: Check| {
            let certificate = probe.certificate.as_ref();
            let endpoint = self.endpoint(&probe.service, certificate, resolved, &settings.policy);
            let checked = check(&endpoint, &settings).await;
            checked.map_err(|reason| match &settings.policy.request {
                CheckRequest::Http { host, .. } => format!(
                    "{reason} (Host: {})",
                    host.as_deref().unwrap_or(&probe.address)
                ),
                _ => reason,
            })
        };
        let checked = try_join_all(probe.checks().into_iter().map(run));
        if probe.hanging.is_some() {
            // Only silence counts, because a server may close the connection for a host that it does not know.
            let ended = tokio::time::timeout(TIMEOUT, checked).await;
            return ended
                .map(|_| None)
                .map_err(|_| format!("no response within {TIMEOUT:?}"));
        }
        let status = checked.await?.pop().flatten();
        // The balancer must agree, or requests would still avoid the endpoint.
        let Some(health) = self.registry.known_health(&probe.service.id, &resolved.id) else {
            return Ok(status);
        };
        health.note_opened(time::now());
        if probe.is_marked {
            health.reset_ejections();
        }
        health.report(time::now()).map_or(Ok(status), |report| {
            health.hurry.notify_one();
            Err(format!(
                "it responds, but still counts as {}",
                report.exclusion.as_str()
            ))
        })
    }
}
