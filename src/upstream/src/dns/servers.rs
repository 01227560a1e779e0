//! Sends queries to DNS servers, trying each server in turn.
//!
//! hickory uses a single deadline for all servers, stops at the first refusal and reports only the
//! last error. It is therefore only ever given one server, one transport and one absolute name.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use itertools::Itertools as _;
use thiserror::Error;
use tokio::time::{Instant, sleep_until};

use super::{LookupError, Records};

/// The delay before the next server is also queried. It is well below the default `connectTimeout`,
/// because the first request to an endpoint may have to wait for name resolution.
const HEAD_START: Duration = Duration::from_millis(200);

/// The reason why a query to one server failed.
#[derive(Debug, Error)]
pub(super) enum QueryError {
    /// An error response. Retrying over another transport would not help.
    #[error("the DNS server responded with {0}")]
    Code(ResponseCode),
    #[error("the DNS server responded with a referral: it does not resolve this name")]
    Referral,
    /// No response, or a truncated one.
    #[error(transparent)]
    Transport(NetError),
}

/// A transport with its settings.
#[derive(Debug, Clone)]
pub(super) struct Transport {
    connection: ConnectionConfig,
    options: ResolverOpts,
}

impl Transport {
    pub(super) fn new(
        connection: ConnectionConfig,
        mut options: ResolverOpts,
        timeout: Duration,
    ) -> Transport {
        // The caller decides when to query again.
        options.cache_size = 0;
        options.attempts = 0;
        options.use_hosts_file = ResolveHosts::Never;
        options.timeout = timeout;
        Transport {
            connection,
            options,
        }
    }

    /// Queries one server over a new socket. The result is empty if there are no such records.
    pub(super) async fn query(
        &self,
        server: SocketAddr,
        name: &Name,
        kind: RecordType,
    ) -> Result<Records<RData>, QueryError> {
        let mut connection = self.connection.clone();
        connection.port = server.port();
        let mut server = NameServerConfig::udp(server.ip());
        server.connections = vec![connection];
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder
            .with_options(self.options.clone())
            .build()
            .map_err(QueryError::Transport)?;
        match resolver.lookup(name.clone(), kind).await {
            Ok(lookup) => {
                let ttl = lookup
                    .answers()
                    .iter()
                    .map(|record| record.ttl)
                    .min()
                    .unwrap_or(0);
                let found = lookup
                    .answers()
                    .iter()
                    .map(|record| record.data.clone())
                    .collect();
                Ok(Records {
                    found,
                    ttl: Duration::from_secs(ttl.into()),
                })
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => match none.response_code {
                ResponseCode::NoError if none.soa.is_none() && none.ns.is_some() => {
                    Err(QueryError::Referral)
                }
                ResponseCode::NoError | ResponseCode::NXDomain => Ok(Records {
                    found: Vec::new(),
                    ttl: Duration::from_secs(none.negative_ttl.unwrap_or(0).into()),
                }),
                code => Err(QueryError::Code(code)),
            },
            Err(NetError::Dns(DnsError::ResponseCode(code))) => Err(QueryError::Code(code)),
            Err(error) => Err(QueryError::Transport(error)),
        }
    }
}

/// Runs `query` against each server in turn, and returns the first records that arrive. The next
/// server is queried when the previous one fails, or after [`HEAD_START`].
///
/// After an empty result, waits up to `grace` for earlier servers, because a slow internal server
/// may know a name that a public fallback does not.
pub(super) async fn query_in_turn<T, F: Future<Output = Result<Records<T>, QueryError>>>(
    servers: &[SocketAddr],
    grace: Duration,
    query: impl Fn(SocketAddr) -> F,
) -> Result<Records<T>, LookupError> {
    let mut waiting = servers.iter().copied().enumerate();
    let mut running = FuturesUnordered::new();
    let mut errors: Vec<Option<QueryError>> = servers.iter().map(|_| None).collect();
    let mut empty: Option<(usize, Records<T>)> = None;
    let grace_end = Instant::now() + grace;
    loop {
        if empty.is_none()
            && let Some((index, server)) = waiting.next()
        {
            let response = query(server);
            running.push(async move { (index, response.await) });
        }
        let wake_at = if empty.is_some() {
            grace_end
        } else {
            Instant::now() + HEAD_START
        };
        tokio::select! {
            biased;
            next = running.next() => match next {
                Some((_, Ok(records))) if !records.found.is_empty() => return Ok(records),
                Some((index, Ok(records))) => empty = empty.filter(|(first, _)| *first < index)
                    .or(Some((index, records))),
                Some((index, Err(error))) => errors[index] = Some(error),
                None => break,
            },
            () = sleep_until(wake_at), if empty.is_some() || waiting.len() > 0 => {
                if empty.is_some() {
                    break;
                }
            }
        }
        if empty
            .as_ref()
            .is_some_and(|(index, _)| errors[..*index].iter().all(Option::is_some))
        {
            break;
        }
    }
    empty.map(|(_, records)| records).ok_or_else(|| {
        let mut errors = servers
            .iter()
            .zip(errors)
            .filter_map(|(server, error)| Some(format!("{server}: {}", error?)));
        LookupError::Failed(if servers.is_empty() {
            "/etc/resolv.conf lists no servers".to_owned()
        } else {
            errors.join("; ")
        })
    })
}
