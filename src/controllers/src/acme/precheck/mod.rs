//! Checks that a new host's DNS records lead to the cluster and allow the CA, so that no order is wasted on it.
//!
//! A host with foreign addresses passes if a `probe` reaches the cluster through them. A renewal is never checked,
//! because a wrong result must not let a certificate expire.

mod addresses;
mod caa;
mod probe;
#[cfg(test)]
mod tests;

use hickory_proto::rr::{Name, RData, RecordType};
use http::Request;
use http_body_util::Full;
use raftgate_model::Stored as _;
use raftgate_model::acme::{DnsCheck, DnsFault, DnsRecord, HOUR, PointsTo, RenewalRequest};
use raftgate_model::spec::ChallengeKind;
use raftgate_table::acme::account_url;
use raftgate_upstream::dns::{RecordResolver, RecordSource};
use serde::Deserialize as _;
use serde_json::Value;

use self::addresses::Path;
use self::probe::{Probe, Web};
use super::job::Job;
use super::now;

/// The maximum number of records that a result lists.
const RECORDS_MAX: usize = 8;

/// Checks the job's host, and records the result if it has changed.
pub(super) async fn run(job: &Job) {
    let Job { work, context, .. } = job;
    let (Some(points_to), Some(host)) = (&work.issuer.spec.points_to, work.hosts.first()) else {
        return;
    };
    let order = Order {
        host,
        points_to,
        challenges: &work.issuer.spec.challenges,
        account: account_url(
            &context.status(),
            &context.live.keyring(),
            &work.issuer.account_id,
        ),
    };
    // The nodes serve a challenge once it is stored, so the first probe is part of the second check.
    let stored = work.check.as_ref().and_then(|check| check.probe.as_ref());
    let probe = stored.map(|challenge| Probe {
        challenge,
        web: job,
    });
    let (path, fault) = match RecordResolver::new(&points_to.resolvers) {
        Ok(resolver) => {
            let identities = async || identities(job).await;
            order.check(&Dns(&resolver), probe, identities).await
        }
        Err(error) => {
            let fault = own_fault(format!("{error}; set `routes.resolvers`"));
            (Path::Direct, Some(fault))
        }
    };
    let challenge = || {
        stored
            .cloned()
            .unwrap_or_else(|| probe::new_challenge(host))
    };
    let earlier = work
        .check
        .as_ref()
        .filter(|check| check.fault.is_some() && fault.is_some() && !work.is_requested);
    let check = DnsCheck {
        since: earlier.map_or_else(now, |check| check.since),
        issuer_revision: work.issuer.revision.0,
        fault,
        probe: (path == Path::Foreign).then(challenge),
    };
    if work.check.as_ref() != Some(&check) {
        let mut changes = vec![check.put(&work.id)];
        changes.extend(
            check
                .fault
                .is_some()
                .then(|| RenewalRequest::remove(&work.id)),
        );
        // If this write fails, the next check repeats it.
        let _ = context.write(changes).await;
    }
}

/// Returns the names by which CAA records allow the CA, or none if it does not state them.
async fn identities(job: &Job) -> Vec<String> {
    let server = &job.work.issuer.spec.server;
    let _turn = job.context.turn(server).await;
    if let Some((read_at, names)) = job.context.identities.borrow().get(server)
        && read_at.0.abs_diff(now().0) < HOUR
    {
        return names.clone();
    }
    let read = async {
        let request = Request::get(server).body(Full::default()).ok()?;
        let response = job
            .sender
            .send(request, |status| status.is_success())
            .await
            .ok()?;
        serde_json::from_slice::<Value>(response.body()).ok()
    };
    // An unreachable CA fails the order too, which then reports the cause.
    let Some(directory) = read.await else {
        return Vec::new();
    };
    let names = Vec::deserialize(&directory["meta"]["caaIdentities"]).unwrap_or_default();
    job.context
        .identities
        .borrow_mut()
        .insert(server.clone(), (now(), names.clone()));
    names
}

/// The order that would follow the check.
struct Order<'a> {
    host: &'a str,
    points_to: &'a PointsTo,
    challenges: &'a [ChallengeKind],
    /// The URL of the account, if it exists yet.
    account: Option<String>,
}

impl Order<'_> {
    fn is_wildcard(&self) -> bool {
        self.host.starts_with('*')
    }

    async fn check(
        &self,
        dns: &Dns<'_, impl RecordSource>,
        probe: Option<Probe<'_, impl Web>>,
        identities: impl AsyncFnOnce() -> Vec<String>,
    ) -> (Path, Option<DnsFault>) {
        let needs_address =
            !self.is_wildcard() && self.challenges.first() != Some(&ChallengeKind::Dns);
        let (path, of_addresses) = if needs_address {
            let checked = addresses::check(self, dns, probe).await;
            checked.unwrap_or_else(|fault| (Path::Direct, Some(fault)))
        } else {
            (Path::Direct, None)
        };
        let mut fault = match of_addresses {
            None => return (path, caa::check(self, dns, identities).await.err()),
            Some(fault) if fault.error.is_some() => return (path, Some(fault)),
            Some(fault) => fault,
        };
        // The owner can then correct everything at one time. The CAA records behind a wrong alias will not apply.
        let has_alias = fault.found.iter().any(|record| record.kind == "CNAME");
        if !has_alias
            && let Err(further @ DnsFault { error: None, .. }) =
                caa::check(self, dns, identities).await
        {
            fault.message = format!("{} {}", fault.message, further.message);
            fault.found.extend(further.found);
            fault.needed.extend(further.needed);
        }
        (path, Some(fault))
    }
}

fn own_fault(error: String) -> DnsFault {
    DnsFault {
        message:
            "The DNS records cannot be checked at the moment. This is not a fault of the domain."
                .to_owned(),
        error: Some(error),
        is_own: true,
        ..DnsFault::default()
    }
}

fn record(name: &str, kind: RecordType, value: impl ToString) -> DnsRecord {
    DnsRecord {
        name: name.to_owned(),
        kind: kind.to_string(),
        value: value.to_string(),
    }
}

/// Returns a name in lower case, without the final dot.
fn plain(name: &Name) -> String {
    name.to_lowercase()
        .to_ascii()
        .trim_end_matches('.')
        .to_owned()
}

/// A resolver whose errors are faults.
struct Dns<'a, S>(&'a S);

impl<S: RecordSource> Dns<'_, S> {
    /// Returns the records of `name`, including the aliases that lead to them.
    async fn query(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, DnsFault> {
        let result = match Name::from_ascii(format!("{name}.")) {
            Ok(name) => self
                .0
                .query(name, kind)
                .await
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let error = match result {
            Ok(records) => return Ok(records.found),
            Err(error) => format!("cannot look up {name} {kind}: {error}"),
        };
        // A resolver that works can look up the top-level domain, or at least the root.
        let top = Name::from_ascii(format!("{}.", name.rsplit('.').next().unwrap_or_default()))
            .unwrap_or_default();
        if self.0.query(top, RecordType::SOA).await.is_err()
            && self.0.query(Name::root(), RecordType::NS).await.is_err()
        {
            return Err(own_fault(format!("{error}; check `routes.resolvers`")));
        }
        Err(DnsFault {
            message: format!(
                "The name servers of {name} fail to return its {kind} records. Ask the DNS provider to check them, \
                 and the domain's DNSSEC settings."
            ),
            error: Some(error),
            ..DnsFault::default()
        })
    }
}
