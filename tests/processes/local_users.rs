//! Tests what the other users of a node's machine can reach.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_closes_a_new_and_an_existing_data_directory() {
    let mut cluster = Cluster::start_single("").await;
    let data = cluster.nodes[0].data_dir();
    let dirs = [data.join("log"), data.join("snapshots"), data];
    let assert_closed = || {
        for dir in &dirs {
            let mode = fs::metadata(dir).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{}", dir.display());
        }
    };
    assert_closed();

    cluster.nodes[0].kill();
    for dir in &dirs {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    }
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    assert_closed();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn another_user_needs_a_token() {
    let script = r#"
        chmod 755 .; mkdir own; chown 61001 own; cp "$(command -v raftgate)" .; cd own
        ip link set lo up
        by() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
        status() { by $1 curl -gs -o /dev/null -w '%{http_code}' "${@:2}"; }
        setpriv --reuid 61001 --regid 61001 --clear-groups ../raftgate serve 2> node.log &
        trap 'kill $!; wait' EXIT
        for _ in $(seq 450); do by 61001 ../raftgate get routes && break; sleep 0.1; done
        for host in 127.0.0.1 '[::ffff:127.0.0.1]'; do
            for user in 0 61001; do test $(status $user $host:9081/v1/backup) = 200; done
            test $(status 61002 $host:9081/v1/backup) = 401
            test $(status 61002 -X DELETE $host:9081/v1/routes/a) = 401
            for path in livez readyz metrics; do test $(status 61002 $host:9081/$path) = 200; done
            test $(status 61001 --http2-prior-knowledge $host:7081) = 200
            test $(status 61002 --http2-prior-knowledge $host:7081) = 000
        done
        grep 'peer connection refused.*local user 61002' node.log
        by 61002 ../raftgate get routes 2>&1 | grep 'local user 61002; use sudo'
        by 61002 cat data/log/db 2>&1 | grep 'Permission denied'
        token=$(by 61001 ../raftgate access init)
        RAFTGATE_TOKEN=$token by 61002 ../raftgate get routes"#;
    let cluster = Cluster::prepare_light();
    cluster.write("users.sh", script);
    let run = "env -u RAFTGATE_SERVER unshare --net bash -ex users.sh";
    cluster.expect(run, 0, &[]).await;
}
