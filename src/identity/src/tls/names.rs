//! Reads the node id, client name and validity period from a certificate.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use raftgate_model::NodeId;
use raftgate_model::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use super::Subject;

/// The ID that stands for the proxy certificate, which all ephemeral nodes share.
pub const ANY_EPHEMERAL: NodeId = 0;

/// The scheme of the URI that identifies a node.
const SCHEME: &str = "raftgate://";

/// Expiry warnings start at most two weeks before a certificate expires.
const NOTICE_SECONDS_MAX: i64 = 14 * 86_400;

/// The maximum length of a client name, which is the same as for token names.
const CALLER_BYTES_MAX: usize = 128;

/// Returns the URI that identifies a node in its certificate.
pub(super) fn node_uri(cluster: &str, node: NodeId) -> String {
    format!("{SCHEME}{cluster}/node/{node}")
}

/// Returns the URI of the proxy certificate.
pub(super) fn proxy_uri(cluster: &str) -> String {
    format!("{SCHEME}{cluster}/proxy")
}

pub(super) fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, String> {
    X509Certificate::from_der(certificate)
        .map(|(_, parsed)| parsed)
        .map_err(|error| format!("is not an X.509 certificate: {error}"))
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(extension)) => &extension.value.general_names,
        Ok(None) | Err(_) => &[],
    }
}

/// Returns the node id in a certificate. The certificate must name exactly one node, which must
/// belong to `cluster`. Returns [`ANY_EPHEMERAL`] for the proxy certificate.
///
/// # Errors
///
/// Returns the reason why it is not such a certificate.
pub fn node_of(certificate: &CertificateDer<'_>, cluster: &str) -> Result<NodeId, String> {
    let parsed = parse(certificate)?;
    let uris: Vec<&str> = alternative_names(&parsed)
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(*uri),
            _ => None,
        })
        .collect();
    let expected = node_uri(cluster, 0);
    let prefix = expected.trim_end_matches('0');
    match uris[..] {
        [] => Err(format!(
            "does not identify a node: its subject alternative names must include the URI \
             {prefix}N (`raftgate certs node` adds it)"
        )),
        [uri] if uri == proxy_uri(cluster) => Ok(ANY_EPHEMERAL),
        [uri] if is_proxy_uri(uri) => Err(format!(
            "is for {uri}, but cluster.name requires {}",
            proxy_uri(cluster)
        )),
        [uri] => {
            let id = uri.strip_prefix(prefix).and_then(|id| {
                id.parse::<NodeId>()
                    .ok()
                    .filter(|&number| number > 0 && number.to_string() == id)
            });
            id.ok_or_else(|| format!("is for {uri}, but cluster.name requires {prefix}N"))
        }
        _ => Err(format!("is for more than one node: {}", uris.join(", "))),
    }
}

fn is_proxy_uri(uri: &str) -> bool {
    uri.starts_with(SCHEME) && uri.ends_with("/proxy")
}

/// The name of a client that presented a certificate, as recorded in the history: 1 to 128 visible
/// ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerName(pub Arc<str>);

/// Returns the subject's common name, or else the first usable subject alternative name. The proxy
/// certificate of any cluster has no name, so it is no admin credential.
pub(super) fn caller_of(certificate: &CertificateDer<'_>) -> Option<CallerName> {
    let parsed = parse(certificate).ok()?;
    let is_proxy =
        |name: &GeneralName<'_>| matches!(name, GeneralName::URI(uri) if is_proxy_uri(uri));
    if alternative_names(&parsed).iter().any(is_proxy) {
        return None;
    }
    let common = parsed
        .subject()
        .iter_common_name()
        .filter_map(|name| name.as_str().ok());
    let others = alternative_names(&parsed)
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) | GeneralName::URI(name) | GeneralName::RFC822Name(name) => {
                Some(*name)
            }
            _ => None,
        });
    let usable = |name: &&str| {
        (1..=CALLER_BYTES_MAX).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic())
    };
    common
        .chain(others)
        .find(usable)
        .map(|name| CallerName(Arc::from(name)))
}

/// The owned form of a certificate's [`Subject`].
pub(super) enum Identity {
    Node(String, NodeId, Vec<String>),
    Proxy(String),
    Caller(CallerName),
}

impl Identity {
    /// Reads the identity, unless the certificate is a CA's or names another issuer than `ca`.
    pub(super) fn of(der: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> Option<Identity> {
        let certificate = parse(der).ok()?;
        if certificate.is_ca() || certificate.issuer() != parse(ca).ok()?.subject() {
            return None;
        }
        Identity::claimed_by(der)
    }

    /// Reads the identity, whichever CA has signed it.
    pub(super) fn claimed_by(der: &CertificateDer<'_>) -> Option<Identity> {
        let certificate = parse(der).ok()?;
        let names = alternative_names(&certificate);
        let cluster = names.iter().find_map(|name| match name {
            GeneralName::URI(uri) => Some(uri.strip_prefix(SCHEME)?.split_once('/')?.0),
            _ => None,
        });
        let Some(cluster) = cluster else {
            // A server's certificate from other tools would lose its hosts.
            return caller_of(der)
                .filter(|_| names.is_empty())
                .map(Identity::Caller);
        };
        let hosts = names.iter().filter_map(host_of).collect();
        Some(match node_of(der, cluster).ok()? {
            ANY_EPHEMERAL => Identity::Proxy(cluster.to_owned()),
            id => Identity::Node(cluster.to_owned(), id, hosts),
        })
    }

    pub(super) fn subject(&self) -> Subject<'_> {
        match self {
            Identity::Node(cluster, id, hosts) => Subject::Node {
                cluster,
                id: *id,
                hosts,
            },
            Identity::Proxy(cluster) => Subject::Proxy { cluster },
            Identity::Caller(name) => Subject::Caller(&name.0),
        }
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start, as Unix time in seconds.
    pub begins_at: i64,
    /// The end, as Unix time in seconds.
    pub ends_at: i64,
}

impl Validity {
    /// Returns the period of the chain in a PEM text.
    pub fn of_pem(text: &str) -> Option<Validity> {
        Validity::of_chain(&raftgate_model::pem::certificates(text.as_bytes()).ok()?).ok()
    }

    /// Returns the period of the first certificate, which ends early if one of its issuers does.
    pub(super) fn of_chain(certificates: &[CertificateDer<'_>]) -> Result<Validity, String> {
        let own = Validity::of(certificates.first().ok_or("is missing")?)?;
        Ok(Validity {
            ends_at: raftgate_model::spec::chain_end(certificates),
            ..own
        })
    }

    /// Reads the validity of one certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Validity, String> {
        let parsed = parse(certificate)?;
        let validity = parsed.validity();
        Ok(Validity {
            begins_at: validity.not_before.timestamp(),
            ends_at: validity.not_after.timestamp(),
        })
    }

    /// Returns a warning if the certificate has expired at `now`, is not yet valid, or expires
    /// soon. "Soon" means within two weeks or a quarter of its lifetime, whichever is shorter.
    pub fn concern(self, now: SystemTime) -> Option<String> {
        let now = now
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_secs().try_into().unwrap_or(i64::MAX));
        let notice = (self.ends_at.saturating_sub(self.begins_at) / 4).min(NOTICE_SECONDS_MAX);
        match self {
            Validity { ends_at, .. } if ends_at <= now => Some(format!(
                "expired at {}: renew it",
                Timestamp::of_seconds(ends_at).rfc3339()
            )),
            Validity { begins_at, .. } if begins_at > now => Some(format!(
                "is not valid until {}; check the system clock",
                Timestamp::of_seconds(begins_at).rfc3339()
            )),
            Validity { ends_at, .. } if ends_at.saturating_sub(notice) <= now => Some(format!(
                "expires at {}: renew it",
                Timestamp::of_seconds(ends_at).rfc3339()
            )),
            _ => None,
        }
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Timestamp::of_seconds(self.ends_at).rfc3339())
    }
}
