//! Tests of unusable and changing files.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, KeyPair};

use crate::tls::files::{Reader, identity};
use crate::tls::names::{caller_of, node_of};
use crate::tls::pki::Pki;
use crate::tls::{
    AdminFiles, AdminTls, Authority, ClientFiles, PeerFiles, PeerTls, Validity, client_config,
    provider,
};

#[test]
fn a_file_that_cannot_be_used_is_named_with_its_key_and_the_fix() {
    let pki = Pki::new();
    let other = Pki::new();
    let good = pki.node("test", 1, &["127.0.0.1"]);
    let file = |name: &str, text: &str| {
        let path = pki.path(name);
        fs::write(&path, text).unwrap();
        path
    };
    let cut: String = fs::read_to_string(&good.cert)
        .unwrap()
        .chars()
        .take(200)
        .collect();
    let script = [
        (
            PeerFiles {
                ca: pki.path("none.pem"),
                ..good.clone()
            },
            "ca",
            "none.pem: cannot be read: No such file",
        ),
        (
            PeerFiles {
                ca: file("text.pem", "hello"),
                ..good.clone()
            },
            "ca",
            "contains no certificate in PEM",
        ),
        (
            PeerFiles {
                cert: file("cut.pem", &cut),
                ..good.clone()
            },
            "cert",
            "is not PEM: line 1: the block is truncated",
        ),
        (
            PeerFiles {
                cert: file("long.pem", &"x".repeat(1024 * 1024 + 1)),
                ..good.clone()
            },
            "cert",
            "bytes long",
        ),
        (
            PeerFiles {
                cert: good.key.clone(),
                ..good.clone()
            },
            "cert",
            "contains no certificate in PEM",
        ),
        (
            PeerFiles {
                key: good.cert.clone(),
                ..good.clone()
            },
            "key",
            "contains no unencrypted private key in PEM",
        ),
        (
            PeerFiles {
                key: other.node("test", 1, &["127.0.0.1"]).key,
                ..good.clone()
            },
            "key",
            "does not match the certificate in",
        ),
        (
            pki.caller("alice"),
            "cert",
            "does not identify a node: its subject alternative names must include the URI \
             raftgate://test/node/N",
        ),
        (
            pki.node("blue", 2, &["127.0.0.1"]),
            "cert",
            "is for raftgate://blue/node/2, but cluster.name requires raftgate://test/",
        ),
    ];
    for (files, key, expected) in script {
        let error = PeerTls::load(files, "test").unwrap_err();
        let message = error.to_string();
        assert!(
            error.key == key && message.contains(expected),
            "{key}, {expected}\n  gave {}: {message}",
            error.key
        );
    }
    let mut admin = pki.admin();
    admin.client_ca = Some(pki.path("none.pem"));
    assert_eq!(AdminTls::load(admin).unwrap_err().key, "client_ca");
}

#[test]
fn concatenated_files_are_read_completely() {
    let pki = Pki::new();
    let other = Pki::new();
    let good = pki.node("test", 1, &["127.0.0.1"]);
    let text = |path: &std::path::Path| fs::read_to_string(path).unwrap().trim_end().to_owned();
    let joined = |name: &str, first: &std::path::Path, second: &std::path::Path| {
        let path = pki.path(name);
        fs::write(&path, format!("\u{feff}{}{}", text(first), text(second))).unwrap();
        path
    };
    let cert = joined("chain.pem", &good.cert, &good.ca);
    let key = joined("key.pem", &good.ca, &good.key);
    let identity = identity(&cert, &key, &provider()).unwrap();
    assert_eq!(identity.cert.len(), 2);
    let ca = joined("cas.pem", &other.path("ca.pem"), &good.ca);
    assert_eq!(Reader::new("ca", &ca).roots().unwrap().len(), 2);
    let admin = AdminFiles {
        cert: cert.clone(),
        key: key.clone(),
        client_ca: Some(ca.clone()),
    };
    assert!(
        AdminTls::load(admin).is_ok()
            && PeerTls::load(
                PeerFiles {
                    ca: ca.clone(),
                    cert,
                    key
                },
                "test"
            )
            .is_ok()
    );
    assert!(
        client_config(&ClientFiles {
            ca: Some(ca),
            system: false,
            identity: None
        })
        .is_ok()
    );

    // The same applies to the CA files of `raftgate certs`.
    let ca = |name: &str| format!("\u{feff}text{}", text(&pki.path(name)));
    assert!(Authority::load(&ca("ca.pem"), &ca("ca-key.pem")).is_ok());
}

#[test]
fn changed_files_take_effect_once_they_match() {
    let pki = Pki::new();
    let files = pki.node("test", 1, &["127.0.0.1"]);
    let peer = PeerTls::load(files.clone(), "test").unwrap();
    assert!(!peer.renew().unwrap(), "nothing changed");
    let old_key = fs::read(&files.key).unwrap();
    let before = peer.validity();

    // The certificate has been replaced, but its key has not.
    pki.sign(
        "node1",
        crate::tls::Subject::Node {
            cluster: "test",
            id: 1,
            hosts: &["127.0.0.1".to_owned()],
        },
        60,
    );
    let new_key = fs::read(&files.key).unwrap();
    replace(&files.key, &old_key);
    assert!(
        peer.renew()
            .unwrap_err()
            .to_string()
            .contains("does not match the certificate")
    );
    assert_eq!(peer.validity(), before);
    assert!(
        !peer.renew().unwrap(),
        "files that failed are not read again until they change"
    );
    replace(&files.key, &new_key);
    assert!(peer.renew().unwrap());
    assert!(peer.validity().ends_at > before.ends_at);

    // A certificate for another node is rejected.
    let other = pki.node("test", 2, &["127.0.0.1"]);
    replace(&files.cert, &fs::read(other.cert).unwrap());
    replace(&files.key, &fs::read(other.key).unwrap());
    assert!(
        peer.renew()
            .unwrap_err()
            .to_string()
            .contains("is for node 2, but this is node 1")
    );
    assert_eq!(peer.node_id(), 1);
}

/// Replaces a file by renaming, as renewal tools do.
fn replace(path: &std::path::Path, bytes: &[u8]) {
    let new = path.with_extension("new");
    fs::write(&new, bytes).unwrap();
    fs::rename(new, path).unwrap();
}

#[test]
fn names_are_read_from_the_subject_and_alternative_names() {
    let named = |common: Option<&str>, names: &[&str]| {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(common) = common {
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, common);
        }
        let alternative = |name: &&str| match name.contains("://") {
            true => rcgen::SanType::URI((*name).try_into().unwrap()),
            false => rcgen::SanType::DnsName((*name).try_into().unwrap()),
        };
        params.subject_alt_names = names.iter().map(alternative).collect();
        params
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap()
            .der()
            .clone()
    };
    for (common, names, expected) in [
        (Some("alice"), &["a.example"][..], Some("alice")),
        (None, &["a.example"], Some("a.example")),
        (
            Some("Alice Adams"),
            &["spiffe://x/alice"],
            Some("spiffe://x/alice"),
        ),
        (Some(""), &[], None),
        (None, &[], None),
    ] {
        let caller = caller_of(&named(common, names));
        assert_eq!(
            caller.as_ref().map(|name| &*name.0),
            expected,
            "{common:?} {names:?}"
        );
    }
    for (names, expected) in [
        (
            &["raftgate://test/node/7", "a.example", "spiffe://x"][..],
            Ok(7),
        ),
        (
            &["raftgate://test/node/0"],
            Err("requires raftgate://test/node/N"),
        ),
        (&["raftgate://test/node/07"], Err("requires")),
        (&["raftgate://test/node/"], Err("requires")),
        (&["raftgate://test/node/1/x"], Err("requires")),
        (
            &["raftgate://tes/node/1"],
            Err("is for raftgate://tes/node/1"),
        ),
        (
            &["raftgate://test/node/1", "raftgate://test/node/2"],
            Err("is for more than one node"),
        ),
        (&["spiffe://test/node/1"], Err("does not identify a node")),
    ] {
        match (node_of(&named(None, names), "test"), expected) {
            (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{names:?}"),
            (Err(found), Err(expected)) => assert!(found.contains(expected), "{names:?}: {found}"),
            (found, expected) => panic!("{names:?} gave {found:?}, not {expected:?}"),
        }
    }
}

#[test]
fn a_certificate_gets_a_warning_before_it_expires() {
    let day = 86_400;
    let year = Validity {
        begins_at: 0,
        ends_at: 365 * day,
    };
    let at = |seconds: i64| UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap());
    let concern = |validity: Validity, now: SystemTime| validity.concern(now).unwrap_or_default();
    assert_eq!(concern(year, at(350 * day)), "");
    assert!(concern(year, at(352 * day)).contains("expires at 1971-01-01T00:00:00Z: renew it"));
    assert!(concern(year, at(365 * day)).contains("expired at"));
    // A one-day certificate must not trigger an expiry warning throughout its lifetime.
    let short = Validity {
        begins_at: 1000,
        ends_at: 1000 + day,
    };
    assert_eq!(concern(short, at(1000 + day / 2)), "");
    assert!(concern(short, at(999)).contains("check the system clock"));
}
