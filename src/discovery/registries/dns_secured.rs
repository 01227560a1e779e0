//! DNS queries that are sent over TLS (RFC 7858), signed with a key (RFC 8945), or both. There is
//! no fallback to a weaker transport.
//!
//! hickory's resolver does not sign ordinary queries, so only hickory's message types are used
//! here.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::{Name, RData, RecordType, TSigVerifier, TSigner};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

use super::Access;
use crate::dns::{LookupError, RecordSource, Records};
use crate::model::spec::{Dns, DnsKey, RegistryServers, ServerAddress};
use crate::upstream::{Connector, ServerConnection, ServerProtocol, TlsProblem};

/// The connection limit across all names. Each connection carries one query at a time, and Unbound
/// accepts ten connections by default.
const CONNECTIONS_MAX: usize = 8;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of queries for one name if the server does not follow aliases itself.
const ALIASES_MAX: usize = 8;
/// The permitted clock skew, in seconds (RFC 8945 §10).
const CLOCK_SKEW_MAX: u16 = 300;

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
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((server.clone(), connection));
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
        let secret = STANDARD
            .decode(secret.trim())
            .map_err(|_| io::Error::other("/keySecret is not valid base64"))?;
        let signer = TSigner::new(
            secret,
            key.algorithm.clone(),
            key.name.to_lowercase(),
            CLOCK_SKEW_MAX,
        )
        .map_err(io::Error::other)?;
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |now| now.as_secs());
        request.finalize(&signer, now).map_err(io::Error::other)
    }

    async fn send(
        &self,
        server: &ServerAddress,
        request: &[u8],
    ) -> io::Result<(ServerConnection, Vec<u8>)> {
        let idle = self
            .idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop();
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

/// Sends a request and reads its response. Each message has a length prefix (RFC 1035 §4.2.2).
async fn exchange(connection: &mut ServerConnection, request: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    let exchanged = tokio::time::timeout(RESPONSE_TIMEOUT, async {
        connection
            .write_all(&[&length.to_be_bytes(), request].concat())
            .await?;
        connection.flush().await?;
        let mut response = vec![0; connection.read_u16().await?.into()];
        connection.read_exact(&mut response).await?;
        Ok(response)
    });
    let exchanged = exchanged.await.unwrap_or_else(|_| {
        Err(io::Error::other(format!(
            "no response within {RESPONSE_TIMEOUT:?}"
        )))
    });
    exchanged.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => io::Error::other(
            "the server closed the connection; it may require TLS or a client certificate \
             (`tls`)",
        ),
        _ => TlsProblem::behind(&error)
            .map_or(error, |problem| io::Error::other(problem.to_string())),
    })
}

/// Parses the response to `request`, and checks that it is authentic, complete and not an error.
fn read_response(
    request: &Message,
    bytes: &[u8],
    verifier: Option<TSigVerifier>,
) -> Result<Message, String> {
    let response =
        Message::from_vec(bytes).map_err(|error| format!("the response is malformed: {error}"))?;
    if let Some(mut verifier) = verifier {
        match response
            .signature()
            .ok_or("the response is not signed: the server may not support keys (TSIG)")?
            .data
            .error
        {
            None => drop(
                verifier
                    .verify(bytes)
                    .map_err(|error| format!("the response has an invalid signature: {error}"))?,
            ),
            Some(TsigError::BadKey) => {
                return Err(
                    "the server does not know the key: check `keyName` and `keyAlgorithm`".into(),
                );
            }
            Some(TsigError::BadTime) => {
                return Err(format!(
                    "the server's clock differs by more than {CLOCK_SKEW_MAX}s"
                ));
            }
            Some(_) => return Err("the server rejected the signature; check `keySecret`".into()),
        }
    }
    if !matches!(
        response.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    ) {
        return Err(format!(
            "the DNS server responded with {}",
            response.response_code
        ));
    }
    if response.message_type != MessageType::Response
        || response.id != request.id
        || response.queries != request.queries
    {
        return Err("the response is for another query".into());
    }
    if response.truncation {
        Err("the response is truncated".into())
    } else {
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::TSigResponseContext;
    use hickory_proto::rr::rdata::tsig::TsigAlgorithm;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    /// Reads an empty response to a query that was signed with the secret "right".
    fn read(secret: Option<&str>, change: fn(&mut Message)) -> Result<Message, String> {
        let signer = |secret: &str| {
            TSigner::new(
                secret.into(),
                TsigAlgorithm::HmacSha256,
                Name::root(),
                CLOCK_SKEW_MAX,
            )
            .unwrap()
        };
        let mut request = Message::query();
        request.add_query(Query::query(
            Name::from_ascii("a.test.").unwrap(),
            RecordType::A,
        ));
        let mut response = request.clone();
        response.metadata.message_type = MessageType::Response;
        change(&mut response);
        let verifier = request.finalize(&signer("right"), NOW).unwrap();
        if let Some(secret) = secret {
            let context = TSigResponseContext::new(
                response.id,
                NOW,
                signer(secret),
                request.signature().unwrap().data.mac.clone(),
                None,
            );
            response.set_signature(context.sign(&response.to_vec().unwrap()).unwrap());
        }
        read_response(&request, &response.to_vec().unwrap(), verifier)
    }

    #[test]
    fn only_a_complete_and_correctly_signed_response_is_accepted() {
        read(Some("right"), |_| {}).unwrap();
        for (result, part) in [
            (read(None, |_| {}), "not signed"),
            (
                read(Some("wrong"), |_| {}),
                "the response has an invalid signature",
            ),
            (
                read(Some("right"), |response| response.metadata.id ^= 1),
                "another query",
            ),
            (
                read(Some("right"), |response| {
                    response.metadata.truncation = true
                }),
                "truncated",
            ),
            (
                read(Some("right"), |response| {
                    response.metadata.response_code = ResponseCode::ServFail
                }),
                "Server Failure",
            ),
        ] {
            assert!(
                result.as_ref().is_err_and(|error| error.contains(part)),
                "{part}: {result:?}"
            );
        }
    }
}
