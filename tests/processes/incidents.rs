//! Tests `top --by`, `requests --open`, `block` and `describe policy` on real nodes.

use std::net::IpAddr;

use serde_json::json;

use crate::harness::{Backend, Cluster, eventually, route};
use crate::policies::blocks;
use crate::requests::shows;

const PAGE: &str = include_str!("../../docs/guides/incident.md");
const KEY: &str = "rg_0123456789abcdef0123456789abcdef";
const SCANNER: [u8; 4] = [127, 7, 0, 1];
const CUSTOMER: [u8; 4] = [127, 8, 0, 1];

async fn send(cluster: &Cluster, index: usize, source: [u8; 4], path: &str) -> u16 {
    let client = reqwest::Client::builder()
        .no_proxy()
        .local_address(IpAddr::from(source))
        .build()
        .unwrap();
    let request = client
        .get(cluster.nodes[index].proxy(path))
        .header("x-api-key", KEY);
    request
        .send()
        .await
        .map_or(0, |response| response.status().as_u16())
}

async fn succeeds(cluster: &Cluster, index: usize, command: &str, part: &str) {
    let (code, output) = cluster.command(index, command).await;
    assert!(
        code == Some(0) && output.contains(part),
        "{command}: {output}"
    );
}

async fn fails(cluster: &Cluster, command: &str, part: &str) {
    let (code, output) = cluster.command(0, command).await;
    assert!(
        code == Some(1) && output.contains(part),
        "{command}: {output}"
    );
}

async fn configure(cluster: &Cluster, backend: &Backend) -> u64 {
    cluster
        .put(0, "/v1/services/shop-api", &backend.service())
        .await;
    cluster
        .put(
            0,
            "/v1/consumers/acme",
            &json!({"apiKeys": [{"name": "main", "key": KEY}]}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/policies/keys",
            &json!({"authentication": {"apiKey": {}}}),
        )
        .await;
    let mut spec = route("/api", "shop-api");
    spec["policies"] = json!(["keys"]);
    cluster.put(0, "/v1/routes/shop-api", &spec).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_is_found_and_blocked_on_all_nodes_across_a_restart_until_the_block_ends() {
    let mut cluster = Cluster::start().await;
    let backend = Backend::start("a").await;
    let revision = configure(&cluster, &backend).await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    for (command, source, path, culprit) in [
        ("address --errors", SCANNER, "/.env", "127.7.0.1 "),
        ("consumer", CUSTOMER, "/api", "acme "),
    ] {
        eventually("the culprit leads", || async {
            send(&cluster, 1, source, path).await;
            let (_, output) = cluster.command(0, &format!("top --by {command}")).await;
            output.lines().nth(2)?.starts_with(culprit).then_some(())
        })
        .await;
    }
    succeeds(
        &cluster,
        1,
        "block 127.7.0.0/24 --wait -m scanner",
        "confirmed by all nodes (3)",
    )
    .await;
    succeeds(
        &cluster,
        2,
        "block --consumer acme --wait",
        "confirmed by all nodes (3)",
    )
    .await;
    for index in 0..3 {
        assert_eq!(send(&cluster, index, SCANNER, "/.env").await, 403);
        assert_eq!(send(&cluster, index, CUSTOMER, "/api").await, 403);
        assert_eq!(send(&cluster, index, CUSTOMER, "/.env").await, 404);
    }
    shows(
        &cluster,
        0,
        "block --list",
        &["127.7.0.0/24   all", "Z  3  ", "scanner", "consumer acme"],
    )
    .await;
    succeeds(
        &cluster,
        0,
        "block 127.7.0.0/24 --for 1s",
        "already blocked for longer",
    )
    .await;
    fails(&cluster, "unblock 127.7.0.1", "127.7.0.0/24: still blocked").await;
    shows(
        &cluster,
        0,
        "explain a/api --source-address 127.7.0.9",
        &["403: the client's address is blocked"],
    )
    .await;
    assert_eq!(cluster.table(0).await.unwrap().0, revision);
    succeeds(&cluster, 0, &format!("undo {revision} --yes"), "").await;
    succeeds(&cluster, 0, "unblock --consumer acme --wait", "confirmed").await;

    cluster.nodes[2].kill();
    fails(&cluster, "block 192.0.2.1 --wait", "have not confirmed it").await;
    succeeds(
        &cluster,
        0,
        "block 127.8.0.1 --for 3s --wait --without-node 3",
        "live on 2 of 3",
    )
    .await;

    // One node alone has no quorum.
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    cluster.nodes[0].start();
    eventually("the short block ends", || async {
        (send(&cluster, 0, CUSTOMER, "/.env").await == 404).then_some(())
    })
    .await;
    assert_eq!(send(&cluster, 0, SCANNER, "/.env").await, 403);
    let list = shows(
        &cluster,
        0,
        "block --list",
        &["127.7.0.0/24", "node 2 is not included"],
    )
    .await;
    assert!(
        !list.contains("127.8.0.1") && !list.contains("acme"),
        "{list}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_would_hit_others_is_refused_and_a_list_is_all_or_nothing() {
    let cluster = Cluster::start_single("trusted_proxies = [\"10.1.0.0/16\"]\n").await;
    let claim = cluster
        .client
        .get(cluster.nodes[0].proxy("/"))
        .header("x-forwarded-for", "8.8.8.8");
    claim.send().await.unwrap();
    cluster.write("bad.txt", "192.0.2.1\n192.0.2.300\n");
    let list = (0..100_000_u32).map(|number| {
        format!(
            "{}\n",
            IpAddr::from((0x0b00_0000 + 3 * number).to_be_bytes())
        )
    });
    cluster.write("list.txt", &String::from_iter(list));
    let file = |name| cluster.path().join(name).display().to_string();
    for (arguments, part) in [
        ("0.0.0.0/0", "large part of all addresses"),
        (
            &String::from_iter((11..50).map(|first| format!("{first}.0.0.0/8 "))),
            "together cover",
        ),
        ("::/0", "large part of all addresses"),
        ("::ffff:0.0.0.0/96", "large part of all addresses"),
        ("192.0.2.1 10.1.2.3", "10.1.2.3 includes a trusted proxy"),
        ("10.0.0.0/8", "10.0.0.0/8 includes a trusted proxy"),
        ("127.0.0.0/8", "seems to be a load balancer"),
        ("192.0.2.1/24", "use 192.0.2.0/24 instead"),
        ("acme", "for a consumer, use --consumer"),
        ("--consumer acme", "Consumer \"acme\" does not exist"),
        ("192.0.2.1 --for 60", "must be a duration"),
        (&format!("--file {}", file("bad.txt")), "line 2"),
    ] {
        fails(&cluster, &format!("block {arguments}"), part).await;
    }
    succeeds(&cluster, 0, "block --list", "no caller is blocked").await;
    succeeds(&cluster, 0, "block 10.0.0.0/8 --allow-broad", "committed").await;
    succeeds(
        &cluster,
        0,
        &format!("block --file {}", file("list.txt")),
        "100000 addresses",
    )
    .await;
    succeeds(&cluster, 0, "block --list", "shown: 100 of 100001").await;
    let more = (0..100_000_u32)
        .map(|number| format!("{}\n", IpAddr::from((0x0c00_0000 + number).to_be_bytes())));
    cluster.write("more.txt", &String::from_iter(more));
    fails(
        &cluster,
        &format!("block --file {}", file("more.txt")),
        "at most 200000 blocks",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_is_tried_first_and_switching_back_to_that_loses_a_guard() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("a").await;
    configure(&cluster, &backend).await;
    cluster.write("trial.yaml", blocks(PAGE, "yaml")[0]);
    cluster.write(
        "enforced.yaml",
        &blocks(PAGE, "yaml")[0].replace("reportOnly: true", "reportOnly: false"),
    );
    let apply = |name| format!("apply --wait -f {}", cluster.path().join(name).display());
    let trial = format!(
        "apply --trial=10s --if-quiet promote -f {}",
        cluster.path().join("trial.yaml").display()
    );
    tokio::select! {
        () = succeeds(&cluster, 0, &trial, "") => {}
        () = async { loop { assert_eq!(send(&cluster, 0, CUSTOMER, "/api").await, 200); } } => {}
    }
    eventually("the limit would refuse", || async {
        for _ in 0..20 {
            assert_eq!(send(&cluster, 0, CUSTOMER, "/api").await, 200);
        }
        cluster
            .command(0, "describe policy per-customer")
            .await
            .1
            .contains("consumer acme")
            .then_some(())
    })
    .await;
    succeeds(&cluster, 0, &apply("enforced.yaml"), "").await;
    eventually("the limit refuses", || async {
        (send(&cluster, 0, CUSTOMER, "/api").await == 429).then_some(())
    })
    .await;
    let (_, output) = cluster
        .command(0, &format!("{} --dry-run", apply("trial.yaml")))
        .await;
    assert!(
        output.contains("lose") && output.contains("per-customer"),
        "{output}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn a_team_sees_and_blocks_only_on_its_own_routes() {
    let cluster = Cluster::start_single("").await;
    let (backend, endless) = (Backend::start("a").await, Backend::endless().await);
    cluster
        .put(0, "/v1/services/shop-web", &backend.service())
        .await;
    cluster
        .put(0, "/v1/services/bank", &endless.service())
        .await;
    cluster
        .put(0, "/v1/routes/shop-web", &route("/shop", "shop-web"))
        .await;
    cluster
        .put(0, "/v1/consumers/bank-partner", &json!({}))
        .await;
    cluster
        .put(0, "/v1/routes/bank?wait=live", &route("/bank", "bank"))
        .await;
    let script = r#"
        export RAFTGATE_TOKEN=$(raftgate access init)
        raftgate account set shop --role editor --prefix shop- --host shop.example
        raftgate account set support --role viewer
        for name in shop support; do raftgate token create $name > $name.token; done
        code() { curl -s -m 20 -o /dev/null -w '%{http_code}' --interface $1 $PROXY$2; }
        has() { [[ $("${@:2}") == *$1* ]]; }
        curl -s -o /dev/null --interface 127.9.0.1 $PROXY/bank &
        soon has 127.9.0.1 raftgate requests --open
        counted() { code 127.9.0.2 /shop && has 127.9.0.2 as shop top --by address; }
        soon counted
        test "$(as shop top --by address | grep -c 127.9.0.1)" = 0
        has 'no open request' as shop requests --open
        for command in 'top --by address' 'requests --open' 'block --list' 'block 192.0.2.1'; do
            refused 'needs the role editor' as support $command
        done
        refused 'scope' as shop block --consumer bank-partner
        raftgate block 127.9.0.3 --wait
        as shop block 127.9.0.1 --wait
        test $(code 127.9.0.1 /shop) = 403
        test $(code 127.9.0.1 /other) = 404
        has 127.9.0.1 raftgate requests --open
        test "$(as shop block --list | grep -c 127.9.0.3)" = 0
        refused 'no such block; 127.9.0.3: a block that only' as shop unblock 127.9.0.3
        test $(code 127.9.0.3 /shop) = 403
        raftgate block --list
        curl -s -H "Authorization: Bearer $RAFTGATE_TOKEN" $RAFTGATE_SERVER/v1/audit
        raftgate block 127.9.0.1 --wait
        wait"#;
    cluster.script(script, &["shop-*", "Block/127.9.0.1"]).await;
}
