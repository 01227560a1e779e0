//! Tests nodes whose addresses change.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_host_is_corrected_with_a_move() {
    let mut machines = Machines::empty();
    let (host, typo) = (machines.0.host(1), machines.0.host(99));
    let dir = machines.0.nodes[0].dir.display();
    let addresses =
        format!("--peer-address {host}:7081 --admin-address {host}:9081 --address {host}:8081");
    let command = format!("cluster create --dir {dir} {addresses} --host");
    raftgate(&format!("{command} {typo}")).await.unwrap();
    assert_refused(raftgate(&format!("{command} {host}")).await, "cluster move");
    machines.edit(0, &format!("{typo}:7081"), &format!("{host}:7081"));
    machines.start(0).await;
    assert_refused(
        machines.on(0, "status --check").await,
        &format!("cluster move 1 {host}:7081"),
    );
    machines
        .on(0, &format!("cluster move 1 {host}:7081"))
        .await
        .unwrap();
    machines.admit(0, 1).await;
    machines.wait_for(0, "status --check", |_| true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_machines_are_renumbered_and_the_lost_nodes_are_refused() {
    let mut machines = Machines::with_learners(&[1, 2]).await;
    for id in [2, 3] {
        machines
            .on(0, &format!("cluster promote {id}"))
            .await
            .unwrap();
    }
    let early = invitation_in(&machines.on(1, "cluster invite").await.unwrap());
    machines.add_secret(1, "a").await;
    for index in 0..3 {
        machines.0.nodes[index].kill();
        machines.renumber(index, 11 + index);
    }
    let (code, text) = crate::recovery::recover(&machines.0.nodes[1], &["--yes"], "");
    assert!(
        code == Some(0) && text.contains("raftgate cluster rotate"),
        "{text}"
    );
    machines.start(1).await;
    let early = raftgate_identity::tls::InvitationCode {
        addresses: vec![machines.0.host(12) + ":7081"],
        ..raftgate_identity::tls::InvitationCode::parse(&early).unwrap()
    };
    assert_refused(machines.join(3, &early.text()).await, "was revoked");
    for index in [0, 2] {
        let [cert, key] = ["node.pem", "node-key.pem"].map(|name| machines.tls(index, name));
        let command = format!(
            "get routes --cert {} --key {}",
            cert.display(),
            key.display()
        );
        assert_refused(machines.on(1, &command).await, "was removed");
        let data_dir = machines.0.nodes[index].data_dir();
        fs::rename(&data_dir, data_dir.with_extension("old")).unwrap();
        // The node's file has its host.
        let invitation = invitation_in(&machines.on(1, "cluster invite").await.unwrap());
        let dir = machines.0.nodes[index].dir.display();
        raftgate(&format!("cluster join {invitation} --dir {dir}"))
            .await
            .unwrap();
        machines.start(index).await;
    }
    assert_eq!(machines.view(0).await["nodeId"], 4);
    machines
        .wait_for(2, "get certificates", |text| text.contains("a.test"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_prints_its_address_and_names_a_member_that_it_cannot_reach() {
    let machines = Machines::with_learners(&[1]).await;
    let invitation = machines.invite("").await;
    // For three seconds, the cluster still counts this learner as running.
    machines.0.nodes[1].signal(rustix::process::Signal::STOP);
    let node = &machines.0.nodes[2];
    let mut command = tokio::process::Command::from(bare(PROGRAM));
    command.args([
        "cluster",
        "join",
        &invitation,
        "--host",
        &node.host,
        "--address",
    ]);
    let output = command
        .arg(node.host.clone() + ":8081")
        .arg("--dir")
        .arg(&node.dir)
        .output()
        .await
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        text.contains(&format!("node 3 has the address {}:7081", node.host)),
        "{text}"
    );
    assert!(
        text.contains(&format!(
            "cannot reach node 2 at {}:7081",
            machines.0.host(2)
        )),
        "{text}"
    );
    assert!(!text.contains("cannot reach node 1"), "{text}");
}

/// `created-45.tar.gz` has a node from `cluster create` of version 0.6.0, after a rotation that has left
/// the key of a certificate under the retired key. It has a scheduled backup and the exported keys too.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_version_0_6_moves_rotates_and_is_restored() {
    let mut machines = Machines::empty();
    let node = &machines.0.nodes[0];
    let (dir, host, data_dir) = (node.dir.clone(), node.host.clone(), node.data_dir());
    crate::formats::archive::extract(
        &raftgate_testing::in_repository("tests/fixtures/created-45.tar.gz"),
        &dir,
    );
    let template = fs::read_to_string(dir.join("template.toml")).unwrap();
    fs::write(
        node.config_file(),
        template
            .replace("HOST", &host)
            .replace("DIR", dir.to_str().unwrap()),
    )
    .unwrap();
    let [old_backup] = &files_below(&dir.join("backups"))[..] else {
        panic!("the fixture has one backup")
    };
    machines.start(0).await;
    machines
        .on(0, &format!("cluster move 1 {host}:7081"))
        .await
        .unwrap();
    machines.on(0, "cluster raise-feature-level").await.unwrap();
    machines.rotate(0).await;
    let backup = Backup::read(&machines.back_up(0).await).unwrap();
    assert_eq!(unreadable(backup.state(), &[]).len(), 1);
    assert_eq!(unreadable(backup.state(), &key_ids(&data_dir)[..1]), []);

    machines.0.nodes[0].kill();
    fs::remove_dir_all(&data_dir).unwrap();
    let lost = files_below(&dir.join("backups"));
    machines
        .restore(0, old_backup, &dir.join("gate.key"))
        .await
        .unwrap();
    machines.start(0).await;
    raftgate_testing::wait::until("a backup whose name is the last", || {
        let files = files_below(&dir.join("backups")).into_iter();
        !lost.contains(
            &files
                .filter(|file| file.extension().unwrap() == "backup")
                .max()
                .unwrap(),
        )
    })
    .await;
    machines
        .wait_for(0, "get certificates", |text| text.contains("shop.test"))
        .await;
}
