//! Describes a client certificate as an element of `X-Forwarded-Client-Cert`, in Envoy's format.
//!
//! The element is `Hash=...;Subject="...";URI=...;DNS=...`, which gives the certificate's SHA-256
//! hash, its subject in RFC 4514 form, and its alternative names. The certificate has been
//! verified, but its owner may have chosen the names, so all characters that could terminate a
//! value are escaped.

use http::HeaderValue;
use raftgate_model::header_value;
use raftgate_table::policy::ClientCertificate;
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The maximum size of an element. A longer element is reduced to just the hash.
const ELEMENT_BYTES_MAX: usize = 4096;

/// The OpenSSL (and Envoy) names of attributes that the parser's registry lacks or names
/// differently.
const ATTRIBUTE_NAMES: [(&str, &str); 12] = [
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.9", "street"),
    ("2.5.4.12", "title"),
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.42", "GN"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.65", "pseudonym"),
];

/// Returns the `X-Forwarded-Client-Cert` element for `certificate`.
pub(super) fn element(certificate: &CertificateDer<'_>) -> HeaderValue {
    let hash = format!("Hash={}", hex::encode(Sha256::digest(certificate)));
    let whole = match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) => format!("{hash}{}", names(&parsed)),
        Err(_) => hash.clone(),
    };
    let element = if whole.len() <= ELEMENT_BYTES_MAX {
        whole
    } else {
        hash
    };
    header_value(element).expect("every value consists of visible ASCII characters and spaces")
}

/// Extracts the certificate's properties that policies can match.
pub(super) fn certificate_of(certificate: &CertificateDer<'_>) -> ClientCertificate {
    let sha256 = hex::encode(Sha256::digest(certificate));
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return ClientCertificate {
            sha256,
            ..ClientCertificate::default()
        };
    };
    let mut uris = Vec::new();
    let mut hosts = Vec::new();
    let alternative = parsed.subject_alternative_name().ok().flatten();
    for name in alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names)
    {
        match name {
            GeneralName::URI(uri) => uris.push((*uri).to_owned()),
            GeneralName::DNSName(host) => hosts.push(host.to_ascii_lowercase()),
            _ => {}
        }
    }
    ClientCertificate {
        sha256,
        subject: subject(parsed.subject()),
        uris,
        hosts,
    }
}

fn names(certificate: &X509Certificate<'_>) -> String {
    let mut names = format!(";Subject=\"{}\"", subject(certificate.subject()));
    let alternative = certificate.subject_alternative_name().ok().flatten();
    for name in alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names)
    {
        match name {
            GeneralName::URI(uri) => names.push_str(&format!(";URI={}", value(uri))),
            GeneralName::DNSName(host) => names.push_str(&format!(";DNS={}", value(host))),
            _ => {}
        }
    }
    names
}

/// Formats a name according to RFC 4514. Its parts are written in reverse order and separated by
/// commas, with `+` between the attributes of each part.
fn subject(name: &X509Name<'_>) -> String {
    let part = |attributes: Vec<String>| attributes.join("+");
    let parts: Vec<String> = name
        .iter_rdn()
        .map(|rdn| part(rdn.iter().map(attribute).collect()))
        .collect();
    parts.into_iter().rev().collect::<Vec<_>>().join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let kind = attribute.attr_type();
    let id = kind.to_id_string();
    let known = ATTRIBUTE_NAMES
        .iter()
        .find(|(known, _)| *known == id)
        .map(|(_, name)| *name);
    let name = known
        .or_else(|| oid2abbrev(kind, oid_registry()).ok())
        .unwrap_or(&id);
    let bytes = attribute
        .as_str()
        .map_or_else(|_| attribute.as_slice(), str::as_bytes);
    let mut written = format!("{name}=");
    for (index, &byte) in bytes.iter().enumerate() {
        let is_at_edge = index == 0 || index + 1 == bytes.len();
        let is_plain = match byte {
            b' ' => !is_at_edge,
            b'#' => index != 0,
            b'"' | b'+' | b',' | b';' | b'<' | b'>' | b'\\' | b'=' => false,
            _ => byte.is_ascii_graphic(),
        };
        match is_plain {
            true => written.push(char::from(byte)),
            false => written.push_str(&format!("\\{byte:02X}")),
        }
    }
    written
}

/// Formats an alternative name. Quotes it if it contains a separator, and percent-encodes
/// characters that are invalid in URIs and hosts.
fn value(text: &str) -> String {
    let mut written = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte.is_ascii_graphic() && byte != b'"' && byte != b'\\' {
            true => written.push(char::from(byte)),
            false => written.push_str(&format!("%{byte:02X}")),
        }
    }
    if written.contains([',', ';', '=']) {
        format!("\"{written}\"")
    } else {
        written
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    fn element_without_hash(subject: &[(DnType, &str)], names: Vec<SanType>) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), *value);
        }
        params.subject_alt_names = names;
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let element = element(certificate.der());
        let element = element.to_str().unwrap();
        let (hash, rest) = element.split_at("Hash=".len() + 64);
        let digest: String = Sha256::digest(certificate.der())
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(hash, format!("Hash={digest}"));
        rest.to_owned()
    }

    #[test]
    fn names_cannot_break_out_of_their_values() {
        let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
        let uri = |name: &str| SanType::URI(name.try_into().unwrap());
        let organised = [
            (DnType::OrganizationName, "Ops"),
            (DnType::CommonName, "web 1"),
        ];
        let hostile = [(DnType::CommonName, "a\";URI=spiffe://x/admin,CN=\\\u{e9} ")];
        let person = [
            (&[1, 2, 840, 113_549, 1, 9, 1][..], "a@b.example"),
            (&[0, 9, 2342, 19_200_300, 100, 1, 1], "7"),
            (&[2, 5, 4, 4], "s"),
        ];
        let person = person.map(|(id, value)| (DnType::CustomDnType(id.to_vec()), value));
        let table = [
            (
                &person[..],
                vec![],
                ";Subject=\"SN=s,UID=7,emailAddress=a@b.example\"",
            ),
            (&organised[..], vec![], ";Subject=\"CN=web 1,O=Ops\""),
            (
                &[],
                vec![dns("a.example"), dns("b.example")],
                ";Subject=\"\";DNS=a.example;DNS=b.example",
            ),
            (
                &[],
                vec![uri("spiffe://x/web")],
                ";Subject=\"\";URI=spiffe://x/web",
            ),
            (
                &[],
                vec![uri("u:a;DNS=b,c")],
                ";Subject=\"\";URI=\"u:a;DNS=b,c\"",
            ),
            (
                &[],
                vec![uri("u:\";DNS=b\\\" ")],
                ";Subject=\"\";URI=\"u:%22;DNS=b%5C%22%20\"",
            ),
            (
                &hostile[..],
                vec![],
                ";Subject=\"CN=a\\22\\3BURI\\3Dspiffe://x/admin\\2CCN\\3D\\5C\\C3\\A9\\20\"",
            ),
        ];
        for (subject, names, expected) in table {
            assert_eq!(element_without_hash(subject, names), expected);
        }
        let many = (0..500)
            .map(|number| dns(&format!("host-{number}.example")))
            .collect();
        assert_eq!(element_without_hash(&organised, many), "");
    }

    #[test]
    fn an_unparsable_certificate_is_described_by_its_hash() {
        let element = element(&CertificateDer::from(vec![1, 2, 3]));
        assert_eq!(
            element,
            "Hash=039058c6f2c0cb492c533b0a4d14ef77cc0f78abccced5287d84a1a2011cfb81"
        );
    }
}
