//! Tests revocation lists against whole chains. OpenSSL confirms each expected result.

use std::process::Command;

use raftgate_config::ListenerTlsConfig;
use raftgate_model::spec::{CrlSource, ListenerRole};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams,
    DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
    date_time_ymd,
};

use crate::Tls;

/// A CA or a client.
struct Subject {
    params: CertificateParams,
    key: KeyPair,
    certificate: Certificate,
}

fn distinguished(name: DnValue) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

impl Subject {
    /// Issues a certificate, which is a CA's unless its name is `client`.
    fn new(name: &str, serial: u64, issuer: Option<&Subject>) -> Subject {
        Subject::with_key(KeyPair::generate().unwrap(), name, serial, issuer)
    }

    fn with_key(key: KeyPair, name: &str, serial: u64, issuer: Option<&Subject>) -> Subject {
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished(name.into());
        params.serial_number = Some(serial.into());
        params.use_authority_key_identifier_extension = true;
        if name != "client" {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let certificate = match issuer {
            Some(ca) => params.signed_by(&key, &Issuer::from_params(&ca.params, &ca.key)),
            None => params.self_signed(&key),
        };
        Subject {
            params,
            key,
            certificate: certificate.unwrap(),
        }
    }

    /// Returns this CA's list in PEM, with `spelling` in place of its name.
    fn list(&self, spelling: Option<&DnValue>, revoked: &[&Subject]) -> String {
        let mut params = self.params.clone();
        if let Some(spelling) = spelling {
            params.distinguished_name = distinguished(spelling.clone());
        }
        let entries = revoked.iter().map(|subject| RevokedCertParams {
            serial_number: subject.params.serial_number.clone().unwrap(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2200, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::from_params(&params, &self.key);
        list.signed_by(&issuer).unwrap().pem().unwrap()
    }
}

/// A listener's settings, and the chain that a client sends.
struct Case<'a> {
    label: String,
    trusted: &'a [&'a Subject],
    lists: String,
    chain: &'a [&'a Subject],
    is_admitted: bool,
}

fn pem(subjects: &[&Subject]) -> String {
    subjects.iter().map(|own| own.certificate.pem()).collect()
}

fn spellings() -> [DnValue; 9] {
    [
        "Our CA".into(),
        DnValue::PrintableString("Our CA".try_into().unwrap()),
        DnValue::Ia5String("Our CA".try_into().unwrap()),
        DnValue::TeletexString("Our CA".try_into().unwrap()),
        DnValue::BmpString("Our CA".try_into().unwrap()),
        DnValue::UniversalString("Our CA".try_into().unwrap()),
        "oUR ca".into(),
        "  Our \t\x0b CA\n".into(),
        DnValue::BmpString(" OUR  CA ".try_into().unwrap()),
    ]
}

/// Revokes each certificate of a chain in turn, in a list that spells its issuer differently.
fn for_each_spelling(check: impl Fn(&Case<'_>)) {
    for position in 0..3 {
        let mut names = ["root", "upper", "lower"];
        names[position] = "Our CA";
        let root = Subject::new(names[0], 1, None);
        let upper = Subject::new(names[1], 2, Some(&root));
        let lower = Subject::new(names[2], 3, Some(&upper));
        let client = Subject::new("client", 4, Some(&lower));
        let all = [&root, &upper, &lower, &client];
        let sent = [&client, &lower, &upper];
        for spelling in spellings() {
            for (trusted, is_admitted) in (1..=3).flat_map(|count| [(count, true), (count, false)])
            {
                let lists = (0..3).map(|index| {
                    if index != position {
                        all[index].list(None, &[])
                    } else if is_admitted {
                        all[index].list(Some(&spelling), &[])
                    } else {
                        all[index].list(Some(&spelling), &[all[index + 1]])
                    }
                });
                check(&Case {
                    label: format!("CA {position} as {spelling:?}, with {trusted} trusted CAs"),
                    trusted: &all[..trusted],
                    lists: lists.collect(),
                    chain: &sent[..4 - trusted],
                    is_admitted,
                });
            }
        }
    }
}

/// Checks CAs whose names are equal or only similar.
fn for_each_namesake(check: impl Fn(&Case<'_>)) {
    let root = Subject::new("root", 1, None);
    let old = Subject::new("Büro CA", 2, Some(&root));
    let client = Subject::new("client", 4, Some(&old));
    for name in ["Büro CA", "büro ca"] {
        let new = Subject::new(name, 3, Some(&root));
        let other = Subject::new("client", 5, Some(&new));
        for (client, is_admitted) in [(&client, false), (&other, true)] {
            check(&Case {
                label: format!("a revoked CA next to {name} with another key"),
                trusted: &[&root, &old, &new],
                lists: root.list(None, &[&old]) + &old.list(None, &[]) + &new.list(None, &[]),
                chain: &[client],
                is_admitted,
            });
        }
    }
    let key = KeyPair::from_pem(&old.key.serialize_pem()).unwrap();
    let renewed = Subject::with_key(key, "Büro CA", 6, Some(&root));
    check(&Case {
        label: "a revoked CA with a new certificate for its key".to_owned(),
        trusted: &[&root, &renewed, &old],
        lists: root.list(None, &[&old]) + &old.list(None, &[]),
        chain: &[&client],
        is_admitted: true,
    });
    let wide = DnValue::BmpString("büro CA".try_into().unwrap());
    for (name, is_admitted) in [
        (wide, false),
        ("BÜro CA".into(), true),
        ("BüroCA".into(), true),
    ] {
        let own = if is_admitted {
            old.list(None, &[])
        } else {
            String::new()
        };
        check(&Case {
            label: format!("a list of {name:?}"),
            trusted: &[&root, &old],
            lists: root.list(None, &[]) + &own + &old.list(Some(&name), &[&client]),
            chain: &[&client],
            is_admitted,
        });
    }
}

/// Omits the list of each CA in turn, or replaces it with that of a namesake.
fn for_each_gap(check: impl Fn(&Case<'_>)) {
    let names = ["root", "upper", "lower"];
    let root = Subject::new(names[0], 1, None);
    let upper = Subject::new(names[1], 2, Some(&root));
    let lower = Subject::new(names[2], 3, Some(&upper));
    let client = Subject::new("client", 4, Some(&lower));
    let all = [&root, &upper, &lower];
    let sent = [&client, &lower, &upper];
    for (position, name) in names.into_iter().enumerate() {
        let of_namesake = Subject::new(name, 5, None).list(None, &[]);
        for (replacement, trusted) in itertools::iproduct!([String::new(), of_namesake], 1..=3) {
            let mut lists = all.map(|authority| authority.list(None, &[]));
            lists[position] = replacement;
            check(&Case {
                label: format!("no list of {name}, with {trusted} trusted CAs"),
                trusted: &all[..trusted],
                lists: lists.concat(),
                chain: &sent[..4 - trusted],
                is_admitted: false,
            });
        }
    }
    check(&Case {
        label: "no list of an unrelated CA".to_owned(),
        trusted: &[&root, &Subject::new("other", 6, None)],
        lists: all.map(|authority| authority.list(None, &[])).concat(),
        chain: &sent,
        is_admitted: true,
    });
}

fn check_listener(case: &Case<'_>) {
    let role = ListenerRole {
        client_ca: Some(pem(case.trusted)),
        client_crl: Some(CrlSource::Text(case.lists.clone().into())),
        ..ListenerRole::default()
    };
    let tls = Tls::with_role(&ListenerTlsConfig::default(), true, &role).unwrap();
    let chain = Vec::from_iter(case.chain.iter().map(|own| own.certificate.der().clone()));
    let result = tls.verify_again(Some(&chain));
    assert_eq!(result.is_ok(), case.is_admitted, "{}", case.label);
}

fn check_openssl(case: &Case<'_>) {
    let directory = tempfile::tempdir().unwrap();
    let write = |name, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    write("ca", &pem(case.trusted));
    write("lists", &case.lists);
    write("chain", &pem(case.chain));
    let arguments =
        "verify -crl_check_all -no-CApath -CAfile ca -CRLfile lists -untrusted chain chain";
    let mut openssl = Command::new("openssl");
    openssl.args(arguments.split(' ')).current_dir(&directory);
    let output = openssl.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        (
            output.status.success(),
            error.contains("certificate revoked") || error.contains(" CRL")
        ),
        (case.is_admitted, !case.is_admitted),
        "{}: {error}",
        case.label
    );
}

#[test]
fn a_list_applies_to_the_whole_chain_in_any_spelling() {
    for_each_spelling(check_listener);
}

#[test]
fn similar_cas_stay_distinct() {
    for_each_namesake(check_listener);
}

#[test]
fn each_ca_of_a_chain_needs_a_list() {
    for_each_gap(check_listener);
}

#[test]
#[ignore = "needs openssl"]
fn openssl_has_the_same_results() {
    for_each_spelling(check_openssl);
    for_each_namesake(check_openssl);
    for_each_gap(check_openssl);
}
