//! Publishes the TXT records of DNS-01 challenges (RFC 8555 §8.4).
//!
//! Values are added and removed one by one, because a host and its wildcard share a record name.

mod aws;
mod cloudflare;
mod identity;
mod route53;
#[cfg(test)]
mod tests;

use std::io::Read as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hickory_proto::op::update_message::{append, delete_by_rdata};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, RecordSet, RecordType};
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::Full;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_config::ProviderCredentials;
use raftgate_model::acme::{Challenge, DnsSettings, RecordWriter};
use raftgate_model::spec::{ChallengeKind, DnsKey, DnsProvider, Webhook};
use raftgate_model::text::decoded;
use raftgate_upstream::dns::{RecordResolver, RecordSource as _, signed};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

use self::cloudflare::Cloudflare;
use self::route53::Route53;
use super::failure::Failure;
use super::job::Job;

const ALIASES_MAX: usize = 8;
const RECORD_TTL: u32 = 30;
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The least time that Route 53 gets to apply a change, which usually takes under a minute.
const SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(120);
const CREDENTIALS_BYTES_MAX: u64 = 64 * 1024;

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

impl Record {
    /// Returns the name in lower case, without the final dot.
    fn plain_name(&self) -> String {
        let name = self.name.to_lowercase().to_ascii();
        name.trim_end_matches('.').to_owned()
    }
}

/// Encodes all but the unreserved characters of a URL.
fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Returns the content of the file and the URL that the node's configuration has under `name`.
async fn read_credentials(
    provider: &str,
    name: &str,
    entry: Option<ProviderCredentials>,
) -> Result<(Zeroizing<String>, Option<String>), Failure> {
    let key = format!("acme.{provider}.{name}");
    let ProviderCredentials { file, url } = entry.ok_or_else(|| {
        Failure::interrupted(format!(
            "the leader's configuration lacks `{key}`; add it on each voter"
        ))
    })?;
    let describe =
        |error| Failure::interrupted(format!("the leader cannot read `{key}.file`: {error}"));
    Ok((read_secret(file).await.map_err(describe)?, url))
}

async fn read_secret(file: PathBuf) -> std::io::Result<Zeroizing<String>> {
    let read = tokio::task::spawn_blocking(move || {
        let mut text = Zeroizing::new(String::new());
        decoded(std::fs::File::open(file)?)
            .take(CREDENTIALS_BYTES_MAX)
            .read_to_string(&mut text)?;
        Ok(text.trim().to_owned().into())
    });
    read.await?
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
    spec: &'a DnsSettings,
    resolver: RecordResolver,
}

fn is_dns(challenge: &&Challenge) -> bool {
    challenge.kind == ChallengeKind::Dns
}

impl<'a> Solver<'a> {
    /// Returns the issuer's solver, unless none of `challenges` needs it.
    fn of(job: &'a Job, challenges: &[Challenge]) -> Result<Option<Solver<'a>>, Failure> {
        let spec = job.work.issuer.spec.dns.as_ref();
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
            records.push(record);
        }
        let mut changes = Vec::new();
        for record in &records {
            changes.extend(self.change(record, action).await?);
        }
        if let (RecordWriter::Route53(hosted), Action::Add) = (&self.spec.writer, action) {
            let route53 = Route53::new(self.job, hosted).await?;
            let deadline = Instant::now() + self.spec.propagation_timeout.max(SYNC_TIMEOUT_MIN);
            for change in changes {
                route53.wait(&change, deadline).await?;
            }
        }
        Ok(records)
    }

    /// Adds or removes a value, and returns Route 53's ID of the change.
    async fn change(&self, record: &Record, action: Action) -> Result<Option<String>, Failure> {
        // Several hosts may have an alias to one name.
        let _turn = self.job.context.turn(&record.plain_name()).await;
        match &self.spec.writer {
            RecordWriter::Own(DnsProvider::Updates { server, key }) => {
                self.update(*server, key, record, action).await?;
            }
            RecordWriter::Own(DnsProvider::Webhook(hook)) => {
                self.call(hook, record, action).await?
            }
            RecordWriter::Cloudflare(hosted) => {
                Cloudflare::new(self.job, hosted)
                    .await?
                    .change(record, action)
                    .await?;
            }
            RecordWriter::Route53(hosted) => {
                return Route53::new(self.job, hosted)
                    .await?
                    .change(record, action)
                    .await;
            }
        }
        Ok(None)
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
            match self.delegation(&name).await? {
                Some(target) => name = target,
                None => return Ok(name),
            }
        }
        Err(Failure::refused(format!(
            "_acme-challenge.{host} has more than {ALIASES_MAX} aliases"
        )))
    }

    /// Returns the target of an alias, unless a wildcard has produced it. A random sibling then has
    /// the same alias, and a record at `name` itself hides the wildcard.
    async fn delegation(&self, name: &Name) -> Result<Option<Name>, Failure> {
        if !self.spec.follows_aliases {
            return Ok(None);
        }
        let alias = async |name: &Name| {
            let first = self
                .query(name, RecordType::CNAME)
                .await?
                .into_iter()
                .next();
            Ok::<_, Failure>(match first {
                Some(RData::CNAME(alias)) => Some(alias.0),
                _ => None,
            })
        };
        let Some(target) = alias(name).await? else {
            return Ok(None);
        };
        let label = format!("_{:012x}", fastrand::u64(..1 << 48));
        let sibling = name
            .base_name()
            .prepend_label(label)
            .map_err(Failure::refused)?;
        Ok((alias(&sibling).await?.as_ref() != Some(&target)).then_some(target))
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
                .secret(&self.job.work.issuer, "dns/rfc2136/keySecret", &key.secret)?;
        let exchange = async {
            let verifier = signed::sign(&mut request, key, &secret)?;
            let bytes = request.to_vec().map_err(std::io::Error::other)?;
            let mut stream = timeout(UPDATE_TIMEOUT, TcpStream::connect(server)).await??;
            let response = signed::exchange(&mut stream, &bytes, UPDATE_TIMEOUT).await?;
            signed::read_response(&request, &response, verifier).map_err(std::io::Error::other)
        };
        let describe = |error| {
            Failure::interrupted(format!(
                "cannot update {} in the zone {zone} at {server}: {error}",
                record.name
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
        let (context, issuer) = (&self.job.context, &self.job.work.issuer);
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
            request = request.header(AUTHORIZATION, credentials.into_bytes());
        }
        let body = json!({"fqdn": record.name.to_ascii(), "value": record.value});
        let describe =
            |error: String| Failure::interrupted(format!("the DNS webhook failed: {error}"));
        let request = request
            .body(Full::from(body.to_string()))
            .map_err(|it| describe(it.to_string()))?;
        let sender = context.sender(issuer, &webhook.tls);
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
