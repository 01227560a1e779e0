//! `--service`: runs the node under systemd, with the package's unit or a copy of it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use raftgate_api::{Readiness, Status};
use tokio::time::{Instant, sleep};

use super::layout::Layout;
use crate::arguments::Arguments;
use crate::client::Client;
use crate::cluster::certs::{PUBLIC_MODE, write};
use crate::output::print::{out, warning};

const UNIT: &str = include_str!("../../../../../cluster/debian/raftgate.service");
const PACKAGED_PROGRAM: &str = "/usr/bin/raftgate";
const COPIED_PROGRAM: &str = "/usr/local/bin/raftgate";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(20);
/// The time after which the voters have noticed a broken link between them.
const LINK_CHECK_TIME: Duration = Duration::from_secs(6);
const LINK_ALERTS: [&str; 2] = ["RaftgateMemberUnreachable", "RaftgatePeerPortUnreachable"];
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Checks that a service can be installed, and that an existing unit suits this program.
pub(super) fn check() -> anyhow::Result<()> {
    ensure!(
        Path::new("/run/systemd/system").is_dir(),
        "--service needs systemd, which is not running; use --dir instead"
    );
    ensure!(
        rustix::process::geteuid().is_root(),
        "--service needs root; use sudo, or --dir instead"
    );
    let unit = run("systemctl cat raftgate.service");
    ensure!(
        unit.ok()
            .is_none_or(|text| text.contains("raftgate-backups")),
        "raftgate.service is from an older version; upgrade the package, or remove that unit"
    );
    Ok(())
}

pub(super) fn stop() {
    // This fails if there is no unit yet.
    let _ = run("systemctl stop raftgate.service");
}

pub(super) fn start(layout: &Layout) -> anyhow::Result<()> {
    if run("getent passwd raftgate").is_err() {
        run(
            "/usr/sbin/useradd --system --user-group --home-dir /var/lib/raftgate --shell \
             /usr/sbin/nologin raftgate",
        )?;
    }
    if run("systemctl cat raftgate.service").is_err() {
        write(
            Path::new(COPIED_PROGRAM),
            &fs::read("/proc/self/exe")?,
            0o755,
        )?;
        // Below /etc, it would hide the unit of a later package.
        fs::create_dir_all("/usr/lib/systemd/system")?;
        write(
            Path::new("/usr/lib/systemd/system/raftgate.service"),
            UNIT.replace(PACKAGED_PROGRAM, COPIED_PROGRAM).as_bytes(),
            PUBLIC_MODE,
        )?;
        run("systemctl daemon-reload")?;
    }
    run("chgrp raftgate /etc/raftgate /etc/raftgate/node.toml")?;
    run("chmod 750 /etc/raftgate")?;
    if run("systemctl is-active raftgate.service").is_err() {
        run("chown -R raftgate: /var/lib/raftgate/")?;
    }
    run("systemctl enable --now raftgate.service")?;
    crate::on_runtime(announce(&layout.config.to_string_lossy()))?
}

/// Waits until the node is ready, and briefly for a promotion that is due.
async fn announce(file: &str) -> anyhow::Result<()> {
    let client = Client::new(
        &Arguments::of_words(["raftgate", "status", "--node-config", file])?.connection,
    )?;
    let deadline = Instant::now() + START_TIMEOUT;
    for path in ["/readyz", "/readyz/control"] {
        while client.get::<Readiness>(path).await.is_err() {
            if Instant::now() > deadline {
                bail!(
                    "the node is not ready after a minute; `journalctl -u raftgate` has the reason"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    let mut status: Status = client.get("/v1/status").await?;
    while can_grow(&status) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        status = client.get("/v1/status").await?;
    }
    if voter_count(&status) > 1 {
        sleep(LINK_CHECK_TIME).await;
        status = client.get("/v1/status").await?;
    }
    let voters = voter_count(&status);
    let tolerance = match status.failures_tolerated.unwrap_or(0) {
        _ if voters == 1 => "the cluster survives a failure once it has three nodes".to_owned(),
        0 => format!("the cluster has {voters} voters, but survives no failure"),
        1 => format!("the cluster has {voters} voters, and survives one failure"),
        count => format!("the cluster has {voters} voters, and survives {count} failures"),
    };
    out(format!("node {} is running; {tolerance}", status.node_id));
    for problem in &status.problems {
        if LINK_ALERTS.contains(&problem.name.as_str()) {
            warning(&format!("{}. {}", problem.text, problem.detail));
        }
    }
    Ok(())
}

fn voter_count(status: &Status) -> usize {
    let voters = status
        .nodes
        .iter()
        .filter(|node| node.member.role != "learner");
    voters.count()
}

fn can_grow(status: &Status) -> bool {
    let voters = voter_count(status);
    status.voter_goal.is_some_and(|goal| voters < goal) && status.spares.len() > voters % 2
}

/// Runs a fixed command, and returns its output.
fn run(line: &'static str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default())
        .args(words)
        .output()
        .context(line)?;
    ensure!(
        output.status.success(),
        "`{line}` has failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
