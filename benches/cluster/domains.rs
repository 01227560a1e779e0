//! `-- domains COUNT...`: measures a node that has this many automatic certificates, each with its route.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use raftgate_identity::secrets::{Keyring, create_key_file};
use raftgate_model::acme::{HOUR, Issued, Schedule, certificate_id};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::spec::canonical;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, StatusChanges, Stored as _,
    Timestamp, Transaction,
};
use raftgate_raft::store::write_backup;
use raftgate_table::acme::secret_location;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::{Value, json};

use super::nodes::{cpu_time_of, directory, log_file};

/// No certificate is due, so nothing is sent there.
const CA: &str = "https://127.0.0.1:1/directory";
const HOST: &str = "127.0.77.1";
const CONFIGURATION: &str = r#"node_id = 1
data_dir = "data"
secrets.key_file = "key"
cluster = { peer_address = "HOST:7081", initial_members = { 1 = "HOST:7081" } }
admin.address = "HOST:9081"
listener = [{ address = "HOST:8443", tls = true }]
"#;
const SAMPLES: usize = 21;

fn put(kind: Kind, name: &str, spec: &Value) -> Operation {
    Operation::Put {
        key: ResourceKey::new(kind, Name::new(name).unwrap()),
        spec: canonical(spec).unwrap(),
    }
}

fn route(host: &str) -> Value {
    json!({"hostnames": [host], "rules": [{"backendRefs": [{"name": "app"}]}]})
}

/// Writes the backup of such a cluster, and returns a client that trusts its certificates.
fn prepare(folder: &Path, count: usize) -> Arc<ClientConfig> {
    create_key_file(&folder.join("key")).unwrap();
    let keyring = Keyring::load(Some(&folder.join("key")), &[]).unwrap();
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
    let now = Timestamp::of(SystemTime::now());
    let mut state = State::default();
    let mut apply = |body| {
        drop(state.apply(&Command {
            proposed_at: now,
            actor: "bench".to_owned(),
            body,
        }))
    };
    let write = |operations| {
        CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        })
    };
    apply(CommandBody::RaiseFeatureLevel(FEATURE_LEVEL_MAX));
    let issuer = json!({"server": CA, "agreeToTerms": true, "routes": {"maxCertificates": count}});
    let service = json!({"endpoints": [{"address": "127.0.0.1:1"}]});
    apply(write(vec![
        put(Kind::AcmeIssuer, "ca", &issuer),
        put(Kind::Service, "app", &service),
    ]));
    for number in 0..count {
        let hosts = vec![format!("www.c{number}.test")];
        apply(write(vec![put(Kind::Route, &hosts[0], &route(&hosts[0]))]));
        let id = certificate_id(CA, &hosts);
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(hosts.clone())
            .unwrap()
            .signed_by(&key, &authority)
            .unwrap();
        let issued = Issued {
            server: CA.to_owned(),
            hosts,
            chain: leaf.pem() + &authority.pem(),
            private_key: vec![
                keyring
                    .seal(
                        secret_location(&Issued::key(&id)),
                        &key.serialize_pem(),
                        None,
                    )
                    .unwrap(),
            ],
            issued_at: now,
        };
        let schedule = Schedule {
            server: CA.to_owned(),
            validity: Some((now, now.plus_millis(90 * 24 * HOUR))),
            renew_at: now.plus_millis(60 * 24 * HOUR),
            ..Schedule::default()
        };
        let documents = vec![issued.put(&id), schedule.put(&id)];
        apply(CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents,
        }));
    }
    let mut backup = BufWriter::new(File::create(folder.join("backup")).unwrap());
    write_backup(&state, &mut backup).unwrap();
    backup.flush().unwrap();
    fs::write(
        folder.join("node.toml"),
        CONFIGURATION.replace("HOST", HOST),
    )
    .unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    Arc::new(
        ClientConfig::builder_with_provider(
            Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
        )
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth(),
    )
}

fn handshake(client: &Arc<ClientConfig>, number: usize) -> Option<Duration> {
    let start = Instant::now();
    let name = format!("www.c{number}.test").try_into().unwrap();
    let mut connection = ClientConnection::new(Arc::clone(client), name).unwrap();
    connection
        .complete_io(&mut TcpStream::connect((HOST, 8443)).ok()?)
        .ok()?;
    Some(start.elapsed())
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}

async fn measure_count(count: usize) {
    let folder = directory("domains");
    let client = prepare(&folder, count);
    let program = std::env::var_os("PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_raftgate").into());
    let command = |name| {
        let mut command = std::process::Command::new(&program);
        command
            .args([name, "--config", "node.toml"])
            .current_dir(&folder)
            .stderr(log_file(&folder, "node"));
        command
    };
    assert!(
        command("restore")
            .arg("backup")
            .output()
            .unwrap()
            .status
            .success(),
        "see {}",
        folder.display()
    );
    let start = Instant::now();
    let mut node = command("serve").spawn().unwrap();
    while handshake(&client, count - 1).is_none() {
        assert!(
            node.try_wait().unwrap().is_none(),
            "see {}",
            folder.display()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!(
        "{count:>7} start to the first valid handshake: {:.2?}",
        start.elapsed()
    );
    let first = (0..SAMPLES).map(|number| handshake(&client, number).unwrap());
    println!(
        "{count:>7} a host's first handshake: {:.2?}",
        median(first.collect())
    );

    let admin = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = |path: &str| format!("http://{HOST}:9081/v1/{path}");
    let time = async |request: reqwest::RequestBuilder| {
        let start = Instant::now();
        let response = request
            .header("raftgate-timeout", "30s")
            .send()
            .await
            .unwrap();
        response.error_for_status().unwrap().bytes().await.unwrap();
        start.elapsed()
    };
    let mut writes = Vec::new();
    for number in 0..SAMPLES {
        let path = format!("routes/new-{number}?wait=live");
        writes.push(
            time(
                admin
                    .put(url(&path))
                    .json(&route(&format!("new{number}.test"))),
            )
            .await,
        );
    }
    println!(
        "{count:>7} a further route, until it is live: {:.2?}",
        median(writes)
    );
    for path in ["domains/www.c0.test", "domains/new0.test", "status"] {
        println!(
            "{count:>7} GET /v1/{path}: {:.2?}",
            time(admin.get(url(path))).await
        );
    }
    let idle = Duration::from_secs(20);
    let before = cpu_time_of(node.id());
    tokio::time::sleep(idle).await;
    let share = (cpu_time_of(node.id()) - before).div_duration_f64(idle);
    println!(
        "{count:>7} the idle leader's share of a core: {:.1} %",
        100.0 * share
    );
    let status = fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    for line in status
        .lines()
        .filter(|line| line.starts_with("VmHWM") || line.starts_with("VmRSS"))
    {
        println!("{count:>7} {line}");
    }
    node.kill().unwrap();
    node.wait().unwrap();
    fs::remove_dir_all(folder).unwrap();
}

pub(crate) async fn measure(counts: &[usize]) {
    for &count in counts {
        measure_count(count).await;
    }
}
