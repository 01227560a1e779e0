# Functions for the scenarios. Node N serves a.test at 127.0.1.N, with the `Listener` resource `https`.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
ip link set lo up
export PYTHONDONTWRITEBYTECODE=1 no_proxy='*' RAFTGATE_SERVER=127.0.1.1:9081 ALLOWED_PORTS=443
. "$TOP/tests/cluster.sh"

# Usage: listen FIELDS
listen() { put Listener https "{port: 443, protocol: HTTPS, http3: true, $1}"; }

# Starts the founders and the backend.
start_all() {
    for n in $(seq "$FOUNDERS"); do write_node "$n"; start_node "$n"; done
    node "$SUPPORT/backend.mjs" 2> backend.log &
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a.test -addext subjectAltName=DNS:a.test -keyout a.key -out a.pem 2> /dev/null
    await_nodes $(seq "$FOUNDERS")
    within 20 raftgate certificate set a --cert a.pem --key a.key --default --wait
    raftgate route set all --to 127.0.0.1:4000 --wait
    within 20 curl -fs http://127.0.0.1:4000/
    listen ''
}

# Usage: create_group LIMIT. Creates a cgroup with this memory limit for node 1, and sets $group to its folder.
create_group() {
    local own limit=memory.max
    group=/sys/fs/cgroup/raftgate-$RANDOM
    if own=$(grep -o ':memory:.*' /proc/self/cgroup); then
        group=/sys/fs/cgroup/memory${own#:memory:}/raftgate-$RANDOM limit=memory.limit_in_bytes
    fi
    mkdir "$group"
    trap 'kill -KILL "${node_pids[1]}" || true; within 10 rmdir "$group"' EXIT
    echo "$1" > "$group/$limit"
}

# Usage: ngtcp2 PATH [OPTION...]
ngtcp2() { gtlsclient --exit-on-all-streams-close --timeout=5s --no-quic-dump --no-http-dump "${@:2}" 127.0.1.1 443 "https://a.test$1" 2>&1; }

browse() { node "$SUPPORT/browser.mjs" "$@"; }
metric() { curl -fs "$RAFTGATE_SERVER/metrics" | awk -v name="$1" '$1 == name {print $2}'; }
