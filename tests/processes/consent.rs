//! Tests that a command without a terminal neither loses a guard nor makes a risky change, unless it has `--yes`.

use crate::harness::Cluster;
use crate::impact::{BRISK, Shop};
use crate::verify::expect;

const REFUSAL: &str = "pass --yes";

#[tokio::test(flavor = "multi_thread")]
async fn a_question_that_cannot_be_asked_counts_as_no() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let service = |name: &str| {
        format!("---\n{{kind: Service, name: {name}, spec: {{endpoints: ['127.0.0.1:1']}}}}\n")
    };
    let many = String::from_iter((0..25).map(|number| service(&format!("old-{number}"))));
    shop.cluster.write("many.yaml", &many);
    shop.cluster.write("one.yaml", &service("old-0"));
    shop.cluster.write(
        "open.yaml",
        "{kind: Route, name: admin, spec: {hostnames: [shop.test], rules: [{matches: [{path: /admin}], \
         backendRefs: [api]}]}}",
    );
    expect(
        &shop,
        &[
            ("apply -f many.yaml", 0, ""),
            ("apply -f one.yaml --prune --prefix old-", 1, REFUSAL),
            ("get service old-7", 0, "old-7"),
            (
                "apply -f one.yaml --prune --prefix old- --yes",
                0,
                "24 of 25",
            ),
            ("apply -f open.yaml", 1, "loses a guard"),
            ("apply -f open.yaml --strict", 1, REFUSAL),
            ("explain 127.0.0.1/admin -H Host:shop.test", 0, "keys"),
            ("delete policy keys", 1, REFUSAL),
            ("apply -f open.yaml --dry-run", 0, "loses a guard"),
            ("apply -f open.yaml --yes", 0, "loses a guard"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn yes_does_not_publish_the_admin_api() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let members: serde_json::Value =
        serde_json::from_str(&shop.succeed("cluster status -o json").await).unwrap();
    for field in ["adminAddress", "peerAddress"] {
        let address = members["members"][0][field].as_str().unwrap();
        let command = format!("route set own --host own.test --to {address} --yes");
        expect(&shop, &[(&command, 1, "intended: [own-port]")]).await;
    }
}
