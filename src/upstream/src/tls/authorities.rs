//! The CA certificates of the operating system.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::RootCertStore;
use rustls_native_certs::CertificateResult;

/// The system's CA certificates, loaded once when a service first needs them. A restart is required
/// to pick up certificates that are installed later.
#[derive(Clone)]
pub(super) struct SystemAuthorities {
    load: fn() -> CertificateResult,
    loaded: Arc<OnceLock<Arc<RootCertStore>>>,
}

impl SystemAuthorities {
    /// Creates a store that is filled by `load` on first use.
    pub(super) fn new(load: fn() -> CertificateResult) -> SystemAuthorities {
        SystemAuthorities {
            load,
            loaded: Arc::default(),
        }
    }

    /// Returns the usable certificates, or `None` if there are none. The files are read on a
    /// blocking thread so that the worker is not stalled.
    pub(super) async fn get(&self) -> Option<Arc<RootCertStore>> {
        let loaded = match self.loaded.get() {
            Some(loaded) => Arc::clone(loaded),
            None => {
                let load = self.load;
                let loaded = Arc::clone(&self.loaded);
                // The result is stored even if the caller stops waiting.
                tokio::task::spawn_blocking(move || {
                    Arc::clone(loaded.get_or_init(|| Arc::new(read(load))))
                })
                .await
                .ok()?
            }
        };
        (!loaded.is_empty()).then_some(loaded)
    }
}

impl fmt::Debug for SystemAuthorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SystemAuthorities")
            .field("count", &self.loaded.get().map(|loaded| loaded.len()))
            .finish_non_exhaustive()
    }
}

fn read(load: fn() -> CertificateResult) -> RootCertStore {
    let found = load();
    for error in &found.errors {
        tracing::warn!(
            error = error as &dyn std::error::Error,
            "cannot read some of this host's CA certificates"
        );
    }
    let mut authorities = RootCertStore::empty();
    let (count, ignored) = authorities.add_parsable_certificates(found.certs);
    match count {
        0 => tracing::warn!(
            "this host has no CA certificates: install them, or set tls.caCertificates in each \
             service"
        ),
        _ => tracing::info!(count, ignored, "loaded this host's CA certificates"),
    }
    authorities
}
