//! Sends one OTLP message to a collector, over gRPC or HTTP, and interprets the response.
//!
//! A failure closes the connection. The next one resolves the name and reads the TLS files again, so a
//! moved collector and a renewed certificate need no reload.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HOST, RETRY_AFTER, TE, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use itertools::Itertools as _;
use percent_encoding::percent_decode;
use prost::Message;
use raftgate_base::hyper_client::Connection;
use raftgate_base::stream::BoxedStream;
use raftgate_base::time;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::Code;

use super::Cause;
use super::settings::{Destination, OtlpProtocol, Signal, TlsFiles};

const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The length to which a collector's message is cut.
const MESSAGE_CHARS_MAX: usize = 200;
const KEY_ADVICE: &str = "; check the key in `tracing.headers` or OTEL_EXPORTER_OTLP_HEADERS";

/// A function that reads the files for TLS. The crate that can do that is above this one.
pub type LoadTls = fn(&TlsFiles) -> Result<ClientConfig, Cause>;

/// The time at which a failed message may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    Soon,
    After(Duration),
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: String,
    pub(super) retry: Retry,
}

/// The response to an export, which is the same for all signals.
#[derive(Message)]
struct Accepted {
    #[prost(message, optional, tag = "1")]
    partial: Option<Partial>,
}

/// The part of a message that the collector has rejected.
#[derive(Message)]
pub(super) struct Partial {
    #[prost(int64, tag = "1")]
    pub(super) rejected: i64,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// The type `google.rpc.Status`.
#[derive(Message)]
struct RpcStatus {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// The type `google.protobuf.Any`.
#[derive(Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The type `google.rpc.RetryInfo`.
#[derive(Message)]
struct RetryInfo {
    #[prost(message, required, tag = "1")]
    delay: Delay,
}

#[derive(Message)]
struct Delay {
    #[prost(uint32, tag = "1")]
    seconds: u32,
    #[prost(uint32, tag = "2")]
    nanos: u32,
}

pub(super) struct Collector {
    destination: Destination,
    load_tls: LoadTls,
    connection: Option<Connection>,
}

impl Collector {
    pub(super) fn new(destination: Destination, load_tls: LoadTls) -> Collector {
        Collector {
            destination,
            load_tls,
            connection: None,
        }
    }

    pub(super) fn redirect(&mut self, destination: Destination) {
        *self = Collector::new(destination, self.load_tls);
    }

    pub(super) fn signal(&self) -> Signal {
        self.destination.signal
    }

    pub(super) fn url(&self) -> &Uri {
        &self.destination.url
    }

    fn is_grpc(&self) -> bool {
        self.destination.protocol == OtlpProtocol::Grpc
    }

    /// Compresses and frames a message.
    pub(super) fn body_of(&self, message: &[u8]) -> Bytes {
        let prefix = if self.is_grpc() { 5 } else { 0 };
        let mut body = vec![0; prefix];
        if self.destination.gzip {
            let mut encoder = GzEncoder::new(body, Compression::fast());
            let compressed = encoder.write_all(message).and_then(|()| encoder.finish());
            body = compressed.expect("writing to memory does not fail");
        } else {
            body.extend_from_slice(message);
        }
        if self.is_grpc() {
            let length = (body.len() - prefix) as u32;
            body[0] = u8::from(self.destination.gzip);
            body[1..prefix].copy_from_slice(&length.to_be_bytes());
        }
        body.into()
    }

    /// Makes one attempt to send a body.
    pub(super) async fn send(&mut self, body: Bytes) -> Result<Partial, Failure> {
        let limit = self.destination.timeout;
        let response = timeout(limit, self.exchange(body)).await;
        let response =
            response.unwrap_or_else(|_| Err(format!("no response within {limit:?}").into()));
        let accepted = match response {
            Ok(response) if response.status().is_success() && self.is_grpc() => of_grpc(&response),
            Ok(response) => of_http(&response),
            Err(error) => {
                let causes =
                    std::iter::successors(Some(&*error as &dyn std::error::Error), |error| {
                        error.source()
                    });
                Err(Failure {
                    cause: causes.map(ToString::to_string).dedup().join(": "),
                    retry: Retry::Soon,
                })
            }
        };
        accepted.map_err(|mut failure| {
            self.connection = None;
            failure.cause += match (self.is_grpc(), self.url().port_u16()) {
                (true, Some(4318)) => "; this port usually needs the protocol http/protobuf",
                (false, Some(4317)) => "; this port usually needs the protocol grpc",
                _ => "",
            };
            failure
        })
    }

    /// Returns the response, with its trailers among its headers.
    async fn exchange(&mut self, body: Bytes) -> Result<Response<Bytes>, Cause> {
        let request = self.request(body)?;
        let open = self
            .connection
            .take()
            .filter(|connection| !connection.is_closed());
        let connection = match open {
            Some(connection) => connection,
            None => connect(&self.destination, self.load_tls).await?,
        };
        let connection = self.connection.insert(connection);
        connection.ready().await?;
        let response = connection.send(request).await?;
        let (mut head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        head.headers
            .extend(body.trailers().cloned().unwrap_or_default());
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn request(&self, body: Bytes) -> http::Result<Request<Full<Bytes>>> {
        let Destination { url, signal, .. } = &self.destination;
        let (request, encoding) = if self.is_grpc() {
            let service = match signal {
                Signal::Traces => "trace.v1.TraceService",
                Signal::Metrics => "metrics.v1.MetricsService",
                Signal::Logs => "logs.v1.LogsService",
            };
            let path = format!("/opentelemetry.proto.collector.{service}/Export");
            let url = http::uri::Builder::from(url.clone())
                .path_and_query(path)
                .build()?;
            let request = Request::post(url).header(CONTENT_TYPE, "application/grpc");
            (request.header(TE, "trailers"), "grpc-encoding")
        } else {
            let host = url.authority().map_or("", |authority| authority.as_str());
            let request = Request::post(url.path()).header(CONTENT_TYPE, "application/x-protobuf");
            (request.header(HOST, host), CONTENT_ENCODING.as_str())
        };
        let request = request.header(USER_AGENT, concat!("raftgate/", env!("CARGO_PKG_VERSION")));
        let request = match self.destination.gzip {
            true => request.header(encoding, "gzip"),
            false => request,
        };
        let mut request = request.body(Full::new(body))?;
        request
            .headers_mut()
            .extend(self.destination.headers.clone());
        Ok(request)
    }
}

async fn connect(destination: &Destination, load_tls: LoadTls) -> Result<Connection, Cause> {
    let url = &destination.url;
    let is_grpc = destination.protocol == OtlpProtocol::Grpc;
    let is_secured = url.scheme_str() == Some("https");
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if is_secured { 443 } else { 80 });
    let socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    let stream: BoxedStream = if is_secured {
        let mut config = load_tls(&destination.tls)?;
        config.alpn_protocols = vec![if is_grpc { "h2" } else { "http/1.1" }.into()];
        let name = ServerName::try_from(host.to_owned())?;
        let secured = TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await;
        Box::new(secured.map_err(|error| {
            format!("TLS has failed: {error}; check the scheme and `tracing.ca`")
        })?)
    } else {
        Box::new(socket)
    };
    if is_grpc {
        Ok(Connection::http2(stream).await?)
    } else {
        Ok(Connection::http1(stream).await?)
    }
}

/// Returns the start of a collector's message, as one line.
fn excerpt(message: &str) -> String {
    let printable = message
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter });
    let start: String = printable.take(MESSAGE_CHARS_MAX).collect();
    start.trim().to_owned()
}

fn partial_of(message: &[u8]) -> Partial {
    let accepted = Accepted::decode(message).ok();
    let partial = accepted
        .and_then(|accepted| accepted.partial)
        .unwrap_or_default();
    Partial {
        message: excerpt(&partial.message),
        ..partial
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(super) fn of_http(response: &Response<Bytes>) -> Result<Partial, Failure> {
    let status = response.status();
    let media_type = header(response.headers(), CONTENT_TYPE.as_str()).unwrap_or_default();
    let is_page = media_type.starts_with("text/html");
    if status.is_success() && !is_page {
        return Ok(partial_of(response.body()));
    }
    let message = match RpcStatus::decode(response.body().as_ref()) {
        _ if is_page => "a web page".to_owned(),
        Ok(error) if media_type.contains("protobuf") => error.message,
        _ => String::from_utf8_lossy(response.body()).into_owned(),
    };
    let advice = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => KEY_ADVICE,
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => "",
        _ => "; check the URL and the protocol",
    };
    let pause = header(response.headers(), RETRY_AFTER.as_str()).and_then(|text| {
        let until_date = || {
            httpdate::parse_http_date(text)
                .ok()?
                .duration_since(time::wall())
                .ok()
        };
        text.parse()
            .ok()
            .map(Duration::from_secs)
            .or_else(until_date)
    });
    Err(Failure {
        cause: format!("it responds with {status} ({}){advice}", excerpt(&message))
            .replace(" ()", ""),
        retry: match status.as_u16() {
            429 | 502..=504 => pause.map_or(Retry::Soon, Retry::After),
            _ => Retry::Never,
        },
    })
}

pub(super) fn of_grpc(response: &Response<Bytes>) -> Result<Partial, Failure> {
    let headers = response.headers();
    let Some(code) = header(headers, "grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
    else {
        return Err(Failure {
            cause: "its response has no gRPC status; check the URL and the protocol".to_owned(),
            retry: Retry::Never,
        });
    };
    if code == Code::Ok {
        let mut message = response.body().get(5..).unwrap_or_default();
        let mut inflated = Vec::new();
        if response.body().first() == Some(&1) {
            let mut decoder = GzDecoder::new(message).take(RESPONSE_BYTES_MAX as u64);
            // The status already says that the export has succeeded.
            let _ = decoder.read_to_end(&mut inflated);
            message = &inflated;
        }
        return Ok(partial_of(message));
    }
    let message = headers
        .get("grpc-message")
        .map_or(&[][..], |value| value.as_bytes());
    let message = excerpt(&percent_decode(message).decode_utf8_lossy());
    let advice = match code {
        Code::Unauthenticated | Code::PermissionDenied => KEY_ADVICE,
        Code::Unimplemented => "; check that it accepts this signal",
        _ => "",
    };
    let pause = retry_delay(headers).map(Retry::After);
    let retry = match code {
        Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unavailable
        | Code::DataLoss => pause.unwrap_or(Retry::Soon),
        // Without a delay, the collector says that it will not recover.
        Code::ResourceExhausted => pause.unwrap_or(Retry::Never),
        _ => Retry::Never,
    };
    let cause = format!("it responds with {code:?} ({message}){advice}").replace(" ()", "");
    Err(Failure { cause, retry })
}

fn retry_delay(headers: &HeaderMap) -> Option<Duration> {
    let encoded = header(headers, "grpc-status-details-bin")?.trim_end_matches('=');
    let status = RpcStatus::decode(&STANDARD_NO_PAD.decode(encoded).ok()?[..]).ok()?;
    let mut details = status.details.iter();
    let info = details.find(|detail| detail.type_url.ends_with("google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&info.value[..]).ok()?.delay;
    Some(Duration::new(delay.seconds.into(), delay.nanos))
}
