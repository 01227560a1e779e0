//! Sends the requests of `instant-acme` and of DNS providers.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use raftgate_config::Settings;
use raftgate_model::Timestamp;
use raftgate_model::acme::RETRY_AFTER_MAX;
use raftgate_model::spec::{RegistryServers, ServerAddress, ServiceTls};
use raftgate_table::acme::Issuer;
use raftgate_table::{Live, ServiceId};
use raftgate_upstream::{Connector, HttpClient};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::failure::{Failure, Limit, NoResponse};
use super::now;

/// The time for one response. A CA may validate before it responds, and a webhook may be slow.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The seconds between queries for a renewal window if the CA names none (RFC 9773 §4.3.3).
const POLL_INTERVAL: u64 = 6 * 3600;

/// The parts of recent responses that `instant-acme` omits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Recent {
    /// The status of the last request, if it got a response.
    pub(super) status: Option<StatusCode>,
    /// The milliseconds in the last response's `Retry-After`.
    pub(super) delay: Option<u64>,
    /// The latest time before which an error response has asked not to try again.
    pub(super) retry_after: Timestamp,
    /// The expiry of the last order.
    pub(super) order_expiry: Option<Timestamp>,
}

/// A client for the URLs of one CA or DNS provider. Clones share [`Sender::last`].
#[derive(Clone)]
pub(super) struct Sender {
    id: ServiceId,
    tls: Arc<ServiceTls>,
    live: Arc<Live>,
    settings: Settings,
    recent: watch::Sender<Recent>,
}

impl Sender {
    pub(super) fn new(
        issuer: &Issuer,
        tls: &Arc<ServiceTls>,
        live: &Arc<Live>,
        settings: Settings,
    ) -> Sender {
        Sender {
            id: ServiceId {
                name: issuer.name.clone(),
                created_revision: issuer.revision,
            },
            tls: Arc::clone(tls),
            live: Arc::clone(live),
            settings,
            recent: watch::Sender::default(),
        }
    }

    #[cfg(test)]
    pub(super) fn for_tests() -> Sender {
        Sender {
            id: ServiceId {
                name: raftgate_model::Name::new("test").unwrap(),
                created_revision: raftgate_model::Revision::ZERO,
            },
            tls: Arc::default(),
            live: Arc::new(Live::with_keyring(Arc::default())),
            settings: Settings::default(),
            recent: watch::Sender::default(),
        }
    }

    pub(super) fn last(&self) -> Recent {
        *self.recent.borrow()
    }

    /// Adds the CA's `Retry-After` to a failure, and marks a limit that has no problem document.
    pub(super) fn complete(&self, mut failure: Failure) -> Failure {
        let Recent {
            status,
            delay,
            retry_after,
            ..
        } = self.last();
        let is_limit = status == Some(StatusCode::TOO_MANY_REQUESTS)
            || (status == Some(StatusCode::SERVICE_UNAVAILABLE) && delay.is_some());
        failure.limit = failure.limit.or(is_limit.then_some(Limit::Ca));
        failure.retry_after = failure.retry_after.max(retry_after);
        failure
    }

    /// Sends a request whose target is a URL. Statuses that fail `is_accepted` are errors.
    pub(super) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        is_accepted: fn(StatusCode) -> bool,
    ) -> Result<Response<Bytes>, String> {
        let url = request.uri().clone();
        let address =
            ServerAddress::of_url(&url).ok_or_else(|| format!("{url} is not an HTTP URL"))?;
        *request.uri_mut() = url
            .path_and_query()
            .cloned()
            .map(Uri::from)
            .unwrap_or_default();
        let proxy = self.settings.get().acme.proxy_for(&address).cloned();
        let servers = RegistryServers {
            addresses: vec![address],
            tls: Arc::clone(&self.tls),
        };
        let connector =
            Connector::new(servers, self.id.clone(), Arc::clone(&self.live)).through(proxy);
        let client = HttpClient::new(&connector)
            .reading(RESPONSE_BYTES_MAX)
            .accepting(is_accepted);
        let response = client.send(request, RESPONSE_TIMEOUT).await;
        self.recent.send_modify(|recent| {
            let response = response.as_ref().ok();
            recent.status = response.map(Response::status);
            recent.delay = response
                .and_then(|it| delay(it.headers()))
                .map(|it| it * 1000);
            if let Some(delay) = recent
                .delay
                .filter(|_| !recent.status.is_some_and(|it| it.is_success()))
            {
                recent.retry_after = recent.retry_after.max(now().plus_millis(delay));
            }
        });
        response.map_err(|error| error.message)
    }

    async fn send_to_ca(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<Response<Bytes>, String> {
        let (head, body) = request.into_parts();
        let (url, is_get) = (head.uri.clone(), head.method == Method::GET);
        if ServerAddress::of_url(&url).is_some_and(|server| !server.is_private()) {
            return Err(format!("the CA refers to {url}, which is not https"));
        }
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let mut response = self.send(request, |_| true).await?;
        let status = response.status();
        // `instant-acme` panics on a very large value, and needs one with a renewal window.
        let seconds = delay(response.headers()).unwrap_or(POLL_INTERVAL);
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
        if status.is_success() {
            if let Some(expiry) = order_expiry(response.body()) {
                self.recent.send_modify(|it| it.order_expiry = Some(expiry));
            }
            return match is_get && has_invalid_nonce_url(response.body()) {
                true => Err(format!("the directory at {url} has an invalid `newNonce`")),
                false => Ok(response),
            };
        }
        let media_type = response.headers().get(CONTENT_TYPE);
        let is_json = media_type
            .and_then(|it| it.to_str().ok())
            .is_some_and(|it| it.contains("json"));
        let detail = format!("{url} responded with {status}");
        if is_get || status.is_redirection() || (!is_json && status != StatusCode::NOT_FOUND) {
            return Err(detail);
        }
        if !is_json {
            // Some CAs report an unknown order without a problem document. It is still a refusal.
            *response.body_mut() = json!({"detail": detail}).to_string().into();
        }
        Ok(response)
    }
}

/// Returns the expiry of an order, if `body` is one and has the time in UTC.
fn order_expiry(body: &[u8]) -> Option<Timestamp> {
    let order: Value = serde_json::from_slice(body).ok()?;
    let expires = order["expires"]
        .as_str()
        .filter(|_| order["finalize"].is_string())?;
    Timestamp::parse(expires)
}

/// Returns true for a directory on which `instant-acme` would panic.
fn has_invalid_nonce_url(body: &[u8]) -> bool {
    let directory: Value = serde_json::from_slice(body).unwrap_or_default();
    directory["newNonce"]
        .as_str()
        .is_some_and(|url| url.parse::<Uri>().is_err())
}

impl instant_acme::HttpClient for Sender {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let sender = self.clone();
        Box::pin(async move {
            let response = sender.send_to_ca(request).await;
            let response = response.map_err(|message| Error::Other(NoResponse(message).into()))?;
            Ok(BytesResponse::from(response.map(Full::new)))
        })
    }
}

/// Returns the seconds in `Retry-After`, which is a number or a date.
fn delay(headers: &HeaderMap) -> Option<u64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = text.parse().ok().or_else(|| {
        let end = httpdate::parse_http_date(text).ok()?;
        Some(Timestamp::of(end).0.checked_sub(now().0)? / 1000 + 1)
    })?;
    Some((RETRY_AFTER_MAX / 1000).min(seconds))
}
