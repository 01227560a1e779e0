//! Tests the restarts that are refused, fail or are interrupted.

use tokio::net::UnixDatagram;

use super::*;

/// The start of a script that passes the checks, and waits until the store is free.
const RELEASED: &str = r#"echo '"Started"' >&0; read offer; echo '"Checked"' >&0; read released"#;

async fn assert_fails(site: &Site, flags: &str, phrases: [&str; 2]) {
    let (code, text) = attempt(site.node(), flags).await;
    assert!(
        code == Some(1) && phrases.iter().all(|words| text.contains(words)),
        "{phrases:?}: {text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_program_or_file_changes_nothing() {
    let site = Site::single("").await;
    let before = processes(site.node());
    fs::remove_file(&site.node().program).unwrap();
    assert_fails(&site, "", ["nothing has changed", "No such file"]).await;
    for (script, flags, reason) in [
        ("exit 0", "", "has ended"),
        ("read never", "--start-timeout 1s", "within 1s"),
    ] {
        site.install(Some(script));
        assert_fails(&site, flags, ["nothing has changed", reason]).await;
    }
    site.install(Some("exit 2"));
    assert_eq!(
        attempt(site.node(), "").await.0,
        Some(5),
        "an older program"
    );
    site.install(None);
    let taken = std::net::TcpListener::bind((&*site.node().host, 0)).unwrap();
    let port = format!(":{}", taken.local_addr().unwrap().port());
    let flags = format!("--data-dir {}", site.node().data_dir().display());
    for (old, new, reason) in [
        ("[admin]", "[admim]", "admim"),
        (":7081", ":7082", "`cluster.peer_address` has changed"),
        (":8081", &port, "listener[0].address"),
        ("\"restarts\"", "'other'", "`cluster.name` has changed"),
        (
            "[admin]",
            "[access_log]\npath = '/'\n[admin]",
            "access_log.path",
        ),
    ] {
        site.edit(old, new);
        assert_fails(&site, &flags, ["nothing has changed", reason]).await;
        site.edit(new, old);
    }
    fs::copy(site.node().config_file(), site.0.nodes[1].config_file()).unwrap();
    assert!(
        attempt(&site.0.nodes[1], "")
            .await
            .1
            .contains("was started with")
    );
    assert_eq!(processes(site.node()), before);
    site.edit(":8081", ":8082");
    restart(site.node()).await;
    site.wait_for_processes(1).await;
    for (port, is_open) in [(8081, false), (8082, true)] {
        assert_eq!(
            TcpStream::connect((&*site.node().host, port)).await.is_ok(),
            is_open
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_failure_returns_to_the_former_program_and_settings() {
    let site = Site::single("").await;
    let backend = Backend::start("in").await;
    site.add_route(&backend).await;
    let traffic = [Traffic::start_paced(
        site.node().proxy("/"),
        PACE,
        expect_body("in"),
    )];
    site.edit("node_id = 1", "node_id = 2");
    site.edit("{ 1 =", "{ 2 =");
    site.edit(":8081\"", ":8081\"\ndebug_headers = true");
    site.node().signal(Signal::HUP);
    eventually("the reload", || async {
        site.node().log().find("listeners read again")
    })
    .await;
    assert_fails(&site, "", ["its former program", "node 1"]).await;
    for (end, flags, reason) in [
        ("kill -KILL $$", "", "SIGKILL"),
        ("read never", "--start-timeout 2s", "within 2s"),
    ] {
        site.install(Some(&format!("{RELEASED}; {end}")));
        assert_fails(&site, flags, ["its former program", reason]).await;
    }
    site.wait_for_processes(1).await;
    site.0
        .put(0, "/v1/routes/later", &route("/later", "s"))
        .await;
    let response = site
        .0
        .client
        .get(site.node().proxy("/"))
        .send()
        .await
        .unwrap();
    assert!(
        response
            .headers()
            .keys()
            .any(|name| name.as_str().contains("revision")),
        "the reload was lost"
    );
    finish(traffic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_any_working_program_the_node_serves_until_it_is_repaired() {
    let site = Site::single("[access_log]\npath = 'DIR/access.log'\n").await;
    let log = site.node().dir.join("access.log");
    site.install(Some(&format!("{RELEASED}; rm {log:?}; mkdir {log:?}")));
    assert_fails(&site, "", ["fails too", "access_log.path"]).await;
    let status = async |url| site.0.client.get(url).send().await.unwrap().status();
    assert_eq!(status(site.node().proxy("/")).await, 404);
    assert_eq!(status(site.node().admin("/readyz")).await, 200);
    assert_eq!(status(site.node().admin("/readyz/voter")).await, 503);
    site.install(None);
    site.edit("access.log", "other.log");
    assert_eq!(status(site.node().admin("/v1/status")).await, 503);
    let (written, _) = tokio::join!(
        site.0.command(0, "route set r --to 127.0.0.1:1 --wait "),
        restart(site.node())
    );
    assert_eq!(written.0, Some(0), "{written:?}");
    site.0.wait_ready(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_before_the_new_process_serves_ends_both() {
    for (start, victim) in itertools::iproduct!(["true", RELEASED], ["$$", "$PPID"]) {
        let mut site = Site::single("").await;
        site.install(Some(&format!("{start}; kill {victim}; read never")));
        assert_fails(&site, "", ["stopped", "during the restart"]).await;
        site.wait_for_processes(0).await;
        assert_eq!(site.0.nodes[0].exit_code(), Some(0));
        assert_eq!(attempt(site.node(), "").await.0, Some(5));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_learns_of_the_new_process_and_the_old_unit_refuses() {
    let mut site = Site(Cluster::prepare_light());
    site.0.prepare_single("unit", "");
    site.0.nodes[0].wrapper = ["sh", "-c", r#"SYSTEMD_EXEC_PID=$$ exec "$0" "$@""#]
        .map(str::to_owned)
        .into();
    site.0.nodes[0].start();
    site.0.wait_ready(0).await;
    let (code, text) = attempt(site.node(), "").await;
    assert!(code == Some(5) && text.contains("Type=notify"), "{text}");
    site.0.nodes[0].stop();

    let unit = std::mem::replace(
        &mut site.0.nodes[0].wrapper[2],
        // An entrypoint that calls a second script without `exec`.
        r#"sh -c '"$0" "$@"; exit' "$0" "$@"; exit"#.into(),
    );
    site.0.nodes[0].start();
    site.0.wait_ready(0).await;
    let (code, text) = attempt_unconfirmed(site.node(), "").await;
    assert!(
        code == Some(5) && text.contains("script or container"),
        "{text}"
    );
    let own = processes(site.node()).into_iter().find(|pid| {
        fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_pid())).unwrap() == "raftgate\n"
    });
    kill_process(own.unwrap(), Signal::TERM).unwrap();
    assert_eq!(site.0.nodes[0].exit_code(), Some(0));
    site.0.nodes[0].wrapper[2] = unit;

    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let systemd = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    let await_line = async |line: String| {
        eventually(&line, || async {
            let mut bytes = Vec::with_capacity(100);
            systemd
                .try_recv_buf(&mut bytes)
                .ok()
                .filter(|_| bytes == line.as_bytes())
        })
        .await
    };
    site.0.nodes[0]
        .environment
        .push(("NOTIFY_SOCKET", dir.path().join("notify")));
    site.0.nodes[0].start();
    await_line("READY=1\nSTATUS=serving".into()).await;
    site.edit("node_id", "cold_start_wait = '2s'\nnode_id");
    site.node().signal(Signal::HUP);
    eventually("the advice", || async {
        site.0
            .command(0, "status")
            .await
            .1
            .find("run `raftgate restart --config /")
    })
    .await;
    await_line(format!(
        "MAINPID={}",
        restart(site.node()).await.as_raw_pid()
    ))
    .await;
}
