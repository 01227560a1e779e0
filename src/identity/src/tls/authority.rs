//! A cluster's CA, which issues certificates for nodes and admin API clients.
//!
//! Keys use ECDSA on P-256, which every TLS implementation supports. Certificates are backdated by
//! an hour to allow for clock skew.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftgate_model::NodeId;
use raftgate_model::pem::{self, PemError};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use zeroize::Zeroizing;

use super::names::{Identity, Validity, node_uri, proxy_uri};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
/// The maximum certificate lifetime. A century keeps the expiry date within the range of the usual
/// date format.
const DAYS_MAX: u32 = 36_500;
/// The start of an automatic CA, in 2020, so that a clock that ran ahead does not delay it.
const EARLY_START: Duration = Duration::from_secs(1_577_836_800);
/// The validity of an automatic certificate, most of which lies in the past for the same reason.
/// Apple's verifier refuses more than 825 days.
const SPAN_DAYS: u32 = 824;

/// The reason why a certificate could not be created.
#[derive(Debug, Error)]
pub enum AuthorityError {
    /// A host is neither a valid DNS name nor an IP address.
    #[error("\"{0}\" is not a valid hostname or IP address")]
    Host(String),
    /// A client name is invalid.
    #[error("\"{0}\" is not a valid name: use 1 to 64 visible ASCII characters other than `/`")]
    Name(String),
    /// A cluster name is invalid.
    #[error("\"{0}\" is not a valid cluster name: use letters, digits, `-`, `.` and `_`")]
    Cluster(String),
    /// The CA's certificate or key cannot be used.
    #[error("the CA cannot be used: {0}")]
    Unusable(#[source] rcgen::Error),
    /// The CA's certificate or key is not valid PEM.
    #[error("the CA cannot be read: {0}")]
    Damaged(#[from] PemError),
    /// The CA's key does not match its certificate.
    #[error("the CA's key does not match its certificate")]
    OtherKey,
    /// `rcgen` failed to create a key or certificate.
    #[error("cannot create the certificate: {0}")]
    NotMade(#[from] rcgen::Error),
}

/// A certificate and its private key in PEM format.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key in PKCS#8 format.
    pub key: Zeroizing<String>,
    /// The certificate's validity period.
    pub validity: Validity,
}

/// A node's own key, which never leaves its machine.
pub struct NodeKey {
    /// The private key in PEM.
    pub private: Zeroizing<String>,
    /// The `SubjectPublicKeyInfo` in DER.
    pub public: Vec<u8>,
}

impl NodeKey {
    /// Parses a key that an earlier call has generated, or generates one.
    pub fn new(earlier: Option<&str>) -> Result<NodeKey, AuthorityError> {
        let key = earlier.map_or_else(
            || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
            KeyPair::from_pem,
        )?;
        Ok(NodeKey {
            private: Zeroizing::new(key.serialize_pem()),
            public: key.subject_public_key_info(),
        })
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued")
            .field("validity", &self.validity)
            .finish_non_exhaustive()
    }
}

/// The subject of a certificate.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    /// A node. Both peers and admin API clients verify its certificate.
    Node {
        /// The cluster's name.
        cluster: &'a str,
        /// The node's id.
        id: NodeId,
        /// The hostnames and IP addresses at which the node is reached.
        hosts: &'a [String],
    },
    /// An admin API client. The history records the client's writes under this name.
    Caller(&'a str),
    /// All ephemeral nodes of a cluster. The certificate names no host.
    Proxy {
        /// The cluster's name.
        cluster: &'a str,
    },
}

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a CA that is valid for `days`.
    ///
    /// # Errors
    ///
    /// Fails if the key or certificate cannot be generated.
    pub fn create(days: u32) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let params = of_authority(valid_for(days), 0);
        let certificate = params.self_signed(&key)?;
        issued(&certificate, &key)
    }

    /// Loads a CA from its certificate and key in PEM format.
    ///
    /// # Errors
    ///
    /// Fails if the certificate or key is not valid PEM or is unusable, or if the two do not match.
    pub fn load(certificate: &str, key: &str) -> Result<Authority, AuthorityError> {
        let key = pem::private_key(key.as_bytes())?
            .ok_or(AuthorityError::Unusable(rcgen::Error::CouldNotParseKeyPair))?;
        let key = KeyPair::try_from(&key).map_err(AuthorityError::Unusable)?;
        let der = pem::certificates(certificate.as_bytes())?
            .into_iter()
            .next();
        let der = der.ok_or(AuthorityError::Unusable(
            rcgen::Error::CouldNotParseCertificate,
        ))?;
        if !is_key_of(&der, &key) {
            return Err(AuthorityError::OtherKey);
        }
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(AuthorityError::Unusable)?;
        Ok(Authority {
            issuer,
            certificate: der,
        })
    }

    /// Issues a certificate that is valid for `days`.
    ///
    /// # Errors
    ///
    /// Fails if one of the subject's names cannot be used in a certificate.
    pub fn issue(&self, subject: Subject<'_>, days: u32) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        issued(&self.sign(subject, valid_for(days), &key)?, &key)
    }

    /// Creates a CA that lasts for a century. With a `predecessor`, a second certificate follows the CA's
    /// own, through which those who still trust only the predecessor accept it.
    pub fn create_lasting(predecessor: Option<&Authority>) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let start = UNIX_EPOCH + EARLY_START;
        let mut params = of_authority(valid_between(start, start + DAY * DAYS_MAX), 1);
        let mut created = issued(&params.self_signed(&key)?, &key)?;
        if let Some(predecessor) = predecessor {
            params.use_authority_key_identifier_extension = true;
            created.certificate += &params.signed_by(&key, &predecessor.issuer)?.pem();
        }
        Ok(created)
    }

    /// Returns a certificate in PEM for `public_key`, which is a `SubjectPublicKeyInfo` in DER.
    pub fn certify(
        &self,
        subject: Subject<'_>,
        public_key: &[u8],
        end: SystemTime,
    ) -> Result<String, AuthorityError> {
        let mut params = valid_between(end - DAY * SPAN_DAYS, end);
        // The default depends only on the key, which a repeated `join` keeps. Firefox refuses a repeated number.
        params.serial_number = Some(uuid::Uuid::new_v4().as_bytes().to_vec().into());
        Ok(self
            .sign(
                subject,
                params,
                &SubjectPublicKeyInfo::from_der(public_key)?,
            )?
            .pem())
    }

    fn sign(
        &self,
        subject: Subject<'_>,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<Certificate, AuthorityError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        match subject {
            Subject::Node { cluster, id, hosts } => {
                let uri = node_uri(checked(cluster)?, id);
                let hosts = hosts.iter().map(|host| alternative(host));
                params.subject_alt_names = hosts.collect::<Result<_, _>>()?;
                name_peer(&mut params, &format!("node-{id}"), uri)?;
            }
            Subject::Proxy { cluster } => {
                name_peer(&mut params, "proxy", proxy_uri(checked(cluster)?))?;
            }
            Subject::Caller(name) => {
                let is_valid = (1..=64).contains(&name.len())
                    && name.bytes().all(|b| b.is_ascii_graphic() && b != b'/');
                if !is_valid {
                    return Err(AuthorityError::Name(name.to_owned()));
                }
                params.distinguished_name = common_name(name);
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            }
        }
        Ok(params.signed_by(key, &self.issuer)?)
    }

    /// Issues a certificate with a new key and the identity of `old`, which is in PEM format.
    /// Returns `None` if `old` is not a certificate that this CA has issued.
    ///
    /// # Errors
    ///
    /// Fails if `old` is not valid PEM, or in the same cases as [`Authority::issue`].
    pub fn renew(&self, old: &str, days: u32) -> Result<Option<Issued>, AuthorityError> {
        let chain = pem::certificates(old.as_bytes())?;
        let identity = chain
            .first()
            .and_then(|old| Identity::of(old, &self.certificate));
        let issued = identity.map(|identity| self.issue(identity.subject(), days));
        issued.transpose()
    }

    /// Returns the validity period of the CA's own certificate.
    pub fn validity(&self) -> Option<Validity> {
        Validity::of(&self.certificate).ok()
    }
}

fn checked(cluster: &str) -> Result<&str, AuthorityError> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
    if cluster.is_empty() || !cluster.bytes().all(is_allowed) {
        return Err(AuthorityError::Cluster(cluster.to_owned()));
    }
    Ok(cluster)
}

fn name_peer(params: &mut CertificateParams, name: &str, uri: String) -> Result<(), rcgen::Error> {
    params.distinguished_name = common_name(name);
    params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    // A node acts as both TLS server and TLS client towards its peers.
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    Ok(())
}

fn issued(certificate: &Certificate, key: &KeyPair) -> Result<Issued, AuthorityError> {
    let validity =
        Validity::of(certificate.der()).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    Ok(Issued {
        certificate: certificate.pem(),
        key: Zeroizing::new(key.serialize_pem()),
        validity,
    })
}

fn valid_for(days: u32) -> CertificateParams {
    let now = SystemTime::now();
    valid_between(now - HOUR, now + DAY * days.min(DAYS_MAX))
}

fn valid_between(start: SystemTime, end: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = start.into();
    params.not_after = end.into();
    params
}

fn of_authority(mut params: CertificateParams, path_length: u8) -> CertificateParams {
    // A random suffix distinguishes a cluster's old and new CAs during rotation.
    let number = uuid::Uuid::new_v4().simple().to_string();
    params.distinguished_name = common_name(&format!("raftgate CA {}", &number[..8]));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

/// Returns true if a certificate can name `host`.
pub(super) fn is_host(host: &str) -> bool {
    alternative(host).is_ok()
}

fn alternative(host: &str) -> Result<SanType, AuthorityError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let is_name = !host.is_empty()
        && host.len() <= 253
        && host.split('.').all(|label| {
            (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
        })
        && host
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
    let name = is_name.then(|| host.try_into().ok()).flatten();
    name.map(SanType::DnsName)
        .ok_or_else(|| AuthorityError::Host(host.to_owned()))
}

fn is_key_of(certificate: &CertificateDer<'_>, key: &KeyPair) -> bool {
    use x509_parser::prelude::FromDer as _;
    let parsed = x509_parser::certificate::X509Certificate::from_der(certificate);
    parsed.is_ok_and(|(_, parsed)| {
        *parsed.public_key().subject_public_key.data == *key.public_key_raw()
    })
}
