//! Tests the renewal of a node's own key and certificate.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raftgate_config::{NodeConfig, RenewalConfig};
use raftgate_model::Timestamp;
use rustls::pki_types::CertificateDer;

use crate::tls::files::Reader;
use crate::tls::names::Identity;
use crate::tls::{Authority, PeerFiles, PeerTls, Signer, Subject, Validity};

const DAY: Duration = Duration::from_secs(86_400);

fn signer(dir: &Path) -> Signer {
    let ca = Authority::create(3650).unwrap();
    let node = Authority::load(&ca.certificate, &ca.key)
        .unwrap()
        .issue(
            Subject::Node {
                cluster: "c",
                id: 1,
                hosts: &["a.test".into()],
            },
            365,
        )
        .unwrap();
    let [ca, ca_key, cert, key] = [
        ("ca", &ca.certificate),
        ("ca-key", &ca.key),
        ("node", &node.certificate),
        ("key", &node.key),
    ]
    .map(|(name, text)| {
        fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    });
    Signer::open(
        PeerFiles { ca, cert, key },
        RenewalConfig {
            ca_key,
            lifetime: 90 * DAY,
        },
    )
    .unwrap()
}

fn chain_at(signer: &Signer, dir: &Path, now: SystemTime) -> Vec<CertificateDer<'static>> {
    signer.refresh(now, false);
    assert_eq!(signer.problem(), None);
    assert_eq!(PeerTls::load(files(dir), "c").unwrap().node_id(), 1);
    Reader::new("cert", &dir.join("node"))
        .certificates()
        .unwrap()
}

#[test]
fn a_certificate_is_renewed_at_half_its_life_and_after_a_jump_of_the_clock() {
    let dir = tempfile::tempdir().unwrap();
    let signer = signer(dir.path());
    let start = SystemTime::now();
    for (day, end) in [(0, 90), (44, 90), (46, 136), (730, 820), (1, 91)] {
        let validity = Validity::of(&chain_at(&signer, dir.path(), start + day * DAY)[0]).unwrap();
        assert_eq!(validity.ends_at, Timestamp::of(start + end * DAY).seconds());
        assert!(validity.begins_at < Timestamp::of(start).seconds());
        assert!(
            validity.ends_at - validity.begins_at < 825 * 86_400,
            "Apple's limit"
        );
    }
    fs::create_dir(dir.path().join("node.new")).unwrap();
    signer.refresh(start, true);
    assert!(signer.problem().unwrap().contains("cannot be replaced"));
}

#[test]
fn only_the_chosen_successor_is_adopted_and_there_is_no_way_back() {
    let dir = tempfile::tempdir().unwrap();
    let signer = signer(dir.path());
    let now = SystemTime::now();
    let old = signer.key().unwrap();
    let before = chain_at(&signer, dir.path(), now);
    let [chosen, rival] = [(); 2].map(|()| {
        let new = Authority::create_lasting(Some(&old.authority)).unwrap();
        signer
            .stage(&[new.key.as_str(), &new.certificate].concat())
            .unwrap()
    });
    assert_eq!(chain_at(&signer, dir.path(), now), before);
    signer.adopt_staged(chosen).unwrap();
    signer.adopt_staged(rival).unwrap();
    signer.adopt(&old.text).unwrap();
    signer.finish(rival).unwrap();
    let during = chain_at(&signer, dir.path(), now);
    let new = signer.key().unwrap();
    assert_eq!((new.id, during.len()), (chosen, 2));
    assert!(new.allows_link() && !old.allows_link());
    assert!(new.retires(&before[0]) && !new.retires(&during[0]));
    signer.finish(chosen).unwrap();
    assert_eq!(chain_at(&signer, dir.path(), now).len(), 1);
    assert_eq!(
        fs::read_to_string(dir.path().join("ca")).unwrap(),
        new.certificate()
    );
    assert!(signer.adopt(&old.text).is_err());
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 4);
}

fn files(dir: &Path) -> PeerFiles {
    let [ca, cert, key] = ["ca", "node", "key"].map(|name| dir.join(name));
    PeerFiles { ca, cert, key }
}

fn node_file(dir: &Path, admin_cert: &str) -> NodeConfig {
    let text = format!(
        "data_dir = 'DIR/data'\nlistener = [{{ address = '[::]:80' }}]\n[cluster]\npeer_address = \
         '0.0.0.0:7081'\nadvertise = '[fd00::7]:7081'\ntls = {{ ca = 'DIR/ca', cert = 'DIR/node', \
         key = 'DIR/key' }}\n[admin]\naddress = '10.0.0.7:9081'\nadvertise = 'b.test:9081'\ntls = \
         {{ client_ca = 'DIR/ca', cert = 'DIR/{admin_cert}', key = 'DIR/key' }}"
    );
    NodeConfig::parse(
        &text.replace("DIR", dir.to_str().unwrap()),
        "node.toml".as_ref(),
    )
    .unwrap()
}

#[test]
fn a_renewal_replaces_the_key_and_survives_a_crash_after_each_file() {
    let dir = tempfile::tempdir().unwrap();
    let signer = signer(dir.path());
    let path = |name| dir.path().join(name);
    let read = |name| fs::read(path(name)).unwrap();
    let now = SystemTime::now();
    let old = read("key");
    let chain = chain_at(&signer, dir.path(), now);
    let new = read("key");
    assert_ne!(old, new);

    // The next key was written, but not its certificate.
    fs::write(path("key.next"), &old).unwrap();
    assert_eq!(chain_at(&signer, dir.path(), now), chain);
    assert_eq!(read("key"), new);

    // The certificate was written, but the key was not renamed.
    fs::rename(path("key"), path("key.next")).unwrap();
    fs::write(path("key"), &old).unwrap();
    PeerTls::load(files(dir.path()), "c").unwrap();
    assert_eq!(chain_at(&signer, dir.path(), now), chain);
    assert_eq!(read("key"), new);
}

#[test]
fn readers_and_a_second_signer_always_find_a_matching_pair() {
    let dir = tempfile::tempdir().unwrap();
    let first = signer(dir.path());
    let config = RenewalConfig {
        ca_key: dir.path().join("ca-key"),
        lifetime: DAY,
    };
    let second = Signer::open(files(dir.path()), config).unwrap();
    std::thread::scope(|scope| {
        let writers = [&first, &second].map(|signer| {
            scope.spawn(move || {
                for _ in 0..20 {
                    signer.refresh(SystemTime::now(), true);
                    assert_eq!(signer.problem(), None);
                }
            })
        });
        while !writers.iter().all(|writer| writer.is_finished()) {
            PeerTls::load(files(dir.path()), "c").unwrap();
        }
    });
    PeerTls::load(files(dir.path()), "c").unwrap();
}

#[test]
fn a_key_that_cannot_be_replaced_is_certified_and_stays_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let read = |name| fs::read(dir.path().join(name)).unwrap();
    let now = SystemTime::now();
    let obstacle = dir.path().join("key.next.new");
    fs::create_dir(&obstacle).unwrap();
    let blocked = signer(dir.path());
    let config = RenewalConfig {
        ca_key: dir.path().join("ca-key"),
        lifetime: 90 * DAY,
    };
    let split = Signer::open(files(dir.path()), config)
        .unwrap()
        .for_node(&node_file(dir.path(), "console"));
    let key = read("key");
    for (signer, words) in [
        (&split, "both or neither"),
        (&blocked, "write to its directory"),
    ] {
        let certificate = read("node");
        signer.refresh(now, true);
        let renewed = read("node");
        signer.refresh(now, false);
        assert!(signer.problem().unwrap().contains(words));
        assert!(renewed != certificate && renewed == read("node") && key == read("key"));
    }
    fs::remove_dir(&obstacle).unwrap();
    chain_at(&blocked, dir.path(), now);
    assert_ne!(read("key"), key);
}

#[test]
fn a_new_ca_is_not_reported_before_its_renewal_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let signer = signer(dir.path());
    chain_at(&signer, dir.path(), SystemTime::now());
    let old = signer.key().unwrap();
    let new = Authority::create_lasting(Some(&old.authority)).unwrap();
    let text = [new.key.as_str(), &new.certificate].concat();
    // The second call reads the file that the first has written, as a renewal does at its start.
    signer.adopt(&text).unwrap();
    signer.adopt(&text).unwrap();
    let new_id = signer.key().unwrap().id;
    assert_ne!(new_id, old.id);
    assert_eq!(signer.last_renewal().key.unwrap().id, old.id);

    fs::create_dir(dir.path().join("key.next.new")).unwrap();
    signer.refresh(SystemTime::now(), false);
    let renewal = signer.last_renewal();
    assert_eq!(renewal.key.unwrap().id, new_id);
    assert!(renewal.problem.unwrap().contains("cannot be replaced"));
}

#[test]
fn a_certificate_gains_the_present_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let signer = signer(dir.path()).for_node(&node_file(dir.path(), "node"));
    for day in [0, 50] {
        let chain = chain_at(&signer, dir.path(), SystemTime::now() + day * DAY);
        let Some(Identity::Node(_, _, hosts)) = Identity::claimed_by(&chain[0]) else {
            panic!("the certificate names no node");
        };
        assert_eq!(hosts, ["a.test", "fd00::7", "10.0.0.7", "b.test"]);
    }
}
