//! Runs shell scripts as a user would type them, with the built program as `raftgate`.

use std::path::Path;
use std::process::Stdio;

use crate::harness::{Cluster, bare};

/// Shell helpers for every script. `on_terminal COMMAND` runs a command in a pseudo-terminal, and
/// `soon COMMAND` retries it until it succeeds. Background jobs are killed when the script ends.
const PRELUDE: &str = concat!(
    include_str!("../cluster.sh"),
    r#"
exec 2>&1
trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT
on_terminal() { script -qec "$*" /dev/null; }
soon() { within 45 "$@" || exit 99; }
"#
);

/// Runs `script` under `wrapper` in the cluster's directory, with the first node as its server.
/// Returns the exit code and output.
async fn run(cluster: &Cluster, wrapper: &[&str], script: &str) -> (Option<i32>, String) {
    let programs = Path::new(env!("CARGO_BIN_EXE_raftgate")).parent().unwrap();
    let mut command = tokio::process::Command::from(bare("timeout"));
    command
        .arg("120")
        .args(wrapper)
        .args(["bash", "-c", &format!("{PRELUDE}{script}")])
        .current_dir(cluster.path());
    command
        .env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()),
        )
        .env_remove("NO_COLOR");
    command
        .env("RAFTGATE_SERVER", cluster.nodes[0].admin(""))
        .env("PROXY", cluster.nodes[0].proxy(""))
        .env("no_proxy", "*");
    let output = command.stdin(Stdio::null()).output().await.unwrap();
    // A script may ignore a failing command, but a missing command is always an error.
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!text.contains(": command not found"), "{script}\n{text}");
    (output.status.code(), text)
}

/// Checks the exit code, and that the output contains each of `parts`. A part that starts with `!`
/// must be absent.
fn check_output(script: &str, (found, text): (Option<i32>, String), code: i32, parts: &[&str]) {
    assert_eq!(found, Some(code), "{script}\n{text}");
    for part in parts {
        let is_met = part
            .strip_prefix('!')
            .map_or_else(|| text.contains(part), |absent| !text.contains(absent));
        assert!(is_met, "{script}\nexpected: {part}\n{text}");
    }
    assert!(
        text.is_empty() || text.ends_with('\n'),
        "{script}\nno newline after: {text}"
    );
}

impl Cluster {
    /// Starts a single-node cluster. `rest` is appended to the configuration after the listener.
    pub(crate) async fn start_single(rest: &str) -> Cluster {
        let mut cluster = Cluster::prepare_light();
        cluster.prepare_single(
            "single",
            &rest.replace("$DIR", &cluster.path().to_string_lossy()),
        );
        cluster.nodes[0].start();
        cluster.wait_ready(0).await;
        cluster
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    pub(crate) async fn expect(&self, script: &str, code: i32, parts: &[&str]) {
        check_output(script, run(self, &[], script).await, code, parts);
    }

    /// Works like `expect`, but runs in new network and mount namespaces so that the default ports
    /// are free. Every command must succeed.
    pub(crate) async fn expect_isolated(&self, script: &str, parts: &[&str]) {
        let wrapper = ["unshare", "--map-root-user", "--net", "--mount"];
        let begin = "unset RAFTGATE_SERVER; ip link set lo up";
        let (code, text) = run(self, &wrapper, begin).await;
        assert_eq!(
            code,
            Some(0),
            "this test needs `ip` and the right to create namespaces: {text}"
        );
        let script =
            format!("{begin}; trap 'echo \"failed: $BASH_COMMAND\"; exit 1' ERR\n{script}");
        check_output(&script, run(self, &wrapper, &script).await, 0, parts);
    }
}
