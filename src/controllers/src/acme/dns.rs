//! Publishes the TXT records of DNS-01 challenges (RFC 8555 §8.4).
//!
//! Values are added and removed one by one, because a host and its wildcard share a record name.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hickory_proto::op::update_message::{append, delete_by_rdata};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, RecordSet, RecordType};
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::Full;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::failure::Failure;
use super::http::Sender;
use super::job::Job;
use crate::dns::{RecordResolver, RecordSource as _, signed};
use crate::model::acme::Challenge;
use crate::model::spec::{ChallengeKind, DnsKey, DnsProvider, DnsSolver, Webhook};

const ALIASES_MAX: usize = 8;
const RECORD_TTL: u32 = 30;
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Add,
    Remove,
}

/// One value of a TXT record.
struct Record {
    name: Name,
    value: String,
}

/// Adds the records of the DNS-01 challenges, and waits until all name servers have them.
pub(super) async fn present(job: &Job, challenges: &[Challenge]) -> Result<(), Failure> {
    let Some(solver) = Solver::of(job, challenges)? else {
        return Ok(());
    };
    let records = solver.change_all(challenges, Action::Add).await?;
    let deadline = Instant::now() + solver.spec.propagation_timeout;
    for record in records
        .iter()
        .filter(|_| !solver.spec.propagation_timeout.is_zero())
    {
        while let Err(failure) = solver.check_propagation(record).await {
            if Instant::now() >= deadline {
                return Err(Failure::refused(format!(
                    "`propagationTimeout` is over: {}",
                    failure.message
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Removes the records of the DNS-01 challenges. A remaining record is harmless.
pub(super) async fn clean_up(job: &Job, challenges: &[Challenge]) {
    if let Ok(Some(solver)) = Solver::of(job, challenges)
        && let Err(failure) = solver.change_all(challenges, Action::Remove).await
    {
        tracing::warn!(
            error = failure.message,
            "cannot remove the TXT record of a challenge"
        );
    }
}

struct Solver<'a> {
    job: &'a Job,
    spec: &'a DnsSolver,
    resolver: RecordResolver,
}

fn is_dns(challenge: &&Challenge) -> bool {
    challenge.kind == ChallengeKind::Dns
}

impl<'a> Solver<'a> {
    /// Returns the issuer's solver, unless none of `challenges` needs it.
    fn of(job: &'a Job, challenges: &[Challenge]) -> Result<Option<Solver<'a>>, Failure> {
        let spec = job.issuer.spec.dns.as_ref();
        let Some(spec) = spec.filter(|_| challenges.iter().any(|it| is_dns(&it))) else {
            return Ok(None);
        };
        let resolver = RecordResolver::new(&spec.resolvers).map_err(Failure::interrupted)?;
        Ok(Some(Solver {
            job,
            spec,
            resolver,
        }))
    }

    async fn change_all(
        &self,
        challenges: &[Challenge],
        action: Action,
    ) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        for challenge in challenges.iter().filter(is_dns) {
            let record = Record {
                name: self.record_name(&challenge.host).await?,
                value: URL_SAFE_NO_PAD.encode(Sha256::digest(&challenge.key_authorization)),
            };
            match &self.spec.provider {
                DnsProvider::Updates { server, key } => {
                    self.update(*server, key, &record, action).await?
                }
                DnsProvider::Webhook(webhook) => self.call(webhook, &record, action).await?,
            }
            records.push(record);
        }
        Ok(records)
    }

    async fn query(&self, name: &Name, record_type: RecordType) -> Result<Vec<RData>, Failure> {
        match self.resolver.query(name.clone(), record_type).await {
            Ok(records) => Ok(records.found),
            Err(error) => Err(Failure::interrupted(format!(
                "cannot look up {name} {record_type}: {error}"
            ))),
        }
    }

    /// Returns the name at which the CA finds the record, after following aliases.
    async fn record_name(&self, host: &str) -> Result<Name, Failure> {
        let first = Name::from_ascii(format!("_acme-challenge.{host}."));
        let mut name = first.map_err(Failure::refused)?;
        for _ in 0..ALIASES_MAX {
            match self
                .query(&name, RecordType::CNAME)
                .await?
                .into_iter()
                .next()
            {
                Some(RData::CNAME(alias)) => name = alias.0,
                _ => return Ok(name),
            }
        }
        Err(Failure::refused(format!(
            "_acme-challenge.{host} has more than {ALIASES_MAX} aliases"
        )))
    }

    /// Returns the zone that contains `name`.
    async fn zone(&self, name: &Name) -> Result<Name, Failure> {
        let mut zone = name.clone();
        while !zone.is_root() {
            // For an alias, the response has the SOA record of its target.
            if let [RData::SOA(_)] = self.query(&zone, RecordType::SOA).await?[..] {
                return Ok(zone);
            }
            zone = zone.base_name();
        }
        Err(Failure::interrupted(format!(
            "no zone contains {name}; check `dns.resolvers`"
        )))
    }

    async fn update(
        &self,
        server: SocketAddr,
        key: &DnsKey,
        record: &Record,
        action: Action,
    ) -> Result<(), Failure> {
        let zone = self.zone(&record.name).await?;
        let mut values = RecordSet::with_ttl(record.name.clone(), RecordType::TXT, RECORD_TTL);
        let text = TXT::try_from(record.value.clone()).map_err(Failure::interrupted)?;
        values.add_rdata(RData::TXT(text));
        let mut request = match action {
            Action::Add => append(values, zone.clone(), false, false),
            Action::Remove => delete_by_rdata(values, zone.clone(), false),
        };
        let secret =
            self.job
                .context
                .secret(&self.job.issuer, "dns/rfc2136/keySecret", &key.secret)?;
        let exchange = async {
            let verifier = signed::sign(&mut request, key, &secret)?;
            let bytes = request.to_vec().map_err(std::io::Error::other)?;
            let mut stream = timeout(UPDATE_TIMEOUT, TcpStream::connect(server)).await??;
            let response = signed::exchange(&mut stream, &bytes, UPDATE_TIMEOUT).await?;
            signed::read_response(&request, &response, verifier).map_err(std::io::Error::other)
        };
        let describe = |error| {
            Failure::interrupted(format!(
                "cannot update the zone {zone} at {server}: {error}"
            ))
        };
        exchange.await.map(drop).map_err(describe)
    }

    async fn call(
        &self,
        webhook: &Webhook,
        record: &Record,
        action: Action,
    ) -> Result<(), Failure> {
        let Job {
            context, issuer, ..
        } = self.job;
        let path = if action == Action::Add {
            "present"
        } else {
            "cleanup"
        };
        let mut request = Request::post(format!("{}/{path}", webhook.url))
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = &webhook.token {
            let token = context.secret(issuer, "dns/webhook/token", token)?;
            let credentials = match &webhook.username {
                Some(user) => format!("Basic {}", STANDARD.encode(format!("{user}:{}", *token))),
                None => format!("Bearer {}", *token),
            };
            request = request.header(AUTHORIZATION, credentials);
        }
        let body = json!({"fqdn": record.name.to_ascii(), "value": record.value});
        let describe =
            |error: String| Failure::interrupted(format!("the DNS webhook failed: {error}"));
        let request = request
            .body(Full::from(body.to_string()))
            .map_err(|it| describe(it.to_string()))?;
        let sender = Sender::new(issuer, &webhook.tls, &context.live);
        let response = sender.send(request, |status| status.is_success()).await;
        response.map(drop).map_err(describe)
    }

    /// Checks that each name server of the record's zone has its value.
    async fn check_propagation(&self, record: &Record) -> Result<(), Failure> {
        let Record { name, value } = record;
        for data in self.query(&self.zone(name).await?, RecordType::NS).await? {
            let RData::NS(server) = data else { continue };
            let mut addresses = self.query(&server, RecordType::A).await?;
            addresses.extend(
                self.query(&server, RecordType::AAAA)
                    .await
                    .unwrap_or_default(),
            );
            let addresses = addresses.iter().filter_map(RData::ip_addr);
            let addresses: Vec<_> = addresses.map(|ip| SocketAddr::new(ip, 53)).collect();
            let lacks = |reason: &str| {
                Failure::interrupted(format!("the name server {} {reason}", server.0))
            };
            if addresses.is_empty() {
                return Err(lacks("has no address"));
            }
            let resolver = RecordResolver::new(&addresses).map_err(Failure::interrupted)?;
            let records = resolver.query(name.clone(), RecordType::TXT).await;
            let records = records.map_err(|error| lacks(&format!("fails: {error}")))?;
            let has_value =
                |data: &RData| matches!(data, RData::TXT(text) if text.to_string() == *value);
            if !records.found.iter().any(has_value) {
                return Err(lacks(&format!("lacks the TXT record at {name}")));
            }
        }
        Ok(())
    }
}
