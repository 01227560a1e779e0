//! DNS messages over a stream, optionally signed with a key (RFC 8945).

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::op::{Message, MessageType, ResponseCode};
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::{TSigVerifier, TSigner};
use hickory_proto::serialize::binary::DecodeError;
use raftgate_base::time;
use raftgate_model::Timestamp;
use raftgate_model::spec::DnsKey;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The permitted clock skew, in seconds (RFC 8945 §10).
const CLOCK_SKEW_MAX: u16 = 300;

/// Signs `request` with `key`, whose decrypted secret is `secret`. Returns the response's verifier.
pub fn sign(request: &mut Message, key: &DnsKey, secret: &str) -> io::Result<Option<TSigVerifier>> {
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
    let now = Timestamp::of(time::wall()).seconds().cast_unsigned();
    request.finalize(&signer, now).map_err(io::Error::other)
}

/// Sends a request and reads its response. Each message has a length prefix (RFC 1035 §4.2.2).
pub async fn exchange(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &[u8],
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    let exchanged = tokio::time::timeout(timeout, async {
        connection
            .write_all(&[&length.to_be_bytes(), request].concat())
            .await?;
        connection.flush().await?;
        let mut response = vec![0; connection.read_u16().await?.into()];
        connection.read_exact(&mut response).await?;
        Ok(response)
    });
    let timed_out = |_| Err(io::Error::other(format!("no response within {timeout:?}")));
    exchanged.await.unwrap_or_else(timed_out)
}

/// The reason why a response cannot be used.
#[derive(Debug, Error)]
pub enum ResponseError {
    /// It is not a DNS message.
    #[error("the response is malformed: {0}")]
    Malformed(DecodeError),
    /// The request was signed, but the response is not.
    #[error("the response is not signed: the server may not support keys (TSIG)")]
    Unsigned,
    /// Its signature does not match.
    #[error("the response has an invalid signature: {0}")]
    Forged(Box<dyn std::error::Error + Send + Sync>),
    /// The server responded with BADKEY.
    #[error("the server does not know the key: check `keyName` and `keyAlgorithm`")]
    UnknownKey,
    /// The server responded with BADTIME.
    #[error("the server's clock differs by more than {CLOCK_SKEW_MAX}s")]
    Clock,
    /// The server reported another error about the request's signature.
    #[error("the server rejected the signature; check `keySecret`")]
    WrongSecret,
    /// The server reported a failure other than a missing name.
    #[error("the DNS server responded with {0}")]
    Code(ResponseCode),
    /// Its ID or question differs from the request's.
    #[error("the response is for another query")]
    OtherQuery,
    /// The server omitted records.
    #[error("the response is truncated")]
    Truncated,
}

/// Parses the response to `request`, and checks that it is authentic, complete and not an error.
pub fn read_response(
    request: &Message,
    bytes: &[u8],
    verifier: Option<TSigVerifier>,
) -> Result<Message, ResponseError> {
    let response = Message::from_vec(bytes).map_err(ResponseError::Malformed)?;
    if let Some(mut verifier) = verifier {
        let signature = response.signature().ok_or(ResponseError::Unsigned)?;
        match signature.data.error {
            None => {}
            Some(TsigError::BadKey) => return Err(ResponseError::UnknownKey),
            Some(TsigError::BadTime) => return Err(ResponseError::Clock),
            Some(_) => return Err(ResponseError::WrongSecret),
        }
        verifier
            .verify(bytes)
            .map_err(|error| ResponseError::Forged(error.into()))?;
    }
    if !matches!(
        response.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    ) {
        return Err(ResponseError::Code(response.response_code));
    }
    if response.message_type != MessageType::Response
        || response.id != request.id
        || response.queries != request.queries
    {
        return Err(ResponseError::OtherQuery);
    }
    if response.truncation {
        return Err(ResponseError::Truncated);
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
    use hickory_proto::rr::{Name, RecordType, TSigResponseContext};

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
            .map_err(|error| error.to_string())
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
