//! Tests how nodes join, vote and are replaced.

use std::time::Duration;

use super::*;
use crate::harness::{Traffic, expect_body};

#[tokio::test(flavor = "multi_thread")]
async fn three_commands_give_three_voters_and_repeating_one_is_harmless() {
    let machines = Machines::three().await;
    let backend = Backend::start("in").await;
    machines.add_route(2, &backend).await;
    for index in 0..3 {
        machines.wait_served(index).await;
    }
    assert!(
        machines
            .set_up(0, "create")
            .await
            .unwrap()
            .contains("already set up")
    );
    assert_refused(
        machines.join(1, &machines.invite("").await).await,
        "already has a node",
    );
    fs::write(machines.0.nodes[3].config_file(), "node_id = 7").unwrap();
    assert_refused(
        machines.set_up(3, "create").await,
        "belongs to another node",
    );

    let variables = machines.on(1, "token create admin --env").await.unwrap();
    let output = bare("sh")
        .args(["-c", &format!("{variables}\n\"$0\" whoami"), PROGRAM])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("token:"),
        "{output:?}"
    );
    machines.wait_voters(&[0, 1, 2]).await;
    machines
        .wait_for(2, "status --check", |text| {
            text.contains("failure of 1 voter") && text.contains("goal of 3")
        })
        .await;
    machines.on(1, "cluster voters manual").await.unwrap();
    machines
        .wait_for(1, "status", |text| !text.contains("goal of"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn two_commands_replace_a_node_at_its_address_or_another() {
    let mut machines = Machines::three().await;
    let backend = Backend::start("in").await;
    machines.add_route(0, &backend).await;
    machines.wait_voters(&[0, 1, 2]).await;
    let traffic = Traffic::start_paced(
        machines.0.nodes[1].proxy("/"),
        Duration::from_millis(10),
        expect_body("in"),
    );
    let id = machines.view(2).await["nodeId"].clone();
    machines.on(0, "cluster voters manual").await.unwrap();
    let own = invitation_in(
        &machines
            .on(2, &format!("cluster invite --replace {id}"))
            .await
            .unwrap(),
    );
    machines.0.nodes[2].kill();
    fs::remove_dir_all(machines.0.nodes[2].data_dir()).unwrap();
    machines.edit(2, "[backup]", "[backup]\nkeep = 77");
    assert_refused(
        machines.join(2, &machines.invite("").await).await,
        &format!("--replace {id}"),
    );
    machines.join(2, &own).await.unwrap();
    assert!(
        fs::read_to_string(machines.0.nodes[2].config_file())
            .unwrap()
            .contains("keep = 77")
    );
    machines
        .on(1, "route set during --path /during --to shop")
        .await
        .unwrap();
    machines.start(2).await;
    machines.wait_voters(&[0, 1, 2]).await;

    // This one is still running, and is probably the leader.
    machines
        .join(3, &machines.invite("--replace 1").await)
        .await
        .unwrap();
    machines.start(3).await;
    machines
        .wait_for(1, "cluster status -o json", |text| {
            serde_json::from_str::<Value>(text).unwrap()["leader"] != 1
        })
        .await;
    machines.wait_voters(&[1, 2, 3]).await;
    machines.wait_served(3).await;
    assert_eq!(traffic.finish().await.1, Vec::<String>::new());
}
