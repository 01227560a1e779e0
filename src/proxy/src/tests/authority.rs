//! A certificate authority for tests, and builders for certificate documents.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::{Kind, Name};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType,
};
use rustls::pki_types::CertificateDer;
use serde_json::{Value, json};
use x509_parser::time::ASN1Time;

/// A certificate and its key.
pub(super) struct Issued {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) pem: String,
    pub(super) key: KeyPair,
}

/// A CA that signs test certificates.
pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(super) fn new(name: &str) -> Authority {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Creates a CA with a unique name.
    pub(super) fn another() -> Authority {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        Authority::new(&format!("CA {}", COUNT.fetch_add(1, Ordering::SeqCst)))
    }

    pub(super) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a list in PEM that revokes `issued`, and that has expired.
    pub(super) fn revoke(&self, issued: &Issued) -> String {
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued.certificate).unwrap();
        let entry = rcgen::RevokedCertParams {
            serial_number: parsed.raw_serial().to_vec().into(),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2020, 1, 11),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![entry],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }

    pub(super) fn der(&self) -> CertificateDer<'static> {
        self.0.der().clone()
    }

    pub(super) fn issue(&self, params: &CertificateParams) -> Issued {
        self.issue_for(KeyPair::generate().unwrap(), params)
    }

    pub(super) fn issue_for(&self, key: KeyPair, params: &CertificateParams) -> Issued {
        let certificate = params.signed_by(&key, &self.0).unwrap();
        Issued {
            certificate: certificate.der().clone(),
            pem: certificate.pem(),
            key,
        }
    }

    /// Issues a server and client certificate for `name`.
    pub(super) fn issue_as(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Issued {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        change(&mut params);
        self.issue(&params)
    }

    /// Issues a client certificate that has a URI name and expires in `seconds` seconds.
    pub(super) fn client(&self, name: &str, uri: &str, seconds: i64) -> Issued {
        let mut params = named(name);
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        let end = ASN1Time::now().timestamp() + seconds;
        params.not_before = ASN1Time::from_timestamp(end - 2 * 86_400)
            .unwrap()
            .to_datetime();
        params.not_after = ASN1Time::from_timestamp(end).unwrap().to_datetime();
        self.issue(&params)
    }
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns the keyring that the test gateways use to encrypt and decrypt secrets.
pub(super) fn keyring() -> Arc<Keyring> {
    Arc::new(Keyring::of_bytes(&[1]))
}

/// Builds a certificate document in its stored form.
pub(super) fn document(name: &str, issued: &Issued, is_default: bool) -> Value {
    document_with(name, issued, &issued.key.serialize_pem(), is_default)
}

/// Builds a certificate document with `key` as the text of its private key.
pub(super) fn document_with(name: &str, issued: &Issued, key: &str, is_default: bool) -> Value {
    let name = Name::new(name).unwrap();
    let place = SecretLocation {
        kind: Kind::Certificate,
        name: &name,
        field: "privateKey",
    };
    let sealed = keyring().seal(place, key, None).unwrap();
    json!({"certificate": issued.pem, "privateKey": sealed.document(), "default": is_default})
}
