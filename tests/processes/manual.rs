//! Runs the manual's tutorial, recipes and procedures exactly as written.

use std::fs;

use crate::counterparts::node_packages;
use crate::harness::{Backend, Cluster};
use crate::policies::blocks;

const TUTORIAL: &str = include_str!("../../docs/start/tutorial.md");
const CANARY: &str = include_str!("../../docs/guides/canary.md");
const SECRETS: &str = include_str!("../../docs/guides/secrets.md");
const BALANCER: &str = include_str!("../../docs/operate/load-balancer.md");
const PRACTICE: &str = include_str!("../../docs/guides/practice.md");
const BACKUPS: &str = include_str!("../../docs/operate/backups.md");

/// Starts backends on ports 9001 and 9002 that respond with `v1` and `v2`.
const BACKENDS: &str = r"
for v in 1 2; do
    mkdir v$v; echo v$v > v$v/index.html
    python3 -m http.server --bind 127.0.0.1 --directory v$v 900$v 2>/dev/null &
    soon curl -f 127.0.0.1:900$v
done
";

/// Returns the tutorial's commands that start three nodes.
fn three_nodes() -> &'static str {
    blocks(TUTORIAL, "sh")[0]
}

/// Turns each line of the form `COMMAND   # OUTPUT` into a check of that output.
fn with_checks(script: &str) -> String {
    let check = |line: &str| match line.split_once("   # ") {
        Some((command, output)) => format!("test \"$({command})\" = '{output}'\n"),
        None => format!("{line}\n"),
    };
    script.lines().map(check).collect()
}

/// Returns the commands that start an OpenID provider, which stands for the reader's own.
fn provider() -> String {
    format!(
        "node '{}/tests/fixtures/issuer.mjs' '{}' keys.json 9400 \
            http://localhost:8081/.raftgate/callback >issuer.log 2>&1 &
        export ISSUER=http://127.0.0.1:9400 CLIENT_ID=browser CLIENT_SECRET=secret
        soon curl -f $ISSUER/.well-known/openid-configuration\n",
        env!("CARGO_MANIFEST_DIR"),
        node_packages().display()
    )
}

/// Runs the `bash` blocks of each page, after those of the practice setup if the page links to it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, consul, curl, ip, node, oidc-provider, openssl, python3 and unshare"]
async fn the_examples_of_each_page_work() {
    let mut count = 0;
    for path in raftgate_testing::manual_pages() {
        let page = fs::read_to_string(&path).unwrap();
        let example = blocks(&page, "bash").concat();
        if example.is_empty() {
            continue;
        }
        assert!(example.contains("   # "), "{path:?} shows no output");
        let mut script = String::new();
        if page.contains("$ISSUER") {
            script += &provider();
        }
        if page.contains("practice.md)") {
            script += &blocks(PRACTICE, "bash").concat();
        }
        let script = with_checks(&(script + &example));
        Cluster::prepare().expect_isolated(&script, &[]).await;
        count += 1;
    }
    assert!(count >= 20, "{count} pages have an example");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip, python3 and unshare"]
async fn the_tutorial_works() {
    let script = with_checks(&blocks(TUTORIAL, "sh").concat());
    assert_eq!(script.matches("test \"").count(), 6);
    Cluster::prepare()
        .expect_isolated(
            &script,
            &[
                "revision 5",
                "would get 404: Route shop no longer matches",
                "Since revision 4",
            ],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip, python3 and unshare"]
async fn a_canary_gets_its_share() {
    let cluster = Cluster::prepare();
    cluster.write("shop.yaml", blocks(CANARY, "yaml")[0]);
    let checks = r#"
        count=$(curl -s '127.0.0.1:8082/?[1-200]' | grep -c v2)
        test "$count" -ge 15 -a "$count" -le 25
        test "$(curl -s -H 'X-Canary: always' '127.0.0.1:8083/?[1-20]' | grep -c v2)" = 20"#;
    let script = [three_nodes(), BACKENDS, blocks(CANARY, "sh")[0], checks].concat();
    cluster.expect_isolated(&script, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn secrets_stay_out_of_git() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("shop").await;
    cluster.write("partner.yaml", blocks(SECRETS, "yaml")[0]);
    let route = format!("raftgate route set shop --to {}\n", backend.address);
    let checks = r#"
        for key in "$PARTNER_KEY" "$(< batch.key)" wrong; do
            curl -s -o /dev/null -w '%{http_code} ' -H "X-API-Key: $key" $PROXY
        done
        raftgate delete -f partner.yaml --yes"#;
    let script = [&route, blocks(SECRETS, "sh")[0], checks].concat();
    cluster.expect(&script, 0, &["200 200 401"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, haproxy, ip, python3 and unshare"]
async fn a_balancer_hides_a_node_that_stops() {
    let cluster = Cluster::prepare();
    cluster.write("haproxy.cfg", blocks(BALANCER, "haproxy")[0]);
    let settings = "export RAFTGATE_SHUTDOWN_DELAY=3s RAFTGATE_LISTENER__0__PROXY_PROTOCOL=true\n";
    let checks = r#"
        raftgate route set shop --to 127.0.0.1:9001 --wait
        haproxy -f haproxy.cfg 2>haproxy.log &
        soon curl -f 127.0.0.1:8080
        kill "${pids[1]}"
        while kill -0 "${pids[1]}" 2>/dev/null; do test "$(curl -s 127.0.0.1:8080)" = v1; done
        grep 'node1 is DOWN' haproxy.log
        test "$(curl -s -H 'Connection: close' '127.0.0.1:8080/?[1-9]' | grep -c v1)" = 9"#;
    let script = [settings, three_nodes(), BACKENDS, checks].concat();
    cluster.expect_isolated(&script, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl, ip and unshare"]
async fn a_backup_is_restored_with_its_secrets() {
    let secret = r#"
        raftgate certs ca; raftgate certs node 1 --host shop.test
        soon raftgate certificate set shop --cert certs/node1.pem --key certs/node1-key.pem --wait
    "#;
    let disaster = r#"
        kill "${pids[@]}"; wait
        sed -n 's/^data_dir = "\([^"]*\)".*/\1/p' node?.toml | xargs rm -r
        sed -i '/^initial_members/d' node?.toml
    "#;
    let checks = r#"
        served() { curl -s 127.0.0.1:9082/v1/table | grep '"certificates":1'; }
        soon served"#;
    let procedure = blocks(BACKUPS, "sh");
    let script = [
        three_nodes(),
        secret,
        procedure[0],
        disaster,
        procedure
            .iter()
            .find(|block| block.contains("raftgate restore"))
            .unwrap(),
        checks,
    ]
    .concat();
    Cluster::prepare().expect_isolated(&script, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, ip and unshare"]
async fn a_lost_node_is_replaced_in_a_cluster_with_tls() {
    let cluster = Cluster::prepare();
    let script = r#"
        raftgate init --nodes 3 --tls; . ./client.env
        for n in 1 2 3; do raftgate serve --config node$n.toml 2>node$n.log & done
        soon raftgate route set shop --to 127.0.0.1:9001 --wait
        kill -9 $!
        soon raftgate cluster remove 3 --yes
        sed -n 's/^data_dir = "\([^"]*\)".*/\1/p' node3.toml | xargs rm -r
        sed -i '/^initial_members/d; /^node_id/d' node3.toml
        ! raftgate serve --config node3.toml --join 127.0.0.1:7081 2>refused.log
        raftgate certs node 4 --host 127.0.0.1
        sed -i 's/node3\(-key\)\?\.pem/node4\1.pem/g' node3.toml
        raftgate serve --config node3.toml --join 127.0.0.1:7081 2>node4.log &
        soon raftgate cluster promote 4"#;
    cluster.expect_isolated(script, &[]).await;
    let refusal = fs::read_to_string(cluster.path().join("refused.log")).unwrap();
    assert!(
        refusal.contains("certificate in `cluster.tls.cert`"),
        "{refusal}"
    );
}
