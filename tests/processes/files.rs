//! Tests the limits of the directories that a node serves.

use std::os::unix::fs::symlink;
use std::{fs, thread};

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use serde_json::json;

use crate::harness::{Cluster, PROGRAM, bare, eventually, route};

const ROOTS: &str = "[files]\nroots = { www = \"$DIR/www\" }\n";
/// The number of `openat2`, which is the same on all architectures.
const OPENAT2: i64 = 437;

fn point(cluster: &Cluster, link: &str, target: &str) {
    let new = cluster.path().join("new-link");
    symlink(target, &new).unwrap();
    fs::rename(new, cluster.path().join(link)).unwrap();
}

/// Returns the body, or else the status. Several requests make each worker check its root.
async fn page(cluster: &Cluster, path: &str) -> String {
    let mut pages = Vec::new();
    for _ in 0..6 {
        let request = cluster
            .client
            .get(cluster.nodes[0].proxy(path))
            .header("connection", "close");
        let response = request.send().await.unwrap();
        pages.push(match response.status().as_u16() {
            200 => response.text().await.unwrap(),
            other => other.to_string(),
        });
    }
    pages.dedup();
    pages.join(", ")
}

async fn serve(cluster: &Cluster, name: &str, path: &str) {
    cluster
        .put(
            0,
            &format!("/v1/services/{name}"),
            &json!({"files": {"root": "www", "path": path}}),
        )
        .await;
    cluster
        .put(0, "/v1/routes/site?wait=live", &route("/", name))
        .await;
}

async fn await_problem(cluster: &Cluster, text: &str) {
    eventually(text, || async {
        cluster
            .command(0, "status")
            .await
            .1
            .contains(text)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_is_checked_whenever_it_is_resolved() {
    let cluster = Cluster::start_single(ROOTS).await;
    cluster.write("one/identity", "one");
    cluster.write("two/identity", "two");
    point(&cluster, "www", "one");
    serve(&cluster, "site", "").await;
    assert_eq!(page(&cluster, "/identity").await, "one");
    for private in [cluster.nodes[0].data_dir(), cluster.path().into()] {
        point(&cluster, "www", private.to_str().unwrap());
        assert_eq!(page(&cluster, "/identity").await, "503");
        await_problem(&cluster, "now overlaps `data_dir`").await;
    }
    point(&cluster, "www", "two");
    assert_eq!(page(&cluster, "/identity").await, "two");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_teams_links_stay_within_its_grant() {
    let mut cluster = Cluster::start_single(ROOTS).await;
    cluster.write("www/shop/v1/index.html", "shop");
    cluster.write("www/billing/index.html", "billing");
    point(&cluster, "www/shop/current", "v1");
    serve(&cluster, "central", "shop/current").await;
    serve(&cluster, "shop-site", "shop/current").await;
    let (_, enabled) = cluster.command(0, "access init").await;
    let token = enabled
        .split_whitespace()
        .find(|it| it.starts_with("rg"))
        .expect(&enabled)
        .to_owned();
    cluster.environment.push(("RAFTGATE_TOKEN", token.into()));
    let run = async |line: &str| {
        let (code, text) = cluster.command(0, line).await;
        assert_eq!(code, Some(0), "{line}: {text}");
    };
    for grant in ["Files/www/shop", "Files/www/elsewhere"] {
        run(&format!(
            "account set shop --role editor --prefix shop- --use {grant}"
        ))
        .await;
        run("route set site --path / --to shop-site --wait").await;
        point(&cluster, "www/shop/current", "../billing");
        eventually("the link is refused", || async {
            (page(&cluster, "/").await == "503").then_some(())
        })
        .await;
        await_problem(&cluster, "Service shop-site is not served").await;
        // An administrator's service may use the whole root.
        run("route set site --path / --to central --wait").await;
        assert_eq!(page(&cluster, "/").await, "billing");
        run("route set site --path / --to shop-site --wait").await;
        point(&cluster, "www/shop/current", "v1");
        assert_eq!(page(&cluster, "/").await, "shop");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_openat2_says_so() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single(
        "single",
        &ROOTS.replace("$DIR", cluster.path().to_str().unwrap()),
    );
    cluster.write("www/index.html", "page");
    let node = &mut cluster.nodes[0];
    // A filter applies to one thread, and to the processes that it starts.
    let without_call = move || {
        let unavailable =
            SeccompAction::Errno(rustix::io::Errno::NOSYS.raw_os_error().cast_unsigned());
        let architecture = std::env::consts::ARCH.try_into().unwrap();
        let filter = SeccompFilter::new(
            [(OPENAT2, Vec::new())].into(),
            SeccompAction::Allow,
            unavailable,
            architecture,
        );
        seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
        let checked = bare(PROGRAM)
            .args(["check", "--strict"])
            .arg(node.config_file())
            .output()
            .unwrap();
        node.start();
        checked
    };
    let checked = thread::scope(|scope| scope.spawn(without_call).join().unwrap());
    assert!(
        !checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains("`openat2`")
    );
    cluster.wait_ready(0).await;
    await_problem(&cluster, "`openat2`").await;
    assert!(cluster.nodes[0].log().contains("`openat2`"));
    serve(&cluster, "site", "").await;
    assert_eq!(page(&cluster, "/").await, "503");
    await_problem(&cluster, "Service site is not served").await;
}
