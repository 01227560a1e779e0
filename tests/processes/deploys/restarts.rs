//! Tests `deploy -- COMMAND`.

use rustix::process::{Pid, Signal, kill_process};

use super::*;
use crate::harness::{PROGRAM, bare};

/// Returns a `deploy` whose command ends once the file `PORT.done` exists, and the path of that file.
pub(super) fn paused_deploy(
    cluster: &Cluster,
    flags: &str,
) -> (String, impl Fn(&App) -> std::path::PathBuf + use<>) {
    cluster.write(
        "restart.sh",
        "touch \"$1.began\"; until [ -e \"$1.done\" ]; do sleep 0.05; done; rm \"$1\".*\n",
    );
    let dir = cluster.path().display().to_string();
    let command = format!("deploy shop {flags} -- /bin/sh {dir}/restart.sh {dir}/{{port}}");
    (command, move |app: &App| {
        format!("{dir}/{}.done", app.address.split_once(':').unwrap().1).into()
    })
}

pub(super) async fn await_begin(done: &std::path::Path) {
    eventually("the command runs", || async {
        done.with_extension("began").exists().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_endpoint_gets_no_request_while_its_command_runs() {
    let cluster = Cluster::start().await;
    let mut apps = [App::start().await, App::start().await];
    apps.sort_by_key(|app| app.address.clone());
    cluster.shop(&[&apps[0], &apps[1]], json!({})).await;
    let (deploy, done) = paused_deploy(&cluster, "--verify=1s");
    let observe = async {
        for app in &apps {
            await_begin(&done(app)).await;
            let count = app.requests();
            for index in [0, 1, 2, 0, 1, 2] {
                assert_eq!(cluster.send(index, "/page").await.unwrap(), 200);
            }
            assert_eq!(app.requests(), count);
            std::fs::write(done(app), "").unwrap();
        }
    };
    tokio::join!(
        cluster.says(&deploy, 0, &["service shop is deployed"]),
        observe
    );
    cluster.await_view(0, "marks", json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_the_only_endpoint_whose_checks_are_hurried() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    let check = json!({"path": "/", "interval": "1h", "healthyAfter": 2, "unhealthyAfter": 1});
    app.state.root_status.store(500, SeqCst);
    cluster
        .shop(&[&app], json!({"healthCheck": {"active": check}}))
        .await;
    crate::requests::shows(&cluster, 0, "endpoint list shop", &["unhealthy"]).await;
    let (deploy, done) = paused_deploy(&cluster, "--verify=1s");
    let observe = async {
        await_begin(&done(&app)).await;
        let request = cluster.send(0, "/page");
        cluster.await_view(0, "waiting", json!(1)).await;
        app.state.root_status.store(200, SeqCst);
        std::fs::write(done(&app), "").unwrap();
        assert_eq!(request.await.unwrap(), 200);
    };
    tokio::join!(cluster.says(&deploy, 0, &[]), observe);
    assert_eq!(app.requests(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flag_sets_the_wait_and_a_request_that_waits_in_vain_fails_the_deploy() {
    let cluster = Cluster::start().await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    let (deploy, done) = paused_deploy(&cluster, "--max-wait 5s --verify=1s -o json");
    let too_slow = async {
        await_begin(&done(&app)).await;
        assert_eq!(cluster.send(2, "/page").await.unwrap(), 503);
        std::fs::write(done(&app), "").unwrap();
    };
    let parts = [
        "waiting requests begin to fail in",
        "is in use, but 1 of the waiting requests failed",
        r#""failedWaits": 1"#,
    ];
    tokio::join!(cluster.says(&deploy, 1, &parts), too_slow);

    // The earlier failure does not count again.
    let (deploy, done) = paused_deploy(&cluster, "--max-wait 5m --verify=1s");
    let in_time = async {
        await_begin(&done(&app)).await;
        let request = cluster.send(2, "/page");
        cluster.await_view(2, "waiting", json!(1)).await;
        let view = cluster.get(2, "/v1/services/shop/endpoints").await.unwrap();
        assert!(
            view["waits"]["secondsLeft"].as_f64() > Some(200.0),
            "{view}"
        );
        std::fs::write(done(&app), "").unwrap();
        assert_eq!(request.await.unwrap(), 200);
    };
    let (output, ()) = tokio::join!(cluster.says(&deploy, 0, &[]), in_time);
    assert!(!output.contains("begin to fail"), "{output}");
    cluster
        .says("deploy shop --max-wait 6m -- true", 2, &["1s to 5m"])
        .await;
    let body = json!({"maxWait": "6m"});
    let call = cluster.call(
        0,
        reqwest::Method::PUT,
        "/v1/services/shop/marks/all",
        &body,
    );
    assert_eq!(call.await.unwrap().0, 422);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_stops_the_deploy_and_names_the_state_of_the_endpoint() {
    let cluster = Cluster::start_single("").await;
    let mut apps = [App::start().await, App::start().await];
    apps.sort_by_key(|app| app.address.clone());
    let [first, second] = &apps;
    cluster.shop(&[first, second], json!({})).await;
    cluster
        .says(
            "deploy shop -- false",
            1,
            &["exit status: 1", "is ready, and in use again", "0 of 2"],
        )
        .await;
    cluster
        .says(
            "deploy shop -- no-such-program",
            1,
            &["cannot run", "in use again"],
        )
        .await;
    cluster
        .says(
            "deploy shop --all -- echo {host}",
            2,
            &["runs the command once"],
        )
        .await;
    cluster
        .says("deploy shop -- echo {hosts}", 2, &["unknown placeholder"])
        .await;
    let resume = format!(
        "deploy shop --all -- {PROGRAM} --server {} endpoint resume shop",
        cluster.nodes[0].admin("")
    );
    cluster.says(&resume, 1, &["the mark may have ended"]).await;
    second.state.root_status.store(500, SeqCst);
    cluster
        .says("deploy shop -- true", 1, &["is the last ready endpoint"])
        .await;
    second.state.root_status.store(200, SeqCst);
    first.state.root_status.store(500, SeqCst);
    cluster
        .says(
            "deploy shop --ready 1s -- true",
            1,
            &["not ready after 1s", "stays out of use for 10m"],
        )
        .await;
    assert_eq!(cluster.drain_state(first).await, "drained");
    first.state.root_status.store(200, SeqCst);
    cluster.says("deploy shop --all -- true", 0, &[]).await;
    assert_eq!(cluster.drain_state(first).await, "inUse");
    cluster
        .says(
            "deploy shop -- printenv RAFTGATE_ENDPOINT_HOST",
            0,
            &["127.0.0.1\n127.0.0.1\n"],
        )
        .await;
    cluster.await_view(0, "marks", json!([])).await;
    cluster
        .put(
            0,
            "/v1/services/twin",
            &json!({"endpoints": [first.address]}),
        )
        .await;
    cluster
        .says(
            "deploy shop -- true",
            1,
            &["the command was not run", "endpoint drain twin"],
        )
        .await;
    cluster
        .says("endpoint drain twin", 0, &["also listed by service shop"])
        .await;
    cluster.says("deploy shop -- true", 0, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_deploy_ends_its_marks() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    let (deploy, done) = paused_deploy(
        &cluster,
        &format!("--server {}", cluster.nodes[0].admin("")),
    );
    let mut process = tokio::process::Command::from(bare(PROGRAM));
    process
        .args(deploy.split(' '))
        .env("PATH", std::env::var("PATH").unwrap());
    let mut process = process
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    await_begin(&done(&app)).await;
    let request = cluster.send(0, "/page");
    kill_process(
        Pid::from_raw(process.id().unwrap().cast_signed()).unwrap(),
        Signal::INT,
    )
    .unwrap();
    assert_eq!(process.wait().await.unwrap().code(), Some(1));
    assert_eq!(
        cluster.get(0, "/v1/services/shop/endpoints").await.unwrap()["marks"],
        json!([])
    );
    assert_eq!(request.await.unwrap(), 200);
}
