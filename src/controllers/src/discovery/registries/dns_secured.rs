//! DNS queries that are sent over TLS (RFC 7858), signed with a key (RFC 8945), or both. There is
//! no fallback to a weaker transport.
//!
//! hickory's resolver does not sign ordinary queries, so only hickory's message types are used
//! here.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType, TSigVerifier};
use parking_lot::Mutex;
use raftgate_model::spec::{Dns, DnsKey, RegistryServers, ServerAddress};
use raftgate_upstream::dns::signed::{self, read_response};
use raftgate_upstream::dns::{LookupError, RecordSource, Records};
use raftgate_upstream::{Connector, ServerConnection, ServerProtocol, TlsProblem};
use tokio::sync::Semaphore;

use super::Access;

/// The connection limit across all names. Each connection carries one query at a time, and Unbound
/// accepts ten connections by default.
const CONNECTIONS_MAX: usize = 8;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of queries for one name if the server does not follow aliases itself.
const ALIASES_MAX: usize = 8;

pub(super) struct SecuredResolver {
    connector: Connector,
    server_count: usize,
    key: Option<DnsKey>,
    access: Access,
    permits: Semaphore,
    idle: Mutex<Vec<(ServerAddress, ServerConnection)>>,
}

impl SecuredResolver {
    /// Creates a resolver, or returns `None` if `dns` uses neither TLS nor a key.
    pub(super) fn new(dns: &Dns, access: &Access) -> Option<SecuredResolver> {
        let is_tls = dns.tls.is_some();
        let address = |server: &SocketAddr| ServerAddress {
            is_tls,
            host: server.ip().to_string(),
            port: server.port(),
        };
        let servers = RegistryServers {
            addresses: dns.servers.iter().map(address).collect(),
            tls: dns.tls.clone().unwrap_or_default(),
        };
        (is_tls || dns.key.is_some()).then(|| SecuredResolver {
            connector: access.connector(&servers),
            server_count: dns.servers.len(),
            key: dns.key.clone(),
            access: access.clone(),
            permits: Semaphore::new(CONNECTIONS_MAX),
            idle: Mutex::default(),
        })
    }

    /// Queries the servers in turn and returns the first valid response.
    async fn query_any_server(&self, query: &Query) -> Result<Message, LookupError> {
        let _permit = self.permits.acquire().await;
        let mut errors = Vec::new();
        for _ in 0..self.server_count {
            let server = self.connector.server();
            match self.query_server(server, query).await {
                Ok(response) => return Ok(response),
                Err(error) => errors.push(format!("{}: {error}", server.authority())),
            }
            self.connector.avoid(server);
        }
        errors.sort();
        errors.dedup();
        Err(LookupError::Failed(errors.join("; ")))
    }

    async fn query_server(&self, server: &ServerAddress, query: &Query) -> io::Result<Message> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(query.clone());
        let verifier = self.sign(&mut request)?;
        let (connection, bytes) = self
            .send(server, &request.to_vec().map_err(io::Error::other)?)
            .await?;
        let response = read_response(&request, &bytes, verifier).map_err(io::Error::other)?;
        self.idle.lock().push((server.clone(), connection));
        Ok(response)
    }

    fn sign(&self, request: &mut Message) -> io::Result<Option<TSigVerifier>> {
        let Some(key) = &self.key else {
            return Ok(None);
        };
        let secret = self
            .access
            .open("keySecret", &key.secret)
            .map_err(io::Error::other)?;
        signed::sign(request, key, &secret)
    }

    async fn send(
        &self,
        server: &ServerAddress,
        request: &[u8],
    ) -> io::Result<(ServerConnection, Vec<u8>)> {
        let idle = self.idle.lock().pop();
        // The server may have closed the idle connection in the meantime.
        if let Some((_, mut connection)) = idle.filter(|(other, _)| other == server)
            && let Ok(response) = exchange(&mut connection, request).await
        {
            return Ok((connection, response));
        }
        let mut connection = self
            .connector
            .connect_to(server, 0, ServerProtocol::Dns)
            .await?;
        let response = exchange(&mut connection, request).await?;
        Ok((connection, response))
    }
}

impl RecordSource for SecuredResolver {
    async fn query(
        &self,
        mut name: Name,
        record_type: RecordType,
    ) -> Result<Records<RData>, LookupError> {
        let mut ttl = None;
        for aliases in 0..ALIASES_MAX {
            let response = self
                .query_any_server(&Query::query(name.clone(), record_type))
                .await;
            let response = response.map_err(|error| {
                if aliases == 0 {
                    error
                } else {
                    LookupError::Failed(format!("alias {name}: {error}"))
                }
            })?;
            ttl = response
                .answers
                .iter()
                .map(|record| record.ttl)
                .chain(ttl)
                .min();
            let found: Vec<RData> = response
                .answers
                .into_iter()
                .map(|record| record.data)
                .collect();
            match found.last() {
                Some(RData::CNAME(alias))
                    if found.iter().all(|data| data.record_type() != record_type) =>
                {
                    name = alias.0.clone()
                }
                _ => {
                    return Ok(Records {
                        found,
                        ttl: Duration::from_secs(ttl.unwrap_or(0).into()),
                    });
                }
            }
        }
        Err(LookupError::Failed(format!(
            "the name resolves through more than {ALIASES_MAX} aliases"
        )))
    }
}

/// Sends a request and reads its response, and explains the errors that TLS causes.
async fn exchange(connection: &mut ServerConnection, request: &[u8]) -> io::Result<Vec<u8>> {
    let exchanged = signed::exchange(connection, request, RESPONSE_TIMEOUT).await;
    exchanged.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => io::Error::other(
            "the server closed the connection; it may require TLS or a client certificate (`tls`)",
        ),
        _ => TlsProblem::behind(&error)
            .map_or(error, |problem| io::Error::other(problem.to_string())),
    })
}
