//! Changes the encryption key, the CA and a consumer's key as the manual says, while leaders die.

use std::fs;
use std::time::Duration;

use raftgate_identity::secrets::Keyring;
use raftgate_identity::tls::ClientFiles;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use reqwest::{Client, Method};
use serde_json::json;

use crate::certificates::{Authority, builder, certs, replace};
use crate::harness::{
    Backend, Cluster, Node, Traffic, eventually, expect_body, route, wait_for_responses,
};
use crate::secrets::new_certificate;
use crate::shared_secrets::{OLD, issuer, token};
use crate::upkeep::retired_keys::stored_with;

/// A cluster with a client at each running voter. No request of these may fail.
struct Site {
    cluster: Cluster,
    credential: (&'static str, String),
    traffic: Vec<Traffic>,
    _backend: Backend,
}

impl Site {
    async fn start(mut cluster: Cluster) -> Site {
        cluster.nodes.iter_mut().for_each(Node::start);
        for index in 0..cluster.nodes.len() {
            cluster.wait_ready(index).await;
        }
        let backend = Backend::start("ok").await;
        cluster.put(0, "/v1/services/s", &backend.service()).await;
        cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
        let policy =
            json!({"listeners": ["*"], "authentication": {"jwt": [issuer(OLD)], "apiKey": {}}});
        cluster
            .put(0, "/v1/policies/callers?wait=live", &policy)
            .await;
        let mut site = Site {
            cluster,
            credential: Default::default(),
            traffic: Vec::new(),
            _backend: backend,
        };
        site.switch_clients(
            "authorization",
            format!("Bearer {}", token("HS256", OLD.as_bytes())),
        )
        .await;
        site
    }

    fn client(&self, index: usize) -> Traffic {
        let url = self.cluster.nodes[index].proxy("/");
        let (header, value) = self.credential.clone();
        Traffic::repeat(
            move |client| client.get(&url).header(header, &value),
            Duration::from_millis(20),
            expect_body("ok"),
        )
    }

    async fn stop_clients(&mut self) {
        wait_for_responses(&self.traffic, 3).await;
        for traffic in self.traffic.drain(..) {
            assert_eq!(traffic.finish().await.1, [""; 0]);
        }
    }

    async fn switch_clients(&mut self, header: &'static str, value: String) {
        self.stop_clients().await;
        self.credential = (header, value);
        self.traffic = (0..3).map(|index| self.client(index)).collect();
    }

    async fn kill_and_start(&mut self, index: usize) {
        self.kill(index).await;
        self.start_again(index).await;
    }

    async fn kill(&mut self, index: usize) {
        assert_eq!(self.traffic.remove(index).finish().await.1, [""; 0]);
        self.cluster.nodes[index].kill();
    }

    async fn start_again(&mut self, index: usize) {
        self.cluster.nodes[index].start();
        self.cluster.wait_ready(index).await;
        self.traffic.insert(index, self.client(index));
    }

    async fn kill_leader(&mut self) {
        self.kill_and_start(self.cluster.leader(0).await).await;
    }

    async fn succeed(&self, command: &str) -> String {
        let (code, output) = self.cluster.command(0, command).await;
        assert_eq!(code, Some(0), "{command}: {output}");
        output
    }
}

impl Cluster {
    async fn status_with(&self, text: &str) -> String {
        eventually(text, async || {
            Some(self.command(0, "status").await.1).filter(|status| status.contains(text))
        })
        .await
    }

    /// Sets `key_file` to the first of these keys, and `previous_key_files` to the others.
    fn set_keys(&self, index: usize, keys: &[u8]) {
        let files = Vec::from_iter(keys.iter().map(|key| {
            let path = self.path().join(format!("{key}.key"));
            replace(&path, &key.to_string().repeat(64));
            path
        }));
        let file = self.nodes[index].config_file();
        let text = fs::read_to_string(&file).unwrap();
        let rest = text.split("[secrets]").next().unwrap();
        fs::write(
            file,
            format!(
                "{rest}[secrets]\nkey_file = {:?}\nprevious_key_files = {:?}\n",
                files[0],
                &files[1..]
            ),
        )
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_moves_all_secrets_to_a_new_encryption_key() {
    let cluster = Cluster::prepare();
    (0..3).for_each(|index| cluster.set_keys(index, &[1]));
    let mut site = Site::start(cluster).await;
    let replaced = site
        .cluster
        .put(0, "/v1/certificates/site", &new_certificate("a.test").spec)
        .await;
    let nowhere = "https://127.0.0.1:1";
    let resources = [
        ("/v1/certificates/site", new_certificate("a.test").spec),
        (
            "/v1/discoveries/etcd",
            json!({"type": "Etcd", "addresses": [nowhere], "username": "u", "password": OLD}),
        ),
        (
            "/v1/acmeissuers/ca",
            json!({"server": nowhere, "agreeToTerms": true, "externalAccountBinding": {"keyId": "k",
                "key": "AAAA"}, "dns": {"webhook": {"url": nowhere, "token": OLD}}}),
        ),
        (
            "/v1/policies/staff",
            json!({"authentication": {"oidc": {"issuer": nowhere, "clientId": "c",
                "clientSecret": OLD}},
                    "script": {"source": "function envoy_on_request(h) end", "secrets": {"a": OLD}}}),
        ),
    ];
    let mut last = 0;
    let mut shown = Vec::new();
    for (path, spec) in &resources {
        last = site.cluster.put(0, path, spec).await;
        shown.push(site.cluster.get(0, path).await.unwrap()["spec"].take());
    }

    for index in 0..3 {
        site.cluster.set_keys(index, &[2, 1]);
        site.kill_and_start(index).await;
        if index == 1 {
            let status = site
                .cluster
                .status_with("also `secrets.key_file` on node 3.")
                .await;
            assert!(
                status.contains("still need the old encryption key")
                    && status.contains(r#"Certificate "site""#),
                "{status}"
            );
            // A secret that is written now must work on the node without the new key.
            site.cluster
                .put(
                    1,
                    "/v1/policies/second?wait=live",
                    &json!({"listeners": ["*"], "authentication": {"jwt": [issuer(OLD)]}}),
                )
                .await;
        }
    }
    site.kill_leader().await;
    site.cluster
        .status_with("nodes 1, 2, 3: no secret needs")
        .await;
    let retired = Keyring::load(Some(&site.cluster.path().join("1.key")), &[]).unwrap();
    for index in 0..3 {
        site.cluster.set_keys(index, &[2]);
        site.kill(index).await;
        let data_dir = site.cluster.nodes[index].data_dir();
        let found = stored_with(&retired.file_ids(), "test", &data_dir).await;
        assert_eq!(found, [""; 0]);
        site.start_again(index).await;
    }
    let revision = site.cluster.table(0).await.unwrap().0;
    for ((path, plain), digests) in resources.iter().zip(&shown) {
        for spec in [plain, digests] {
            assert!(site.cluster.put(1, path, spec).await <= revision, "{path}");
        }
    }
    site.succeed(&format!("rollback {last} --yes --wait")).await;
    site.succeed(&format!("undo {last} --yes --wait")).await;
    site.succeed(&format!("rollback {replaced} --yes --wait"))
        .await;
    assert!(!site.succeed("status").await.contains("encryption key"));
    site.stop_clients().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_drops_the_secrets_in_the_history_that_no_member_can_decrypt() {
    let mut cluster = Cluster::start_single("").await;
    let mut restart_with = async |keys: &[u8]| {
        cluster.nodes[0].kill();
        cluster.set_keys(0, keys);
        cluster.nodes[0].start();
        cluster.wait_ready(0).await;
        let spec = new_certificate("a.test").spec;
        cluster.put(0, "/v1/certificates/a", &spec).await
    };
    let first = restart_with(&[1]).await;
    restart_with(&[2]).await;
    restart_with(&[3, 2]).await;
    cluster.status_with("no secret needs").await;
    let (code, output) = cluster.command(0, &format!("rollback {first} --yes")).await;
    assert!(
        code == Some(1) && output.contains("dropped it from the history"),
        "{output}"
    );
    cluster.nodes[0].kill();
    let lost = Keyring::load(Some(&cluster.path().join("1.key")), &[]).unwrap();
    let found = stored_with(&lost.file_ids(), "single", &cluster.nodes[0].data_dir()).await;
    assert_eq!(found, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_wrong_key_seals_nothing_and_does_not_become_ready() {
    let mut cluster = Cluster::prepare();
    for (index, key) in [1, 1, 9].into_iter().enumerate() {
        cluster.set_keys(index, &[key]);
        cluster.nodes[index].start();
    }
    eventually("the node is ready", || cluster.get(2, "/readyz")).await;
    cluster.status_with("is missing on node 3").await;
    let spec = new_certificate("a.test").spec;
    let (code, body) = cluster
        .call(2, Method::PUT, "/v1/certificates/a", &spec)
        .await
        .unwrap();
    assert!(
        code == 422 && body.to_string().contains("most voters"),
        "{body}"
    );
    cluster.put(0, "/v1/certificates/a?wait=live", &spec).await;
    cluster.status_with("Node 3 lacks the encryption key").await;
    assert!(cluster.get(2, "/readyz").await.is_some());

    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    eventually("the reason", async || {
        let (code, body) = cluster
            .call(2, Method::GET, "/readyz", &json!(null))
            .await?;
        assert_eq!(code, 503);
        body["reasons"][0]
            .as_str()?
            .starts_with("wrong encryption key")
            .then_some(())
    })
    .await;

    // If the key is lost everywhere, the nodes must serve what they still can.
    for index in 0..2 {
        cluster.set_keys(index, &[9]);
        cluster.nodes[index].kill();
        cluster.nodes[index].start();
    }
    for index in 0..3 {
        eventually("the node is ready", || cluster.get(index, "/readyz")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn connections_with_a_replaced_ca_are_closed() {
    let (mut cluster, old) = Cluster::prepare_secured();
    certs(&[
        "proxy",
        "--cluster",
        "test",
        "--dir",
        old.path("").to_str().unwrap(),
    ]);
    let new = Authority::create(cluster.path().join("new"));
    let both = cluster.path().join("both.pem");
    replace(&both, &(old.ca() + &new.ca()));
    let stolen = cluster.prepare_ephemeral(&format!(
        "tls = {{ ca = {both:?}, cert = {:?}, key = {:?} }}",
        old.path("proxy.pem"),
        old.path("proxy-key.pem")
    ));
    let host = cluster.nodes[0].host.clone();
    let file = cluster.nodes[0].config_file();
    let listener = format!(
        "[[listener]]\nname = 'mutual'\naddress = '{host}:8443'\ntls = {{ client_ca = {:?} }}\n",
        cluster.tls_dir(0).join("ca.pem")
    );
    replace(&file, &(fs::read_to_string(&file).unwrap() + &listener));
    let client_of = |authority: &Authority| {
        let identity = Some((
            authority.path("client-tester.pem"),
            authority.path("client-tester-key.pem"),
        ));
        builder(&ClientFiles {
            ca: Some(both.clone()),
            system: false,
            identity,
        })
        .build()
        .unwrap()
    };
    let mut site = Site::start(cluster).await;
    let [certificate, key] =
        ["node1.pem", "node1-key.pem"].map(|name| fs::read_to_string(old.path(name)).unwrap());
    site.cluster
        .put(
            0,
            "/v1/certificates/c",
            &json!({"certificate": certificate, "privateKey": key, "default": true}),
        )
        .await;
    let backend = Backend::endless().await;
    site.cluster
        .put(0, "/v1/services/events", &backend.service())
        .await;
    site.cluster
        .put(0, "/v1/routes/events", &route("/events", "events"))
        .await;

    for index in 0..3 {
        site.cluster
            .renew(index, |tls| {
                replace(&tls.join("ca.pem"), &(old.ca() + &new.ca()))
            })
            .await;
    }
    site.cluster.client = client_of(&new);
    site.kill_leader().await;
    for index in 0..3 {
        let Node { id, host, .. } = &site.cluster.nodes[index];
        site.cluster
            .renew(index, |tls| new.certify(*id, host, &tls))
            .await;
    }
    let thief = client_of(&old);
    let writes = async |client: &Client| {
        client
            .put(site.cluster.nodes[0].admin("/v1/routes/x"))
            .json(&route("/x", "s"))
            .send()
            .await
            .is_ok_and(|response| response.status().is_success())
    };
    assert!(writes(&thief).await);
    let stream = thief
        .get(format!("https://{host}:8443/events"))
        .header(site.credential.0, &site.credential.1)
        .send()
        .await
        .unwrap();
    for index in 0..3 {
        site.cluster
            .renew(index, |tls| replace(&tls.join("ca.pem"), &new.ca()))
            .await;
    }
    site.cluster.nodes[0].signal(rustix::process::Signal::HUP);
    assert!(!writes(&thief).await);
    assert!(
        tokio::time::timeout(crate::harness::WAIT_TIMEOUT, stream.text())
            .await
            .unwrap()
            .is_err()
    );

    site.cluster.environment = new.environment().to_vec();
    site.succeed("route set later --path /later --to s").await;
    eventually("the old node is cut off", async || {
        site.cluster
            .get(stolen, "/readyz/control")
            .await
            .is_none()
            .then_some(())
    })
    .await;
    assert!(site.cluster.table(stolen).await.unwrap().0 < site.cluster.table(0).await.unwrap().0);
    site.stop_clients().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_expires_soon_is_reported_and_replaced() {
    let mut site = Site::start(Cluster::prepare()).await;
    let new_key = async |site: &Site, flags| {
        let output = site.succeed(&format!("consumer key ada {flags}")).await;
        site.cluster.wait_agreement(&[0, 1, 2], 0).await;
        output.lines().next().unwrap().to_owned()
    };
    let old = new_key(&site, "--name old --expires 3d").await;
    new_key(&site, "--name unused --expires 3d").await;
    site.switch_clients("x-api-key", old.clone()).await;
    assert!(
        !site
            .cluster
            .status_with("The key old of consumer ada expires in 2 days")
            .await
            .contains("unused")
    );
    let new = new_key(&site, "--expires 90d").await;
    site.kill_leader().await;
    site.switch_clients("x-api-key", new).await;
    site.succeed("consumer revoke ada old").await;
    for node in &site.cluster.nodes {
        assert_eq!(
            site.cluster
                .client
                .get(node.proxy("/"))
                .header("x-api-key", &old)
                .send()
                .await
                .unwrap()
                .status(),
            401
        );
    }
    site.cluster.status_with("no problems").await;
    site.stop_clients().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_intermediate_that_expires_first_is_reported() {
    let named = |name: &str| {
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters
    };
    let [root, mut middle] = ["root", "middle"].map(named).map(|mut parameters| {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
    });
    middle.not_after = (std::time::SystemTime::now() + Duration::from_secs(80 * 3600)).into();
    let root = CertifiedIssuer::self_signed(root, KeyPair::generate().unwrap()).unwrap();
    let middle = CertifiedIssuer::signed_by(middle, KeyPair::generate().unwrap(), &root).unwrap();
    let mut leaf = named("a.test");
    leaf.subject_alt_names.push(rcgen::SanType::URI(
        "raftgate://test/node/1".try_into().unwrap(),
    ));
    let key = KeyPair::generate().unwrap();
    let chain = leaf.signed_by(&key, &middle).unwrap().pem() + &middle.pem();

    let mut cluster = Cluster::prepare_light();
    let files = [
        ("ca", root.pem()),
        ("cert", chain.clone()),
        ("key", key.serialize_pem()),
    ]
    .map(|(name, text)| {
        replace(&cluster.path().join(name), &text);
        format!("{name} = {:?}\n", cluster.path().join(name))
    });
    cluster.prepare_single("test", &format!("[cluster.tls]\n{}", files.concat()));
    cluster.nodes[0].start();
    cluster
        .status_with("The peer certificate of node 1 expires in 3 days")
        .await;
    cluster
        .put(
            0,
            "/v1/certificates/a",
            &json!({"certificate": chain, "privateKey": key.serialize_pem()}),
        )
        .await;
    cluster
        .status_with("An issuer in the chain of certificate a expires in 3 days")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_node_follows_the_key_and_no_node_seals_with_a_retired_one() {
    let mut cluster = Cluster::prepare();
    let proxy = cluster.prepare_ephemeral("");
    for index in 0..=proxy {
        cluster.set_keys(index, &[2, 1]);
        cluster.nodes[index].start();
    }
    cluster.wait_ready(proxy).await;
    cluster.status_with("no secret needs").await;
    let spec = new_certificate("a.test").spec;
    cluster.nodes[2].kill();
    cluster.set_keys(2, &[9, 1]);
    cluster.nodes[2].start();
    cluster.wait_ready(2).await;
    cluster.status_with("is missing on node 3").await;
    let (code, body) = cluster
        .call(2, Method::PUT, "/v1/certificates/a", &spec)
        .await
        .unwrap();
    assert!(
        code == 422 && body.to_string().contains("most voters"),
        "{body}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_warns_if_it_revives_an_expired_key() {
    let cluster = Cluster::start_single("").await;
    for end in ["2999-01-01", "2020-01-01"] {
        cluster
            .put(
                0,
                "/v1/consumers/ada",
                &json!({"apiKeys": [{"name": "a", "key":
            "a-long-key-of-the-consumer", "expiresAt": end}]}),
            )
            .await;
    }
    let (code, output) = cluster.command(0, "undo 2 --strict").await;
    assert!(
        code == Some(1) && output.contains("brings back credentials"),
        "{output}"
    );
    let (_, output) = cluster
        .command(0, "consumer key ada --expires 2999-01-31")
        .await;
    assert!(output.contains("valid until 2999-01-31"), "{output}");
}
