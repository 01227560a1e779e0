//! Tests that a rotation makes a removed node's disk worthless.

use std::time::Duration;

use raftgate_identity::tls::{PeerFiles, PeerTls};

use super::*;
use crate::logins::cookies;
use crate::secrets::new_certificate;

type Moment<'a> = &'a dyn Fn() -> bool;

impl Machines {
    /// Issues a certificate for node 1 with the CA's key of machine `index`, and returns its files.
    async fn forge(&self, index: usize) -> [PathBuf; 2] {
        let dir = self.0.path().join("stolen");
        raftgate_testing::files::copy_directory(&self.tls(index, ""), &dir);
        raftgate(&format!(
            "certs node 1 --host a.test --dir {}",
            dir.display()
        ))
        .await
        .unwrap();
        ["node1.pem", "node1-key.pem"].map(|name| dir.join(name))
    }

    pub(super) async fn opens_peer_port(&self, index: usize, [cert, key]: [PathBuf; 2]) -> bool {
        let tls = PeerTls::load(
            PeerFiles {
                ca: self.tls(index, "ca.pem"),
                cert,
                key,
            },
            "raftgate",
        )
        .unwrap();
        let host = &self.0.nodes[index].host;
        let stream = tokio::net::TcpStream::connect((host.as_str(), 7081))
            .await
            .unwrap();
        tls.connect(stream, host, None, Duration::from_secs(30))
            .await
            .is_ok()
    }

    async fn visit(&self, path: &str, cookie: &str) -> reqwest::Response {
        let browser = crate::certificates::builder(&Default::default())
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .unwrap();
        browser
            .get(self.0.nodes[0].proxy(path))
            .header("host", "localhost")
            .header("accept", "text/html")
            .header("cookie", cookie)
            .send()
            .await
            .unwrap()
    }

    /// Returns the cookies of a new session, once logins work.
    async fn log_in(&self) -> String {
        eventually("a login", || async {
            let start = self.visit("/", "").await;
            let location =
                reqwest::Url::parse(start.headers().get("location")?.to_str().unwrap()).unwrap();
            let query = std::collections::BTreeMap::from_iter(location.query_pairs());
            let callback = format!(
                "/.raftgate/callback?state={}&code=ada.{}",
                query["state"], query["nonce"]
            );
            let session = cookies(&self.visit(&callback, &cookies(&start)).await);
            (self.visit("/", &session).await.status() == 200).then_some(session)
        })
        .await
    }

    /// Kills the leader, and starts it again.
    async fn crash_leader(&mut self) {
        for index in 0..3 {
            let view = self.view(index).await;
            if view["leader"] == view["nodeId"] {
                self.0.nodes[index].kill();
                return self.start(index).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_rotation_locks_a_removed_node_out() {
    let (mut machines, invitation) = Machines::create().await;
    machines.on(0, "cluster voters manual").await.unwrap();
    for index in [1, 2] {
        machines.join(index, &invitation).await.unwrap();
        machines.start(index).await;
    }
    machines
        .wait_for(2, "status", |text| text.contains("has not been exported"))
        .await;
    machines.on(0, "dismiss key-export").await.unwrap();
    machines
        .wait_for(0, "status", |text| !text.contains("has not been exported"))
        .await;
    machines.on(0, "cluster remove 3 --yes").await.unwrap();
    let forged = machines.forge(2).await;
    let stolen = format!(
        "--cert {} --key {}",
        forged[0].display(),
        forged[1].display()
    );
    let planted = machines.invite(&stolen).await;
    assert!(machines.opens_peer_port(0, forged.clone()).await);
    assert_refused(machines.on(0, "cluster rotate").await, "not confirmed");
    let provider = crate::harness::Provider::start().await;
    let backend = Backend::start("in").await;
    machines.add_route(0, &backend).await;
    machines
        .apply(
            0,
            "Policy",
            "staff",
            serde_json::json!({"listeners": ["*"],
        "authentication": {"oidc": {"issuer": provider.issuer(), "clientId": "wiki"}}}),
        )
        .await;
    let session = machines.log_in().await;

    machines.on(0, "cluster rotate --yes").await.unwrap();
    machines
        .wait_for(1, "status", |text| text.contains("rotate --finish"))
        .await;
    let old_ca = machines.tls(2, "ca.pem");
    machines
        .on(0, &format!("get routes {stolen} --ca {}", old_ca.display()))
        .await
        .unwrap();
    for command in ["token create admin", "cluster promote 2", "cluster invite"] {
        assert_refused(
            machines.on(1, &format!("{command} {stolen}")).await,
            "CA is being replaced, so",
        );
    }
    assert!(!machines.opens_peer_port(0, forged.clone()).await);
    assert_refused(machines.join(3, &planted).await, "older than a rotation");

    machines
        .on(1, "cluster rotate --finish --yes")
        .await
        .unwrap();
    eventually("the session has ended", || async {
        (machines.visit("/", &session).await.status() == 302).then_some(())
    })
    .await;
    machines.log_in().await;
    for index in [0, 1] {
        assert!(!machines.opens_peer_port(index, forged.clone()).await);
        assert_refused(
            machines.on(index, &format!("get routes {stolen}")).await,
            "no server responded",
        );
    }
    machines
        .wait_for(0, "status", |text| text.contains("has not been exported"))
        .await;
    machines
        .apply(1, "Certificate", "new", new_certificate("a.test").spec)
        .await;
    let backup = Backup::read(&machines.back_up(0).await).unwrap();
    let unreadable = unreadable(backup.state(), &key_ids(&machines.0.nodes[2].data_dir()));
    assert!(
        unreadable
            .iter()
            .any(|(holder, _)| holder.to_string().contains("new"))
    );
    machines.admit(0, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_that_cannot_finish_is_refused_before_it_begins() {
    let mut machines = Machines::with_learners(&[1]).await;
    let obstacle = machines.tls(1, "node-key.pem.next.new");
    machines.0.nodes[1].kill();
    // A new node replaces its key immediately, so the kill may have left the temporary file.
    let _ = fs::remove_file(&obstacle);
    fs::create_dir(&obstacle).unwrap();
    machines.start(1).await;
    machines
        .wait_for(0, "status", |text| text.contains("Node 2 cannot renew"))
        .await;
    assert_refused(
        machines.on(0, "cluster rotate --yes").await,
        "private key of node 2",
    );
    machines.on(0, "cluster remove 2 --yes").await.unwrap();

    machines.add_secret(0, "a").await;
    machines.0.nodes[0].kill();
    let keys = ClusterKeys::open(&machines.0.nodes[0].data_dir(), Default::default()).unwrap();
    while keys.can_rotate() {
        keys.confirm(&keys.create().unwrap()).unwrap();
    }
    machines.start(0).await;
    assert_refused(machines.on(0, "cluster rotate --yes").await, "no room");

    // The advice works.
    let (backup, keys) = (machines.back_up(0).await, machines.export(0).await);
    machines.restore(2, &backup, &keys).await.unwrap();
    machines.start(2).await;
    machines.rotate(2).await;
    let backup = Backup::read(&machines.back_up(2).await).unwrap();
    assert_eq!(
        unreadable(
            backup.state(),
            &key_ids(&machines.0.nodes[2].data_dir())[..1]
        ),
        []
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_is_not_finished_while_a_trial_keeps_a_secret_under_the_old_key() {
    let machines = Machines::with_learners(&[]).await;
    let backend = Backend::start("in").await;
    machines.add_route(0, &backend).await;
    machines.add_secret(0, "a").await;
    let mut service = backend.service();
    service["credentials"] = serde_json::json!({"headers": {"x-key": "0123456789abcdef"}});
    let file = machines.0.path().join("tried.json");
    fs::write(
        &file,
        serde_json::json!({"kind": "Service", "name": "shop", "spec": service}).to_string(),
    )
    .unwrap();
    machines
        .on(
            0,
            &format!("apply --trial=1h --detach -f {}", file.display()),
        )
        .await
        .unwrap();
    machines.on(0, "cluster rotate --yes").await.unwrap();
    let message = machines
        .on(0, "cluster rotate --finish --yes")
        .await
        .unwrap_err();
    let id = &message.split_once("such as trial ").expect(&message).1[..8];
    machines.on(0, &format!("trial abort {id}")).await.unwrap();
    machines
        .on(0, "cluster rotate --finish --yes")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_uses_no_retired_key() {
    let mut machines = Machines::with_learners(&[]).await;
    machines.add_secret(0, "old").await;
    let data_dir = machines.0.nodes[0].data_dir();
    let retired = key_ids(&data_dir);
    let early = (machines.back_up(0).await, machines.export(0).await);
    machines.rotate(0).await;
    let late = (machines.back_up(0).await, machines.export(0).await);
    // The early files cannot show that a rotation has followed.
    for (backup, keys) in [
        (&late.0, &late.1),
        (&early.0, &late.1),
        (&early.0, &early.1),
    ] {
        machines.0.nodes[0].kill();
        fs::remove_dir_all(&data_dir).unwrap();
        machines.restore(0, backup, keys).await.unwrap();
        machines.start(0).await;
        machines.add_secret(0, "new").await;
        let restored = Backup::read(&machines.back_up(0).await).unwrap();
        let safe = unreadable(restored.state(), &retired);
        assert!(
            safe.iter()
                .any(|(holder, _)| holder.to_string().contains("new"))
        );
        assert_eq!(safe.len() == 2, *backup == late.0);
        assert_eq!(unreadable(restored.state(), &key_ids(&data_dir)), []);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_rotation_outlasts_the_leaders_death_at_each_step() {
    let mut machines = Machines::three().await;
    machines.wait_voters(&[0, 1, 2]).await;
    let forged = machines.forge(0).await;
    let dirs = Vec::from_iter(machines.0.nodes[..3].iter().map(|node| node.data_dir()));
    let any_has = |file: &str, word: &str, count: usize| {
        dirs.iter().any(|dir| {
            fs::read_to_string(dir.join(file))
                .unwrap()
                .matches(word)
                .count()
                == count
        })
    };
    let is_staged = || {
        dirs.iter()
            .any(|dir| dir.join("tls/ca-key.pem.next").exists())
    };
    let steps: [(&str, [Moment<'_>; 2]); 2] = [
        (
            "cluster rotate --yes",
            [&is_staged, &|| any_has("tls/ca.pem", "BEGIN", 2)],
        ),
        (
            "cluster rotate --finish --yes",
            [&|| any_has("tls/ca.pem", "BEGIN", 1), &|| {
                !any_has("cluster-keys.json", "generation", 1)
            }],
        ),
    ];
    for (command, moments) in steps {
        // The command may lose its node, so only the cluster's state is checked.
        let line = format!(
            "{command} --node-config {}",
            machines.0.nodes[2].config_file().display()
        );
        let running = tokio::spawn(async move { raftgate(&line).await });
        for has_come in moments {
            raftgate_testing::wait::until("the next step", has_come).await;
            machines.crash_leader().await;
        }
        let _ = running.await.unwrap();
        machines
            .wait_for(2, "status", |text| {
                text.contains("rotate --finish") || !text.contains("rotation")
            })
            .await;
    }
    for index in 0..3 {
        machines.wait_for(index, "status --check", |_| true).await;
        assert!(!machines.opens_peer_port(index, forged.clone()).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_removal_during_a_rotation_causes_another() {
    let (mut machines, invitation) = Machines::create().await;
    machines.join(1, &invitation).await.unwrap();
    machines.start(1).await;
    for command in ["rotate", "remove 2", "rotate"] {
        machines
            .on(0, &format!("cluster {command} --yes"))
            .await
            .unwrap();
    }
    assert_refused(
        machines.on(0, "cluster rotate --finish --yes").await,
        "another rotation has begun",
    );
    for command in ["rotate", "rotate --finish", "rotate --finish"] {
        machines
            .on(0, &format!("cluster {command} --yes"))
            .await
            .unwrap();
    }
    assert!(!machines.opens_peer_port(0, machines.forge(1).await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_node_follows_a_rotation_and_a_backup_has_its_result() {
    let mut machines = Machines::with_learners(&[]).await;
    machines.add_secret(0, "a").await;
    let tls = machines.tls(0, "").display().to_string();
    let issue = format!("certs proxy --force --dir {tls}");
    raftgate(&issue).await.unwrap();
    let (voter, node) = (machines.0.host(1), &machines.0.nodes[1]);
    let text = format!(
        "data_dir = {:?}\n[cluster]\nephemeral = true\njoin = '{voter}:7081'\npeer_address = \
         'HOST:7081'\ntls = {{ ca = '{tls}ca.pem', cert = '{tls}proxy.pem', key = \
         '{tls}proxy-key.pem' }}\n[admin]\naddress = 'HOST:9081'\n[[listener]]\naddress = \
         'HOST:8081'",
        node.data_dir()
    );
    fs::write(node.config_file(), text.replace("HOST", &node.host)).unwrap();
    machines.0.nodes[1].start();
    machines
        .wait_for(0, "status", |text| text.contains("live on 2 of 2"))
        .await;
    let backups = machines.0.nodes[0].dir.join("backups");
    let has_backup = |keys: &[String]| {
        let mut all = files_below(&backups)
            .into_iter()
            .flat_map(|file| Backup::read(&file));
        all.any(|backup| unreadable(backup.state(), keys).is_empty())
    };
    let data_dir = machines.0.nodes[0].data_dir();
    raftgate_testing::wait::until("the first backup", || has_backup(&key_ids(&data_dir))).await;

    machines.on(0, "cluster rotate --yes").await.unwrap();
    raftgate(&issue).await.unwrap();
    raftgate_testing::wait::until("the new certificate", || {
        machines.0.nodes[1]
            .log()
            .contains("using the changed certificates")
    })
    .await;
    machines
        .on(0, "cluster rotate --finish --yes")
        .await
        .unwrap();
    machines
        .wait_for(0, "status --check", |text| {
            text.contains("revision 2 is live on 2 of 2")
        })
        .await;
    raftgate_testing::wait::until("a backup with the new key", || {
        has_backup(&key_ids(&data_dir)[..1])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_in_which_a_member_has_certified_its_old_key_causes_another() {
    let machines = Machines::with_learners(&[1]).await;
    // The new node first replaces the key and the short-lived certificate of its enrolment.
    raftgate_testing::wait::until("the first renewal", || {
        let chain = fs::read_to_string(machines.tls(1, "node.pem")).unwrap();
        let validity = raftgate_identity::tls::Validity::of_pem(&chain).unwrap();
        validity.ends_at > raftgate_base::clock::now().seconds() + 86_400
    })
    .await;
    let obstacle = machines.tls(1, "node-key.pem.next.new");
    fs::create_dir(&obstacle).unwrap();
    let file = machines.0.nodes[0].config_file();
    let command = format!("cluster rotate --yes --node-config {}", file.display());
    let running = tokio::spawn(async move { raftgate(&command).await });
    raftgate_testing::wait::until("the leader notices the old key", || {
        running.is_finished()
            || machines.0.nodes[0]
                .log()
                .contains("another rotation will follow")
    })
    .await;
    fs::remove_dir(&obstacle).unwrap();
    running.await.unwrap().unwrap();
    assert_refused(
        machines.on(0, "cluster rotate --finish --yes").await,
        "another rotation has begun",
    );
    machines.rotate(0).await;
}
