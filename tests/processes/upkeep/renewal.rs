//! Tests certificates that renew themselves.

use std::time::{Duration, SystemTime};

use raftgate_identity::tls::{Authority, NodeKey, Subject};

use super::*;
use crate::harness::{Traffic, expect_body};

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_certificates_expired_two_years_ago_start_again() {
    let (mut machines, invitation) = Machines::create().await;
    machines.join(1, &invitation).await.unwrap();
    machines.start(1).await;
    for index in [0, 1] {
        machines.0.nodes[index].kill();
        let read = |name| fs::read_to_string(machines.tls(index, name)).unwrap();
        let authority = Authority::load(&read("ca.pem"), &read("ca-key.pem")).unwrap();
        let subject = Subject::Node {
            cluster: "raftgate",
            id: index as u64 + 1,
            hosts: &[machines.0.host(index + 1)],
        };
        let key = NodeKey::new(Some(&read("node-key.pem"))).unwrap();
        let expired = authority.certify(
            subject,
            &key.public,
            SystemTime::now() - Duration::from_secs(730 * 86_400),
        );
        fs::write(machines.tls(index, "node.pem"), expired.unwrap()).unwrap();
    }
    machines.start(0).await;
    // A directory in the place of the temporary file stops even root.
    fs::create_dir(machines.tls(0, "node.pem.new")).unwrap();
    machines.start(1).await;
    machines.wait_for(1, "status --check", |_| true).await;
    machines.0.nodes[0].kill();
    machines.edit(0, "[cluster.tls]", "[cluster.tls]\nlifetime = \"1d\"");
    machines.start(0).await;
    machines
        .wait_for(1, "status", |text| text.contains("Node 1 cannot renew"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: five minutes"]
async fn certificates_of_a_minute_fail_nothing_under_load() {
    let mut machines = Machines::three().await;
    let backend = Backend::start("in").await;
    machines.add_route(0, &backend).await;
    for index in 0..3 {
        machines.edit(index, "[cluster.tls]", "[cluster.tls]\nlifetime = \"1m\"");
        machines.0.nodes[index].stop();
        machines.start(index).await;
    }
    machines.wait_voters(&[0, 1, 2]).await;
    let traffic = Traffic::start_paced(
        machines.0.nodes[2].proxy("/"),
        Duration::from_millis(10),
        expect_body("in"),
    );
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    for second in 0..300 {
        seconds.tick().await;
        machines
            .on(
                second % 3,
                &format!("route set r --path /{second} --to shop --wait"),
            )
            .await
            .unwrap();
    }
    machines.on(0, "status --check").await.unwrap();
    assert_eq!(traffic.finish().await.1, Vec::<String>::new());
}
