//! Tests `{fromEnv: NAME}` and `{fromFile: PATH}`, which only the command line resolves.

use crate::harness::Cluster;

/// Every secret in these tests contains this text, which no output may contain.
const HUSH: &str = "!hush";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn the_command_line_resolves_secrets_without_printing_them() {
    let cluster = Cluster::start_single("").await;
    cluster.write(
        "config/team/ada.yaml",
        "{kind: consumer, name: ada, spec: {apiKeys: [{name: a, key: {fromFile: ../key}}, {name: \
         b, key: {fromEnv: ADA_KEY}}]}}",
    );
    cluster.write("config/key", "hush-2tgWVCbXmd8Yf0RrUqTj\r\n");
    let certificate = r#"
        raftgate certs ca; raftgate certs node 1 --host shop.test
        raftgate certificate set shop --cert certs/node1.pem --key certs/node1-key.pem
        raftgate get certificate shop -o yaml |
            sed 's/secretDigest: .*/fromEnv: PEM/' > certificate.yaml
        grep fromEnv certificate.yaml
        PEM=$(< certs/node1-key.pem) raftgate apply -f certificate.yaml"#;
    let unset = "ada.yaml: document 1: Consumer ada: /spec/apiKeys/1/key: the environment \
                 variable ADA_KEY is not set";
    let steps: [(&str, i32, &[&str]); _] = [
        ("unset ADA_KEY; raftgate apply -f config", 1, &[unset, HUSH]),
        ("ADA_KEY= raftgate check config", 1, &["ADA_KEY is empty"]),
        ("raftgate check config", 0, &["1 valid resource"]),
        ("raftgate apply -f config", 0, &["ada created", HUSH]),
        (
            "cd config/team; raftgate diff -f - < ada.yaml",
            0,
            &["!would"],
        ),
        (
            "ADA_KEY=$ADA_KEY-2 raftgate diff -f config",
            3,
            &["/apiKeys/1/key", HUSH],
        ),
        (
            "unset ADA_KEY; rm config/key; raftgate delete -f config",
            0,
            &["ada deleted"],
        ),
        (certificate, 0, &["fromEnv: PEM", "!PRIVATE KEY"]),
    ];
    for (script, code, parts) in steps {
        let script = format!("export ADA_KEY=hush-8SxLpGq4kWn0ZbHyEvUc\n{script}");
        cluster.expect(&script, code, parts).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn a_node_reads_neither_variables_nor_files() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("single", "");
    cluster.write("key", "hush-2tgWVCbXmd8Yf0RrUqTj");
    cluster.nodes[0].environment = vec![("ADA_KEY", "hush-8SxLpGq4kWn0ZbHyEvUc".into())];
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let file = format!(r#"{{"fromFile": {:?}}}"#, cluster.path().join("key"));
    for reference in [r#"{"fromEnv": "ADA_KEY"}"#, &file] {
        let consumer = format!(r#"{{"apiKeys": [{{"name": "a", "key": {reference}}}]}}"#);
        let discovery = format!(
            r#"{{"type": "Consul", "addresses": ["http://127.0.0.1:1"], "token": {reference}}}"#
        );
        for (kind, plural, spec) in [
            ("Consumer", "consumers", consumer),
            ("Discovery", "discoveries", discovery),
        ] {
            let resource = format!(r#""kind": "{kind}", "name": "a", "spec": {spec}"#);
            let operations = format!(r#"{{"operations": [{{"op": "put", {resource}}}]}}"#);
            for (method, path, body) in [
                ("PUT", format!("{plural}/a"), spec),
                ("PUT", "config".to_owned(), format!("{{{resource}}}")),
                ("POST", "transactions".to_owned(), operations),
            ] {
                let script = format!(
                    "curl -s -w ' status %{{http_code}}\\n' -X {method} --json '{body}' \
                     $RAFTGATE_SERVER/v1/{path}"
                );
                let parts = ["status 422", "raftgate apply", HUSH];
                cluster.expect(&script, 0, &parts).await;
            }
        }
    }
    cluster
        .expect("raftgate get all", 0, &["no resources"])
        .await;
}
