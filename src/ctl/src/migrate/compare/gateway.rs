//! Sends requests to one address. It uses hyper directly, because reqwest normalises paths.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::{BodyExt as _, Full};
use raftgate_base::hyper_client::Connection;
use raftgate_identity::tls::{ClientFiles, client_config};
use raftgate_model::header_value;
use raftgate_model::spec::ServerAddress;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::plan::Request;
use super::response::{BODY_BYTES_MAX, Response};
use crate::arguments::CompareArguments;

const TIMEOUT: Duration = Duration::from_secs(15);
/// The time after which a body counts as endless.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Gateway<'a> {
    address: &'a ServerAddress,
    tls: TlsConnector,
    secrets: HeaderMap,
    pause: Duration,
    next_send: Instant,
}

/// Parses `NAME: VALUE`. This is not left to clap, whose error would show the value.
fn header(text: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = text.split_once(':')?;
    Some((
        name.trim().parse().ok().filter(|name| name != HOST)?,
        header_value(value.trim()).ok()?,
    ))
}

impl<'a> Gateway<'a> {
    pub(super) fn new(
        address: &'a ServerAddress,
        arguments: &CompareArguments,
    ) -> anyhow::Result<Gateway<'a>> {
        let files = ClientFiles {
            ca: arguments.gateway_ca.clone(),
            system: address.is_tls,
            identity: None,
        };
        let config = client_config(&files).map_err(|error| anyhow!("--gateway-ca: {error}"))?;
        let secrets: Option<_> = arguments.headers.iter().map(|text| header(text)).collect();
        let secrets = secrets.context("--header must be 'NAME: VALUE'; for Host, use --host")?;
        Ok(Gateway {
            address,
            tls: Arc::new(config).into(),
            secrets,
            pause: Duration::from_secs(1) / arguments.rate,
            next_send: Instant::now(),
        })
    }

    /// Fails only if there is no connection. Any later failure is a kind of response.
    pub(super) async fn send(&mut self, request: &Request) -> anyhow::Result<Response> {
        sleep_until(self.next_send).await;
        self.next_send = Instant::now() + self.pause;
        let unreachable = || format!("{} is unreachable", self.address);
        let connect = TcpStream::connect((self.address.host.as_str(), self.address.port));
        let stream = timeout(TIMEOUT, connect)
            .await
            .with_context(unreachable)?
            .with_context(unreachable)?;
        let exchange = async {
            if !self.address.is_tls {
                return self.exchange(stream, request).await;
            }
            let name = ServerName::try_from(request.host.trim_matches(['[', ']']).to_owned())?;
            self.exchange(self.tls.connect(name, stream).await?, request)
                .await
        };
        let result = timeout(TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_| Err(anyhow!("timed out")));
        Ok(result.unwrap_or_else(|error| Response::failed(&error)))
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        request: &Request,
    ) -> anyhow::Result<Response> {
        let mut message = http::Request::builder()
            .method(&request.method)
            .uri(&request.target)
            .header(HOST, header_value(&request.host)?)
            .header(ACCEPT, "*/*")
            .header(USER_AGENT, "raftgate-compare")
            .body(Full::<Bytes>::default())?;
        let headers = message.headers_mut();
        headers.extend((!request.method.is_safe()).then(|| (CONTENT_LENGTH, HeaderValue::from(0))));
        for (name, value) in &request.headers {
            headers.insert(name.parse::<HeaderName>()?, header_value(value)?);
        }
        if request.has_secrets {
            headers.extend(self.secrets.clone());
        }
        // Browsers need no permission for a host's own origin.
        let is_cross_origin = headers
            .get(http::header::ORIGIN)
            .is_some_and(|origin| *origin != format!("https://{}", request.host));
        let sent = if is_cross_origin {
            headers.clone()
        } else {
            HeaderMap::new()
        };
        let mut connection = Connection::http1(stream).await?;
        let (head, mut body) = connection.send(message).await?.into_parts();
        let mut bytes = Vec::new();
        let read = async {
            while bytes.len() < BODY_BYTES_MAX
                && let Some(frame) = body.frame().await
            {
                bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            anyhow::Ok(())
        };
        let end = timeout(BODY_TIMEOUT, read).await.ok();
        let is_endless = end.is_none();
        // Without these headers, any end of the connection ends the body.
        if [CONTENT_LENGTH, TRANSFER_ENCODING]
            .iter()
            .any(|name| head.headers.contains_key(name))
        {
            end.transpose()?;
        }
        Ok(Response::new(
            &head,
            &bytes,
            is_endless,
            &request.origin(self.address),
            &sent,
        ))
    }
}
