//! Tests scheduled backups, and the return from one.

use super::*;
use crate::secrets::new_certificate;

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_backup_and_the_exported_key_restore_a_lost_cluster() {
    let (mut machines, _) = Machines::create().await;
    let dir = machines.0.nodes[0].dir.join("backups");
    fs::write(&dir, "in the way").unwrap();
    let backend = Backend::start("in").await;
    machines
        .wait_for(0, "status", |text| text.contains("has not been exported"))
        .await;
    machines.add_route(0, &backend).await;
    let certificate = new_certificate("shop.test").spec;
    machines
        .apply(0, "Certificate", "shop", certificate.clone())
        .await;
    machines
        .wait_for(0, "status", |text| text.contains("backups of node 1 fail"))
        .await;
    fs::remove_file(&dir).unwrap();
    machines.edit(0, "[backup]", "[backup]\nevery = \"1s\"");
    machines.0.nodes[0].signal(rustix::process::Signal::HUP);
    let key = machines.0.path().join("key").display().to_string();
    raftgate(&format!(
        "secrets export {key} --data-dir {}",
        machines.0.nodes[0].data_dir().display()
    ))
    .await
    .unwrap();
    machines
        .wait_for(0, "status", |text| {
            text.contains("last backup") && text.contains("no problems")
        })
        .await;
    machines.0.nodes[0].kill();

    let data_dir = machines.0.nodes[0].data_dir();
    assert_refused(
        raftgate(&format!(
            "secrets export {key} --data-dir {}",
            data_dir.display()
        ))
        .await,
        "choose another name",
    );
    fs::remove_dir_all(data_dir).unwrap();
    assert_refused(
        Err(crate::harness::start_and_fail(&machines.0.nodes[0].config_file()).1),
        "invite --replace",
    );
    let backup = files_below(&dir).into_iter().min().unwrap();
    let said = machines
        .set_up(
            1,
            &format!("create --from {} --key-file {key}", backup.display()),
        )
        .await
        .unwrap();
    machines.start(1).await;
    machines.join(2, &invitation_in(&said)).await.unwrap();
    machines.edit(2, "[[listener]]", "[[listener]]\ntls = true");
    machines.start(2).await;
    let ca = machines.0.path().join("shop.pem");
    fs::write(&ca, certificate["certificate"].as_str().unwrap()).unwrap();
    let files = raftgate_identity::tls::ClientFiles {
        ca: Some(ca),
        ..Default::default()
    };
    let client = crate::certificates::builder(&files)
        .resolve("shop.test", (machines.0.host(3) + ":8081").parse().unwrap())
        .build()
        .unwrap();
    eventually("HTTPS", || async {
        client
            .get("https://shop.test:8081/")
            .send()
            .await
            .ok()?
            .error_for_status()
            .ok()
    })
    .await;
    machines
        .wait_for(2, "status", |text| text.contains("not been exported"))
        .await;
    machines.export(2).await;
    machines
        .wait_for(2, "status", |text| !text.contains("exported"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_quorum_is_written_but_does_not_count() {
    let mut machines = Machines::with_learners(&[1]).await;
    let dir = machines.0.nodes[1].dir.join("backups");
    let revisions = || {
        let backups = files_below(&dir)
            .into_iter()
            .flat_map(|file| Backup::read(&file));
        backups.map(|backup| backup.state().revision().0).max()
    };
    machines.add_secret(0, "a").await;
    machines.0.nodes[1].stop();
    let _ = fs::remove_dir_all(&dir);
    machines
        .on(0, "route set b --to 127.0.0.1:1")
        .await
        .unwrap();
    machines.0.nodes[0].stop();
    let last_backup = |text: &str| {
        let status: Value = serde_json::from_str(text).unwrap();
        status["nodes"][1]["lastBackup"].clone()
    };
    machines.edit(1, "[backup]", "[backup]\nevery = \"2s\"");
    machines.0.nodes[1].start();
    raftgate_testing::wait::until("the stale backup", || revisions() == Some(1)).await;
    assert_eq!(
        last_backup(&machines.on(1, "status -o json").await.unwrap()),
        Value::Null
    );
    machines.start(0).await;
    machines
        .wait_for(1, "status -o json", |text| last_backup(text).is_string())
        .await;
    assert_eq!(revisions(), Some(2));
}
