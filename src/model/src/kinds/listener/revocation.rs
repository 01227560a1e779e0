//! Reads lists of revoked certificates (RFC 5280 §5).
//!
//! rustls has its own check, but refuses the lists of version 1 that `openssl ca` writes without a `crlnumber`. A
//! list with a wrong signature causes a warning and still applies, because it can only take access away.

use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Error};
use x509_parser::time::ASN1Time;
use x509_parser::x509::ReasonCode;

use crate::{Timestamp, pem};

/// The longest notice of a list's expiry. A list with a short life gets a fifth of that life.
const NOTICE_MILLIS_MAX: u64 = 7 * 86_400_000;
/// The extension that attributes an entry to another CA.
const CERTIFICATE_ISSUER: &str = "2.5.29.29";

/// The revoked certificates of some CAs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationLists {
    /// The lists of each CA, by its name in DER.
    by_issuer: BTreeMap<Vec<u8>, Revoked>,
    /// The names of the trusted CAs that are revoked themselves.
    distrusted: BTreeSet<Vec<u8>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Revoked {
    issuer: String,
    /// The serial numbers, without leading zeros.
    serials: BTreeSet<Vec<u8>>,
    /// The times of the newest list's creation and expiry.
    newest: (Timestamp, Option<Timestamp>),
    is_trusted: bool,
    /// Whether a list has the name of a trusted CA, but the signature of another key.
    has_other_key: bool,
}

fn unpadded(serial: &[u8]) -> &[u8] {
    &serial[serial.iter().take_while(|byte| **byte == 0).count()..]
}

fn parsed<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der)
        .ok()
        .map(|(_, certificate)| certificate)
}

impl RevocationLists {
    /// Reads one list in DER, or several in PEM, for a listener that trusts `authorities`.
    ///
    /// # Errors
    ///
    /// Returns the problem and its fix.
    pub fn read(
        bytes: &[u8],
        authorities: &[CertificateDer<'_>],
    ) -> Result<RevocationLists, String> {
        let is_der =
            CertificateRevocationList::from_der(bytes).is_ok_and(|(rest, _)| rest.is_empty());
        let blocks = if is_der {
            Ok(vec![bytes.to_vec()])
        } else {
            pem::blocks(bytes, "X509 CRL")
        };
        let mut lists = RevocationLists::default();
        for der in blocks.map_err(|error| error.to_string())? {
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(
                |_| "a block `X509 CRL` is damaged; check it with `openssl crl -noout -text`",
            )?;
            lists.add(&list, authorities)?;
        }
        if lists.by_issuer.is_empty() {
            return Err(
                "there is no block `BEGIN X509 CRL`, as `openssl ca -gencrl` prints it".to_owned(),
            );
        }
        let (revoked, valid): (Vec<_>, Vec<_>) = authorities
            .iter()
            .filter_map(parsed)
            .partition(|authority| lists.names(authority));
        lists.distrusted.extend(
            revoked
                .iter()
                .map(|authority| authority.subject().as_raw().to_vec()),
        );
        for name in valid.iter().map(|authority| authority.subject().as_raw()) {
            lists.distrusted.remove(name);
            if let Some(own) = lists.by_issuer.get_mut(name) {
                own.is_trusted = true;
            }
        }
        Ok(lists)
    }

    fn add(
        &mut self,
        list: &CertificateRevocationList<'_>,
        authorities: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        let own = self
            .by_issuer
            .entry(list.issuer().as_raw().to_vec())
            .or_default();
        own.issuer = list.issuer().to_string();
        let namesakes = authorities
            .iter()
            .filter_map(parsed)
            .filter(|own| own.subject() == list.issuer());
        let results = Vec::from_iter(namesakes.map(|own| list.verify_signature(own.public_key())));
        own.has_other_key |= !results.is_empty()
            && results
                .iter()
                .all(|result| *result == Err(X509Error::SignatureVerificationError));
        let time = |time: ASN1Time| Timestamp::of_seconds(time.timestamp().max(0));
        own.newest = own
            .newest
            .max((time(list.last_update()), list.next_update().map(time)));
        for entry in list.iter_revoked_certificates() {
            if entry
                .extensions()
                .iter()
                .any(|extension| extension.oid.to_id_string() == CERTIFICATE_ISSUER)
            {
                return Err(format!(
                    "the list of {} names another CA's certificates; use that CA's own",
                    own.issuer
                ));
            }
            if entry
                .reason_code()
                .is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL)
            {
                own.serials.insert(unpadded(entry.raw_serial()).to_vec());
            }
        }
        Ok(())
    }

    fn names(&self, certificate: &X509Certificate<'_>) -> bool {
        let own = self.by_issuer.get(certificate.issuer().as_raw());
        own.is_some_and(|own| own.serials.contains(unpadded(certificate.raw_serial())))
    }

    /// Returns true if a certificate or its CA is revoked, or if the certificate cannot be read.
    pub fn revokes(&self, certificate: &CertificateDer<'_>) -> bool {
        parsed(certificate)
            .is_none_or(|own| self.names(&own) || self.distrusted.contains(own.issuer().as_raw()))
    }

    /// Returns a warning for each list that does not come from a trusted CA.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.by_issuer.values().filter_map(|own| {
            let problem = if own.has_other_key {
                "is not signed by that CA's key, so it may lack revocations; get a new one from the CA"
            } else if own.is_trusted {
                return None;
            } else {
                "is not from one of the listener's CAs; if it is from an intermediate CA, add that CA to them"
            };
            Some(format!("the list of {} {problem}", own.issuer))
        })
    }

    /// Returns the number of certificates that `self` revokes and `later` does not, for each CA that has some.
    pub fn lifted_by(&self, later: &RevocationLists) -> impl Iterator<Item = (&str, usize)> {
        self.by_issuer.iter().filter_map(|(name, own)| {
            let kept = later.by_issuer.get(name);
            let count = kept.map_or(own.serials.len(), |kept| {
                own.serials.difference(&kept.serials).count()
            });
            (count > 0).then_some((own.issuer.as_str(), count))
        })
    }

    /// Returns the time at which the newest list was made.
    pub fn made_at(&self) -> Option<Timestamp> {
        self.by_issuer.values().map(|own| own.newest.0).max()
    }

    /// Returns each CA whose newest list has expired or will soon, with the time of that expiry.
    pub fn expiring(&self, now: Timestamp) -> impl Iterator<Item = (&str, Timestamp)> {
        self.by_issuer.values().filter_map(move |own| {
            let (start, end) = (own.newest.0, own.newest.1?);
            let notice = (end.0.saturating_sub(start.0) / 5).min(NOTICE_MILLIS_MAX);
            (now.plus_millis(notice) >= end).then_some((own.issuer.as_str(), end))
        })
    }
}
