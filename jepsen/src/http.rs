//! Builds all of the suite's HTTP clients.
//!
//! The suite does not use TLS, but Cargo unifies features across a workspace build. The gateway
//! enables reqwest's TLS support without a crypto provider, so reqwest panics unless the process
//! has installed one. The suite therefore installs a provider before it creates a client. It also
//! enables the same reqwest feature, so that it behaves identically regardless of how it is built.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, ClientBuilder};

/// The admin token in every node's configuration file. It works without a quorum.
pub(crate) const ADMIN_TOKEN: &str = "token-of-the-fault-suite";

/// Returns a client builder with the given connect and response timeouts, and no HTTP proxy.
/// Requests carry [`ADMIN_TOKEN`] unless they set their own `Authorization` header.
pub(crate) fn builder(connect: Duration, response: Duration) -> ClientBuilder {
    // An error only means that an earlier call installed the provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let bearer = HeaderValue::try_from(format!("Bearer {ADMIN_TOKEN}"));
    let headers = HeaderMap::from_iter(bearer.map(|bearer| (AUTHORIZATION, bearer)));
    // The suite never verifies certificates, so do not require or load the system's root
    // certificates.
    Client::builder()
        .no_proxy()
        .default_headers(headers)
        .tls_certs_only([])
        .connect_timeout(connect)
        .timeout(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_can_be_made_however_the_suite_is_built() {
        for _ in 0..2 {
            builder(Duration::from_secs(1), Duration::from_secs(1))
                .build()
                .unwrap();
        }
    }
}
