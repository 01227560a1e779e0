//! The TLS clients that are in use, shared by all workers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftgate_base::key_exchange::KeyExchange;
use raftgate_model::spec::ServiceTls;
use raftgate_table::{Certificate, Service, ServiceId};
use rustls::crypto::CryptoProvider;
use rustls_native_certs::{CertificateResult, load_native_certs};

use super::SystemAuthorities;
use super::client::{Identity, TlsClient};

/// The minimum number of cached services required before unused entries are swept.
const SERVICES_MIN: usize = 16;

/// A cache with one [`TlsClient`] for each combination of service, settings and certificate that a
/// worker uses. Unused clients are dropped.
///
/// A worker queries it only when it sees a new or changed service, not for every request.
#[derive(Debug)]
pub struct TlsClients {
    provider: Arc<CryptoProvider>,
    system: SystemAuthorities,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    by_service: HashMap<ServiceId, Vec<Weak<TlsClient>>>,
    /// The number of services that remained after the last sweep.
    swept_at: usize,
}

impl TlsClients {
    /// Creates an empty cache.
    pub fn new() -> TlsClients {
        TlsClients::with_system(load_native_certs)
    }

    /// Creates a cache that gets the system's CA certificates from `load`.
    pub(super) fn with_system(load: fn() -> CertificateResult) -> TlsClients {
        let provider = Arc::new(KeyExchange::Client.provider());
        let system = SystemAuthorities::new(load);
        TlsClients {
            provider,
            system,
            known: Mutex::default(),
        }
    }

    /// Returns the client for `service`, with its settings `tls` and the client certificate
    /// `certificate`.
    pub(crate) fn client(
        &self,
        service: &Service,
        tls: &Arc<ServiceTls>,
        certificate: Option<&Arc<Certificate>>,
    ) -> Arc<TlsClient> {
        let identity = Identity {
            alt_names: service.spec.alt_names.clone(),
            service: service.id.clone(),
            protocol: service.spec.protocol,
            tls: Arc::clone(tls),
            certificate: certificate.cloned(),
        };
        let mut known = self.known.lock();
        let clients = known.by_service.entry(service.id.clone()).or_default();
        clients.retain(|client| client.strong_count() > 0);
        let found = clients
            .iter()
            .filter_map(Weak::upgrade)
            .find(|client| client.identity == identity);
        if let Some(found) = found {
            return found;
        }
        let client = Arc::new(TlsClient::new(
            identity,
            Arc::clone(&self.provider),
            self.system.clone(),
        ));
        clients.push(Arc::downgrade(&client));
        known.sweep();
        client
    }
}

#[cfg(test)]
impl TlsClients {
    /// Returns the number of cached services.
    pub(super) fn service_count(&self) -> usize {
        self.known.lock().by_service.len()
    }
}

impl Default for TlsClients {
    fn default() -> TlsClients {
        TlsClients::new()
    }
}

impl Known {
    /// Removes services that have no clients, once the number of services has doubled since the
    /// last sweep.
    fn sweep(&mut self) {
        if self.by_service.len() >= SERVICES_MIN.max(2 * self.swept_at) {
            self.by_service
                .retain(|_, clients| clients.iter().any(|client| client.strong_count() > 0));
            self.swept_at = self.by_service.len();
        }
    }
}
