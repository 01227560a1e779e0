//! Parses the `tls` field of a service.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{PemObject, SectionKind};

use crate::pem;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::host;
use crate::schema::report::{Report, shown};
use crate::spec::Endpoint;
use crate::spec::other_section;
use crate::spec::{Authorities, ServiceTls, TlsVersion};

/// The maximum number of CAs in a bundle.
const BUNDLE_AUTHORITIES_MAX: usize = 512;

pub(crate) const VERSIONS: [(&str, TlsVersion); 2] =
    [("1.2", TlsVersion::V1_2), ("1.3", TlsVersion::V1_3)];

/// Parses a `tls` object.
pub(crate) fn tls(cursor: &Cursor<'_>, report: &mut Report) -> Option<ServiceTls> {
    let object = cursor.object(report)?;
    let hostname = object.optional("hostname", |field| field.read(host::hostname, report));
    let client_certificate = object.optional("clientCertificate", |field| field.name(report));
    let version_min = object.choice("minVersion", &VERSIONS, report);
    let authorities = authorities(&object, report);
    Some(ServiceTls {
        hostname: hostname?,
        authorities: authorities?,
        client_certificate: client_certificate?,
        version_min: version_min?,
    })
}

/// Warns about IP endpoints without a `hostname`, because few certificates are issued for IP
/// addresses.
pub(crate) fn check_names(
    cursor: &Cursor<'_>,
    tls: &ServiceTls,
    endpoints: &[Endpoint],
    report: &mut Report,
) {
    let is_ip = |endpoint: &Endpoint| endpoint.address.parse::<std::net::SocketAddr>().is_ok();
    if tls.hostname.is_none()
        && tls.authorities != Authorities::Unverified
        && endpoints.iter().any(is_ip)
    {
        let message = "there is no `hostname`, so an endpoint that is specified by IP address \
                       must have a certificate for that address";
        report.warn(cursor.path(), message);
    }
}

fn authorities(tls: &Object<'_>, report: &mut Report) -> Option<Authorities> {
    let bundle = tls.get("caCertificates");
    let switch = tls.get("insecureSkipVerify");
    let is_skipped = tls.boolean("insecureSkipVerify", report)?;
    match (bundle, switch.filter(|_| is_skipped)) {
        (None, None) => Some(Authorities::System),
        (Some(field), None) => field
            .read(bundle_of, report)
            .map(|anchors| Authorities::Bundle(anchors.roots.into())),
        (Some(field), Some(_)) => {
            field.fail(
                report,
                "has no effect with `insecureSkipVerify`: remove one of them",
            );
            None
        }
        (None, Some(field)) => {
            let message = "endpoint certificates are not verified, so anyone on the network path \
                           can read and modify the traffic";
            report.warn(field.path(), message);
            Some(Authorities::Unverified)
        }
    }
}

/// Reads the CAs in a bundle. Falls back to the line-based reader used by earlier versions, so that
/// stored bundles stay valid.
fn bundle_of(pem: &str) -> Result<RootCertStore, String> {
    read_bundle(pem).or_else(|error| read_bundle_by_lines(pem).ok_or(error))
}

/// Checks a bundle before it is stored. Every block must be readable.
///
/// # Errors
///
/// Returns a message that describes the problem.
pub fn check_bundle(pem: &str) -> Result<(), String> {
    read_bundle(pem).map(|_| ())
}

fn read_bundle(text: &str) -> Result<RootCertStore, String> {
    let certificates =
        pem::certificates(text.as_bytes()).map_err(|error| format!("is not PEM: {error}"))?;
    if let Some(label) = other_section(text) {
        return Err(format!(
            "must contain CA certificates only, because everyone with read access can see it: \
             remove {}",
            shown(label)
        ));
    }
    if certificates.len() > BUNDLE_AUTHORITIES_MAX {
        return Err(format!("at most {BUNDLE_AUTHORITIES_MAX} certificates"));
    }
    let mut authorities = RootCertStore::empty();
    for (certificate, number) in certificates.into_iter().zip(1..) {
        authorities
            .add(certificate)
            .map_err(|error| format!("certificate {number} cannot be read: {error}"))?;
    }
    match authorities.is_empty() {
        true => Err(
            "contains no certificate; expected PEM with `-----BEGIN CERTIFICATE-----`".to_owned(),
        ),
        false => Ok(authorities),
    }
}

/// Reads only the blocks that begin at the start of a line. Returns `None` if there are none, or if
/// any is unusable.
fn read_bundle_by_lines(pem: &str) -> Option<RootCertStore> {
    let mut authorities = RootCertStore::empty();
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(pem.as_bytes()) {
        let (_, der) = section
            .ok()
            .filter(|(kind, _)| *kind == SectionKind::Certificate)?;
        authorities.add(CertificateDer::from(der)).ok()?;
    }
    (1..=BUNDLE_AUTHORITIES_MAX)
        .contains(&authorities.len())
        .then_some(authorities)
}
