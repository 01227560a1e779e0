//! Tests the steps from an empty directory to a running cluster.

use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip and unshare"]
async fn a_node_starts_without_a_configuration_and_init_takes_it_over() {
    let cluster = Cluster::prepare_light();
    let script = "
        raftgate serve >out 2>log &
        soon grep 'route set' out; cat out
        raftgate apply -f - <<< '{kind: Service, name: app, spec: {endpoints: [127.0.0.1:9081], intended: [own-port]}}'
        raftgate route set app --to app
        curl -fsS http://127.0.0.1:8081/livez
        kill $!; wait $!
        grep \"forming a new cluster.*$PWD/data\" log
        raftgate init
        raftgate serve --config node1.toml 2>log &
        soon curl -f http://127.0.0.1:8081/livez";
    cluster
        .expect_isolated(
            script,
            &[
                "proxy  http://127.0.0.1:8081",
                "admin  http://127.0.0.1:9081",
                "\nok\n",
            ],
        )
        .await;
    for partly in [
        "raftgate serve --node-id 1",
        "RAFTGATE_WORKERS=1 raftgate serve",
    ] {
        cluster.expect(partly, 1, &["is missing"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, ip and unshare"]
async fn a_node_without_a_configuration_is_restored_with_the_token_of_its_registry() {
    let script = r#"
        ! raftgate secrets export key
        raftgate serve >out 2>log &
        echo '{kind: Discovery, name: c, spec: {type: Consul, token: abc, addresses: ["http://127.0.0.1:8500"]}}' >c.yaml
        soon raftgate apply -f c.yaml
        raftgate backup b; raftgate secrets export key
        kill $!; wait $!
        raftgate restore b --data-dir without
        raftgate restore b --data-dir with --key-file key >restored
        test "$(grep -c warning restored)" = 1; grep 'new secrets get the new key' restored
        raftgate serve --data-dir with >out 2>log &
        soon raftgate get discovery c"#;
    let parts = [
        "no such data directory",
        "encrypted secrets of discoveries",
        "will not work: /token",
    ];
    Cluster::prepare_light()
        .expect_isolated(script, &parts)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip and unshare"]
async fn init_creates_three_nodes_with_https() {
    let script = r#"
        raftgate init --nodes 3 --tls --dir "it's here"; . "it's here/client.env"
        raftgate check it*/node?.toml
        for id in 1 2 3; do raftgate serve --config it*/node$id.toml 2>log$id & done
        raftgate certs ca --dir site; raftgate certs node 1 --host shop.test --dir site
        soon raftgate certificate set shop --cert site/node1.pem --key site/node1-key.pem --default --wait
        soon curl --cacert site/ca.pem --resolve shop.test:8443:127.0.0.1 https://shop.test:8443/
        raftgate certificate set shop --cert site/node1.pem --key site/node1-key.pem
        ! raftgate certificate set shop --cert site/node1.pem --key site/ca-key.pem
        raftgate get all -o yaml | raftgate check -
        ! raftgate cluster add 127.0.0.1:9082
        raftgate delete certificate shop --yes
        ! raftgate init --dir it*"#;
    let parts = [
        "Certificate shop unchanged",
        "--key: ",
        "peers listen on 127.0.0.1:7082",
        "1 valid resource",
        "listener https uses it for shop.test",
        "already exists",
    ];
    Cluster::prepare_light()
        .expect_isolated(script, &parts)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn check_validates_files_without_a_node() {
    let cluster = Cluster::prepare_light();
    cluster.write(
        "good.yaml",
        "{kind: Route, name: a, spec: {rules: [{backendRefs: [{name: elsewhere}]}]}}",
    );
    cluster.write(
        "bad.yaml",
        "{kind: Service, name: s, spec: {}}\n---\n{kind: Route, name: b, spec: {rulez: []}}",
    );
    cluster.write("traefik.toml", "[entryPoints.web]\naddress = ':80'");
    cluster
        .expect(
            "raftgate check node1/node.toml good.yaml && ls node1",
            0,
            &["valid configuration", "!warning", "!data"],
        )
        .await;
    cluster
        .expect(
            "raftgate check bad.yaml",
            1,
            &["bad.yaml: document 2 (Route b): /spec/rulez", "\"rules\""],
        )
        .await;
    cluster
        .expect(
            "raftgate check good.yaml good.yaml",
            1,
            &["duplicate Route"],
        )
        .await;
    cluster
        .expect(
            "raftgate check traefik.toml",
            1,
            &["Traefik", "docs/start/moving-in.md"],
        )
        .await;
    cluster
        .expect(
            "sed s/debug_/debg_/ node1/node.toml >typo; raftgate check typo",
            1,
            &["listener[0].debg_headers"],
        )
        .await;
    cluster
        .expect(
            "raftgate init --tls; rm certs/node1.pem; raftgate check node1.toml",
            1,
            &["cluster.tls.cert"],
        )
        .await;
    cluster
        .expect(
            "raftgate init --host a,b:80 --dir none || ls",
            0,
            &["--host", "!none"],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_different_working_directory_does_not_form_a_second_cluster() {
    let mut cluster = Cluster::start_single("").await;
    cluster.nodes[0].stop();
    let [empty, existing] =
        ["data", "node1/data"].map(|name| format!("{} ", cluster.path().join(name).display()));
    cluster
        .expect(
            "raftgate serve --config node1/node.toml --data-dir data",
            1,
            &[&empty, &existing],
        )
        .await;
    assert!(!cluster.path().join("data").exists());
    cluster
        .expect(
            "cd node1; raftgate serve -c node.toml --data-dir data & soon raftgate get all",
            0,
            &["!forming"],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn joining_at_an_admin_address_reports_the_peer_address() {
    let cluster = Cluster::start_single("").await;
    let member = &cluster.nodes[0].host;
    let own = &cluster.nodes[1].host;
    let join = format!(
        "raftgate serve --join {member}:9081 --peer-address {own}:0 --admin-address {own}:0 \
         --address {own}:0"
    );
    cluster
        .expect(
            &join,
            1,
            &[&format!(
                "this is an admin address; peers listen on {member}:7081"
            )],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip and unshare"]
async fn the_ipv6_wildcard_also_serves_ipv4_unless_another_listener_does() {
    let script = r#"
        raftgate init
        printf '[[listener]]\nname = "%s"\naddress = "%s"\n' six [::]:8000 four 0.0.0.0:8000 both [::]:8001 >>node1.toml
        raftgate serve --config node1.toml &
        for address in {127.0.0.1,[::1]}:{8000,8001}; do soon curl -g "http://$address"; done"#;
    Cluster::prepare_light()
        .expect_isolated(script, &["!in use"])
        .await;
}
