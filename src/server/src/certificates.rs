//! The node's own certificates, which are loaded at the beginning of startup and reloaded while the
//! node runs.
//!
//! A changed file is picked up within [`POLL_INTERVAL`], or immediately when
//! [`Certificates::renew`] is called. An unusable file is an error at startup. After startup it
//! only causes a warning, and the node keeps its current certificates.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raftgate_config::{AdminTlsConfig, NodeConfig, PeerTlsConfig};
use raftgate_identity::tls::Signer;
use raftgate_identity::tls::{
    ANY_EPHEMERAL, AdminFiles, AdminTls, FileError, PeerFiles, PeerTls, Validity,
};
use raftgate_model::NodeId;
use raftgate_model::pem;
use raftgate_observe::{Gauge, Metrics};
use tokio::task;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::{ServerError, system};

/// The interval between checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between warnings about a certificate that expires soon.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

const PEER: &str = "cluster.tls";
const ADMIN: &str = "admin.tls";

/// The node's file-based TLS settings.
#[derive(Debug, Clone)]
pub(super) struct Certificates {
    pub(super) peer: Option<Arc<PeerTls>>,
    pub(super) admin: Option<Arc<AdminTls>>,
    metrics: Metrics,
}

impl Certificates {
    /// Loads the files that the configuration names.
    pub(super) async fn load(
        config: &NodeConfig,
        metrics: &Metrics,
    ) -> Result<Certificates, ServerError> {
        check_data(config)?;
        let peer = config.cluster.tls.clone();
        let admin = config.admin.tls.clone();
        let config = config.clone();
        let read = task::spawn_blocking(move || {
            if config.renewal.is_some() {
                check_client_ca(peer.as_ref(), admin.as_ref())?;
            }
            let peer = peer.map(|files| read_peer(files, &config)).transpose();
            let peer = peer.map_err(|source| ServerError::Certificates {
                section: PEER,
                source,
            })?;
            let admin = admin.map(read_admin).transpose();
            let admin = admin.map_err(|source| ServerError::Certificates {
                section: ADMIN,
                source,
            })?;
            Ok::<_, ServerError>((peer, admin))
        });
        let (peer, admin) = read
            .await
            .map_err(|panic| system("reading certificates")(std::io::Error::other(panic)))??;
        let certificates = Certificates {
            peer,
            admin,
            metrics: metrics.clone(),
        };
        certificates.report_expiry();
        Ok(certificates)
    }

    /// Signs a new certificate, if this node does that itself.
    pub(super) async fn sign(&self) {
        let own = self.clone();
        let signed = task::spawn_blocking(move || {
            if let Some(signer) = own.peer.as_ref().and_then(|peer| peer.signer()) {
                signer.refresh(SystemTime::now(), true);
                own.renew();
            }
        });
        if let Err(error) = signed.await {
            error!(%error, "cannot sign this node's certificate");
        }
    }

    /// Returns this node's ID from the configuration, falling back to the ID in the certificate.
    /// Fails if the two IDs differ, or if the certificate is for the other kind of node.
    pub(super) fn node_id(&self, config: &NodeConfig) -> Result<Option<NodeId>, ServerError> {
        match (
            config.node_id,
            self.peer.as_ref().map(|peer| peer.node_id()),
        ) {
            (_, Some(ANY_EPHEMERAL)) if config.cluster.ephemeral => Ok(None),
            (_, Some(ANY_EPHEMERAL)) => Err(ServerError::ProxyCertificate),
            (_, Some(certified)) if config.cluster.ephemeral => {
                Err(ServerError::NumberedCertificate(certified))
            }
            (Some(configured), Some(certified)) if configured != certified => {
                Err(ServerError::OtherNode {
                    configured,
                    certified,
                })
            }
            (configured, certified) => Ok(configured.or(certified)),
        }
    }

    /// Reloads changed files for use by new connections. Blocks on disk I/O.
    pub(super) fn renew(&self) {
        let peer = self.peer.as_ref().map(|peer| (PEER, peer.renew()));
        let admin = self.admin.as_ref().map(|admin| (ADMIN, admin.renew()));
        let mut renewed = false;
        for (section, result) in peer.into_iter().chain(admin) {
            match result {
                Ok(true) => {
                    info!(
                        section,
                        "using the changed certificates for new connections"
                    );
                    renewed = true;
                }
                Ok(false) => {}
                Err(error) => {
                    warn!(section, key = error.key, %error,
                        "the changed certificates cannot be used; keeping the previous ones")
                }
            }
        }
        // The Raft node may have loaded the peers' files already.
        if renewed
            || self.peer.as_ref().is_some_and(|peer| {
                peer.validity().ends_at != self.metrics.peer_certificate_expiry.get()
            })
        {
            self.report_expiry();
        }
    }

    /// Polls the files for changes until the task is dropped.
    pub(super) async fn watch(self) {
        if self.peer.is_none() && self.admin.is_none() {
            return;
        }
        let mut reported_at = Instant::now();
        loop {
            // A rotation changes files that the admin API uses too.
            match &self.peer {
                Some(peer) => drop(tokio::time::timeout(POLL_INTERVAL, peer.renewed()).await),
                None => sleep(POLL_INTERVAL).await,
            }
            let certificates = self.clone();
            if let Err(error) = task::spawn_blocking(move || certificates.renew()).await {
                error!(%error, "cannot check the certificates for changes");
            }
            if reported_at.elapsed() >= EXPIRY_WARNING_INTERVAL {
                self.report_expiry();
                reported_at = Instant::now();
            }
        }
    }

    /// Reports the certificates' expiry in the log and in metrics.
    fn report_expiry(&self) {
        let peer = self
            .peer
            .as_ref()
            .map(|peer| (PEER, peer.validity(), &self.metrics.peer_certificate_expiry));
        let admin = self.admin.as_ref().map(|admin| {
            (
                ADMIN,
                admin.validity(),
                &self.metrics.admin_certificate_expiry,
            )
        });
        // A failed renewal is a problem of its own.
        let renewed = self
            .peer
            .as_ref()
            .filter(|peer| peer.signer().is_some())
            .map(|peer| peer.validity());
        for (section, validity, gauge) in peer.into_iter().chain(admin) {
            if Some(validity) == renewed {
                gauge.set(validity.ends_at);
            } else {
                report_validity(section, validity, gauge);
            }
        }
    }
}

fn report_validity(section: &'static str, validity: Validity, gauge: &Gauge) {
    gauge.set(validity.ends_at);
    match validity.concern(SystemTime::now()) {
        Some(concern) => warn!("configuration key `{section}.cert`: the certificate {concern}"),
        None => info!(section, until = %validity, "certificate"),
    }
}

fn read_peer(
    PeerTlsConfig { ca, cert, key }: PeerTlsConfig,
    config: &NodeConfig,
) -> Result<Arc<PeerTls>, FileError> {
    warn_if_world_readable(PEER, &key);
    let files = PeerFiles { ca, cert, key };
    let open = |renewal| Ok(Signer::open(files.clone(), renewal)?.for_node(config));
    let signer = config.renewal.clone().map(open).transpose()?;
    Ok(Arc::new(
        PeerTls::load(files, &config.cluster.name)?.signed_by(signer),
    ))
}

/// Explains the missing files of a node from `cluster create` or `join` that has lost its disk.
fn check_data(config: &NodeConfig) -> Result<(), ServerError> {
    let is_lost = |tls: &PeerTlsConfig| {
        tls.ca.starts_with(&config.data_dir) && matches!(tls.ca.try_exists(), Ok(false))
    };
    if config.renewal.is_some() && config.cluster.tls.as_ref().is_some_and(is_lost) {
        return Err(system("configuration key `data_dir`")(
            std::io::Error::other(format!(
                "{} lacks this node's certificates; mount its disk, or if that is lost, run \
                 `raftgate cluster invite --replace ID` on another node",
                config.data_dir.display()
            )),
        ));
    }
    Ok(())
}

/// Refuses a copy of the cluster's CA as `client_ca`, which would stay trusted after a rotation.
fn check_client_ca(
    peer: Option<&PeerTlsConfig>,
    admin: Option<&AdminTlsConfig>,
) -> Result<(), ServerError> {
    let read =
        |path| pem::certificates(&std::fs::read(path).unwrap_or_default()).unwrap_or_default();
    if let Some((peer, client_ca)) = peer.zip(admin.and_then(|admin| admin.client_ca.as_ref()))
        && peer.ca != *client_ca
        && read(client_ca).iter().any(|ca| read(&peer.ca).contains(ca))
    {
        let problem = "it has a copy of the cluster's CA, which a rotation would not replace; use \
                       the path in `cluster.tls.ca`";
        return Err(system("configuration key `admin.tls.client_ca`")(
            std::io::Error::other(problem),
        ));
    }
    Ok(())
}

fn read_admin(
    AdminTlsConfig {
        cert,
        key,
        client_ca,
        ..
    }: AdminTlsConfig,
) -> Result<Arc<AdminTls>, FileError> {
    warn_if_world_readable(ADMIN, &key);
    AdminTls::load(AdminFiles {
        cert,
        key,
        client_ca,
    })
    .map(Arc::new)
}

/// Warns if a private key is world-readable. Errors are ignored here, because loading the key
/// reports them.
fn warn_if_world_readable(section: &'static str, key: &Path) {
    let mode = key.metadata().map(|found| found.permissions().mode());
    if mode.is_ok_and(|mode| mode & 0o004 != 0) {
        warn!(
            "configuration key `{section}.key`: {} is world-readable; restrict it with chmod 600",
            key.display()
        );
    }
}
