//! Reads lists of revoked certificates (RFC 5280 §5).
//!
//! rustls has its own check, but refuses the lists of version 1 that `openssl ca` writes without a `crlnumber`. Each
//! CA of a chain needs a list, because nothing else shows that its certificates are not revoked.
//!
//! A tool may write a CA's name into a list with another string type, case or spacing than the CA's
//! certificate has. Names are therefore compared as in OpenSSL, which folds only the case of ASCII letters.

use std::collections::{BTreeMap, BTreeSet};

use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{
    CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate, X509Error,
    X509Extension,
};
use x509_parser::time::ASN1Time;
use x509_parser::x509::{ReasonCode, SubjectPublicKeyInfo, X509Name};

use crate::{Timestamp, pem};

/// The longest notice of a list's expiry. A list with a short life gets a fifth of that life.
const NOTICE_MILLIS_MAX: u64 = 7 * 86_400_000;
/// The extension that attributes an entry to another CA.
const CERTIFICATE_ISSUER: &str = "2.5.29.29";

/// The revoked certificates of some CAs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationLists {
    /// The lists of each CA, by its name.
    by_issuer: BTreeMap<CanonicalName, Revoked>,
    /// The names of the trusted CAs that are revoked, or are below a revoked CA. Each has the public keys,
    /// in DER, of the valid CAs with the same name.
    distrusted: BTreeMap<CanonicalName, Vec<Vec<u8>>>,
    /// The names of the trusted CAs, each with the trusted CAs that have signed it.
    trusted: BTreeMap<CanonicalName, Vec<Signer>>,
    /// The names of the trusted CAs that have no list.
    unlisted: BTreeSet<String>,
}

/// The CA that has signed a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Signer {
    name: CanonicalName,
    key_id: Option<Vec<u8>>,
}

impl Signer {
    fn of(certificate: &X509Certificate<'_>) -> Signer {
        Signer {
            name: CanonicalName::of(certificate.issuer()),
            key_id: authority_key_id(certificate.extensions()),
        }
    }
}

fn authority_key_id(extensions: &[X509Extension<'_>]) -> Option<Vec<u8>> {
    extensions
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(own) => {
                Some(own.key_identifier.as_ref()?.0.to_vec())
            }
            _ => None,
        })
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Revoked {
    issuer: String,
    /// The serial numbers, without leading zeros.
    serials: BTreeSet<Vec<u8>>,
    /// The times of the newest list's creation and expiry.
    newest: (Timestamp, Option<Timestamp>),
    /// The key identifier of each list, unless the trusted CAs with its name have other keys.
    key_ids: Vec<Option<Vec<u8>>>,
}

/// A distinguished name in a form that is equal for all its spellings. The order of its parts matters, but
/// not the order of the attributes within a part.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CanonicalName(Vec<Vec<Attribute>>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    oid: Vec<u8>,
    value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    /// Text in lower case, with single spaces between its words.
    Text(String),
    /// The tag and bytes of a value that is not valid text.
    Other(u32, Vec<u8>),
}

impl CanonicalName {
    fn of(name: &X509Name<'_>) -> CanonicalName {
        let parts = name.iter().map(|part| {
            let mut attributes = Vec::from_iter(part.iter().map(|attribute| Attribute {
                oid: attribute.attr_type().as_bytes().to_vec(),
                value: Value::of(attribute.attr_value()),
            }));
            attributes.sort();
            attributes
        });
        CanonicalName(parts.filter(|part| !part.is_empty()).collect())
    }
}

impl Value {
    fn of(value: &Any<'_>) -> Value {
        let Some(text) = decode(value) else {
            return Value::Other(value.tag().0, value.data.to_vec());
        };
        let words = text.split([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        Value::Text(words.join(" ").to_ascii_lowercase())
    }
}

/// Returns the text of a string of any type. OpenSSL reads the types with one byte per character as Latin-1.
fn decode(value: &Any<'_>) -> Option<String> {
    let width = match value.tag() {
        Tag::Utf8String => return String::from_utf8(value.data.to_vec()).ok(),
        Tag::PrintableString | Tag::TeletexString | Tag::Ia5String | Tag::VisibleString => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return None,
    };
    let characters = value.data.chunks(width).map(|bytes| {
        let code = bytes
            .iter()
            .fold(0, |code, byte| (code << 8) | u32::from(*byte));
        char::from_u32(code).filter(|_| bytes.len() == width)
    });
    characters.collect()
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
        let mut valid = Vec::from_iter(authorities.iter().filter_map(parsed));
        let mut revoked = Vec::new();
        // A chain ends at its first trusted CA, so a handshake does not see the revoked CAs above that one.
        while let Some(index) = valid.iter().position(|authority| lists.rejects(authority)) {
            revoked.push(valid.swap_remove(index));
            lists.distrust(&revoked, &valid);
        }
        let names = BTreeSet::from_iter(valid.iter().map(|own| CanonicalName::of(own.subject())));
        for authority in &valid {
            let name = CanonicalName::of(authority.subject());
            if !lists.by_issuer.contains_key(&name) {
                lists.unlisted.insert(authority.subject().to_string());
            }
            let signer = Some(Signer::of(authority))
                .filter(|own| own.name != name && names.contains(&own.name));
            lists.trusted.entry(name).or_default().extend(signer);
        }
        Ok(lists)
    }

    /// Records the `revoked` CAs, except those that also have a `valid` certificate for the same key.
    fn distrust(&mut self, revoked: &[X509Certificate<'_>], valid: &[X509Certificate<'_>]) {
        self.distrusted.clear();
        for authority in revoked {
            let name = CanonicalName::of(authority.subject());
            let namesakes = valid
                .iter()
                .filter(|other| CanonicalName::of(other.subject()) == name);
            let keys = Vec::from_iter(namesakes.map(|other| other.public_key().raw.to_vec()));
            if !keys.iter().any(|key| key == authority.public_key().raw) {
                self.distrusted.insert(name, keys);
            }
        }
    }

    fn add(
        &mut self,
        list: &CertificateRevocationList<'_>,
        authorities: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        let issuer = CanonicalName::of(list.issuer());
        let own = self.by_issuer.entry(issuer.clone()).or_default();
        own.issuer = list.issuer().to_string();
        let namesakes = authorities
            .iter()
            .filter_map(parsed)
            .filter(|own| CanonicalName::of(own.subject()) == issuer);
        let results = Vec::from_iter(namesakes.map(|own| list.verify_signature(own.public_key())));
        let has_other_key = !results.is_empty()
            && results
                .iter()
                .all(|result| *result == Err(X509Error::SignatureVerificationError));
        if !has_other_key {
            own.key_ids.push(authority_key_id(list.extensions()));
        }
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

    /// Returns true if a list names the certificate, or if a distrusted CA may have signed it.
    fn rejects(&self, certificate: &X509Certificate<'_>) -> bool {
        let issuer = CanonicalName::of(certificate.issuer());
        let is_signed_by = |key: &Vec<u8>| {
            SubjectPublicKeyInfo::from_der(key)
                .is_ok_and(|(_, key)| certificate.verify_signature(Some(&key)).is_ok())
        };
        let own = self.by_issuer.get(&issuer);
        let valid_keys = self.distrusted.get(&issuer);
        own.is_some_and(|own| own.serials.contains(unpadded(certificate.raw_serial())))
            || valid_keys.is_some_and(|keys| !keys.iter().any(is_signed_by))
    }

    fn has_list_of(&self, signer: &Signer) -> bool {
        let own = self.by_issuer.get(&signer.name).into_iter();
        own.flat_map(|own| &own.key_ids)
            .any(|key_id| key_id.is_none() || signer.key_id.is_none() || *key_id == signer.key_id)
    }

    /// Checks the certificates that a client has sent.
    ///
    /// # Errors
    ///
    /// Fails if one of them or its CA is revoked, or if a CA above `leaf` has no list.
    pub fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let chain = [leaf].into_iter().chain(intermediates).map(parsed);
        let chain: Vec<_> = chain
            .collect::<Option<_>>()
            .ok_or(CertificateError::BadEncoding)?;
        if chain.iter().any(|certificate| self.rejects(certificate)) {
            return Err(CertificateError::Revoked);
        }
        let mut pending = Vec::from_iter(chain.first().map(Signer::of));
        let mut visited = BTreeSet::new();
        while let Some(signer) = pending.pop() {
            if !self.has_list_of(&signer) {
                return Err(CertificateError::UnknownRevocationStatus);
            }
            if !visited.insert(signer.name.clone()) {
                continue;
            }
            match self.trusted.get(&signer.name) {
                Some(above) => pending.extend_from_slice(above),
                None => {
                    let namesakes = chain
                        .iter()
                        .filter(|own| CanonicalName::of(own.subject()) == signer.name);
                    pending.extend(namesakes.map(Signer::of));
                }
            }
        }
        Ok(())
    }

    /// Returns a sentence for each trusted CA whose clients are refused, because it has no usable list.
    pub fn gaps(&self) -> impl Iterator<Item = String> {
        let missing = self.unlisted.iter().map(|name| {
            format!("the CA {name} has no list, so its clients are refused; add its list, even if that is empty")
        });
        let unsigned = self.by_issuer.values().filter(|own| own.key_ids.is_empty());
        missing.chain(unsigned.map(|own| {
            format!(
                "the list of {} is not signed by that CA's key, so its clients are refused; get a new one from the CA",
                own.issuer
            )
        }))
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
