//! An HTTP client for the URLs of a token issuer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HOST};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use raftgate_model::header_value;
use raftgate_model::spec::{
    AllowedHosts, HostAddresses, KeySource, RegistryServers, ServerAddress, ServiceTls,
};
use raftgate_model::{Name, Revision};
use raftgate_table::{Live, ServiceId};

use super::{Connector, HttpClient, HttpError};

/// The timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// A client that uses the TLS settings of one issuer.
#[derive(Debug, Clone, Copy)]
pub struct IssuerClient<'a> {
    /// The live table, which has the client certificates.
    pub live: &'a Arc<Live>,
    /// The issuer.
    pub source: &'a KeySource,
    /// The only hosts to connect to, if they are limited.
    pub hosts: Option<&'a AllowedHosts>,
}

impl IssuerClient<'_> {
    /// Sends `request` to `uri`. A [`Duration`] among its extensions replaces the timeout.
    ///
    /// # Errors
    ///
    /// Fails if `uri` is neither HTTPS nor on this machine, if its host is not allowed, or if there
    /// is no accepted response.
    pub async fn send(
        self,
        uri: &Uri,
        mut request: Request<Full<Bytes>>,
        is_accepted: fn(StatusCode) -> bool,
    ) -> Result<Response<Bytes>, HttpError> {
        let fail = |message| HttpError {
            status: None,
            message,
        };
        let address =
            ServerAddress::of_url(uri).ok_or_else(|| fail(format!("{uri} is not an HTTP URL")))?;
        if !address.is_private() {
            return Err(fail(format!(
                "{address} is not https, so its keys could be forged"
            )));
        }
        let addresses = self.hosts.map_or(Some(HostAddresses::Any), |it| {
            it.addresses_of(&address.host)
        });
        let addresses =
            addresses.ok_or_else(|| fail(format!("{} is not in `allowedHosts`", address.host)))?;
        *request.uri_mut() = uri
            .path_and_query()
            .cloned()
            .map(Uri::from)
            .unwrap_or_default();
        let headers = request.headers_mut();
        // An issuer may derive its name from `Host`, so send the port only if the URL has one.
        if uri.port().is_some()
            && let Ok(authority) = header_value(address.authority())
        {
            headers.insert(HOST, authority);
        }
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let servers = RegistryServers {
            addresses: vec![address],
            tls: Arc::new(self.tls_for(uri)),
        };
        let id = ServiceId {
            name: Name::new("issuer").map_err(|error| fail(error.to_string()))?,
            created_revision: Revision::ZERO,
        };
        let connector = Connector::new(servers, id, Arc::clone(self.live))
            .only_public(addresses == HostAddresses::Public);
        let client = HttpClient::new(&connector)
            .reading(RESPONSE_BYTES_MAX)
            .accepting(is_accepted);
        let timeout = request.extensions().get().copied().unwrap_or(TIMEOUT);
        client.send(request, timeout).await
    }

    /// Returns the TLS settings. Their `hostname` applies only to the host of the configured URL.
    fn tls_for(self, uri: &Uri) -> ServiceTls {
        let mut tls = self
            .source
            .tls()
            .map(|it| (*it.settings).clone())
            .unwrap_or_default();
        let first = self.source.url().and_then(|url| url.parse::<Uri>().ok());
        let hosts = first.as_ref().and_then(Uri::host).zip(uri.host());
        tls.hostname
            .take_if(|_| !hosts.is_some_and(|(first, host)| first.eq_ignore_ascii_case(host)));
        tls
    }
}
