//! The DNS client, which re-resolves a name whenever its records expire.
//!
//! Names that start with `_` are looked up as SRV records, as are all names if `records: SRV` is
//! set. Other names are looked up as A and AAAA records, which have no port.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raftgate_model::spec::{Dns, Instance};
use raftgate_upstream::dns::{LookupError, RecordResolver, RecordSource, Records};
use tokio::time::Instant;

use super::dns_secured::SecuredResolver;
use super::{Access, Found, Retry};

const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(60);
/// The TTL used for records with a TTL of zero, and for names without addresses.
const TTL_OF_ZERO: Duration = Duration::from_secs(5);

pub(super) async fn follow(dns: Dns, access: Access) {
    let secured = SecuredResolver::new(&dns, &access).map(Arc::new);
    let dns = Arc::new(dns);
    access
        .each_service(|access, service| {
            follow_name(Arc::clone(&dns), secured.clone(), access, service)
        })
        .await;
}

async fn follow_name(
    dns: Arc<Dns>,
    secured: Option<Arc<SecuredResolver>>,
    access: Access,
    service: String,
) {
    let mut retry = Retry::default();
    let mut history = History::default();
    let is_srv = dns.is_always_srv || Dns::is_srv_name(&service);
    loop {
        let found = match &secured {
            Some(resolver) => history.look_up(&**resolver, &service, is_srv).await,
            // Create a new resolver each time, because the system's servers may have changed.
            None => match RecordResolver::new(&dns.servers) {
                Ok(resolver) => history.look_up(&resolver, &service, is_srv).await,
                Err(error) => Err(error.to_string()),
            },
        };
        match found {
            Ok((Found { instances, problem }, ttl)) => {
                let instances = history.keep(instances, dns.keep, Instant::now());
                access
                    .report(&service, Ok(Found { instances, problem }))
                    .await;
                retry.reset();
                let ttl = if ttl.is_zero() {
                    TTL_OF_ZERO
                } else {
                    ttl.clamp(TTL_MIN, TTL_MAX)
                };
                tokio::time::sleep(ttl.mul_f64(1.0 + fastrand::f64() / 10.0)).await;
            }
            Err(error) => {
                access.report(&service, Err(error)).await;
                retry.wait(&access).await;
            }
        }
    }
}

/// The addresses and instances from earlier responses.
#[derive(Debug, Default)]
struct History {
    /// The last known IPv4 and IPv6 addresses of each name.
    families: BTreeMap<String, [Vec<IpAddr>; 2]>,
    instances: BTreeMap<String, (Instance, Instant)>,
}

impl History {
    async fn look_up(
        &mut self,
        resolver: &impl RecordSource,
        name: &str,
        is_srv: bool,
    ) -> Result<(Found, Duration), String> {
        if !is_srv {
            let (addresses, ttl) = self
                .addresses(resolver, name)
                .await
                .map_err(|error| error.to_string())?;
            return Ok((
                addresses
                    .into_iter()
                    .map(|ip| Instance::new(ip.to_string(), None))
                    .collect::<Vec<_>>()
                    .into(),
                ttl,
            ));
        }
        let Records { found, mut ttl } = resolver
            .services(name)
            .await
            .map_err(|error| error.to_string())?;
        let mut instances = Vec::new();
        let mut problem = None;
        let mut without_address = None;
        for record in found {
            let (addresses, ttl_of_target) = self
                .addresses(resolver, &record.target)
                .await
                .unwrap_or_else(|error| {
                    // A failing target keeps its last addresses and does not block the others.
                    problem = Some(format!("target {}: {error}", record.target));
                    (
                        self.families
                            .get(&record.target)
                            .map(|known| known.concat())
                            .unwrap_or_default(),
                        TTL_OF_ZERO,
                    )
                });
            ttl = ttl.min(ttl_of_target);
            if addresses.is_empty() {
                without_address = Some(format!("target {} has no address", record.target));
            }
            let instance = |ip: IpAddr| Instance {
                // A weight of zero means that the target receives few requests rather than none
                // (RFC 2782).
                weight: record.weight.max(1).into(),
                priority: record.priority.into(),
                ..Instance::new(ip.to_string(), Some(record.port))
            };
            instances.extend(addresses.into_iter().map(instance));
        }
        if instances.is_empty()
            && let Some(problem) = problem
        {
            return Err(problem);
        }
        Ok((
            Found {
                instances,
                problem: problem.or(without_address),
            },
            ttl,
        ))
    }

    /// Looks up both address families. If one lookup fails, that family keeps its last addresses.
    async fn addresses(
        &mut self,
        resolver: &impl RecordSource,
        name: &str,
    ) -> Result<(Vec<IpAddr>, Duration), LookupError> {
        let (ipv4, ipv6) = tokio::join!(
            resolver.addresses(name, false),
            resolver.addresses(name, true)
        );
        let known = self.families.entry(name.to_owned()).or_default();
        let mut ttl = TTL_MAX;
        let mut errors = Vec::new();
        for (known, result) in known.iter_mut().zip([ipv4, ipv6]) {
            match result {
                Ok(records) if records.found.is_empty() => known.clear(),
                Ok(records) => (*known, ttl) = (records.found, ttl.min(records.ttl)),
                Err(error) => {
                    // The known addresses have outlived their TTL, so retry soon.
                    if !known.is_empty() {
                        ttl = TTL_MIN;
                    }
                    errors.push(error);
                }
            }
        }
        match errors.pop() {
            // Both lookups failed, or one failed and no address is known.
            Some(error) if errors.len() == 1 || known.iter().all(Vec::is_empty) => Err(error),
            _ if known.iter().all(Vec::is_empty) => Ok((Vec::new(), TTL_OF_ZERO)),
            _ => Ok((known.concat(), ttl)),
        }
    }

    /// Returns `found` plus the instances seen within the last `keep`, because some servers return
    /// only a subset of the records in each response.
    fn keep(&mut self, found: Vec<Instance>, keep: Duration, now: Instant) -> Vec<Instance> {
        for instance in found {
            self.instances.insert(instance.id(), (instance, now));
        }
        self.instances
            .retain(|_, (_, at)| now.duration_since(*at) <= keep);
        self.instances
            .values()
            .map(|(instance, _)| instance.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RData, RecordType};

    use super::*;

    /// A mock server that returns this IPv4 address, or fails IPv4 queries if it is `None`.
    struct Server(Option<IpAddr>);

    impl RecordSource for Server {
        async fn query(
            &self,
            _: Name,
            record_type: RecordType,
        ) -> Result<Records<RData>, LookupError> {
            let found = match record_type {
                RecordType::A => vec![self.0.ok_or(LookupError::Failed("timeout".into()))?.into()],
                _ => Vec::new(),
            };
            Ok(Records {
                found,
                ttl: Duration::from_secs(10),
            })
        }
    }

    #[tokio::test]
    async fn a_failing_family_keeps_its_addresses_and_is_retried_soon() {
        let mut history = History::default();
        let address = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(
            history.addresses(&Server(Some(address)), "a.test").await,
            Ok((vec![address], Duration::from_secs(10)))
        );
        assert_eq!(
            history.addresses(&Server(None), "a.test").await,
            Ok((vec![address], TTL_MIN))
        );
    }

    #[test]
    fn addresses_are_kept_for_the_configured_time() {
        let mut history = History::default();
        let start = Instant::now();
        let mut ports = |found: &[u16], keep, seconds| {
            let found = found
                .iter()
                .map(|port| Instance::new("a", Some(*port)))
                .collect();
            let kept = history.keep(
                found,
                Duration::from_secs(keep),
                start + Duration::from_secs(seconds),
            );
            kept.iter()
                .filter_map(|instance| instance.port)
                .collect::<Vec<_>>()
        };
        assert_eq!(ports(&[1, 2], 10, 0), [1, 2]);
        assert_eq!(ports(&[2, 3], 10, 10), [1, 2, 3]);
        assert_eq!(ports(&[3], 10, 11), [2, 3]);
        assert_eq!(ports(&[3], 0, 12), [3]);
    }
}
