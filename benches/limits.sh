#!/usr/bin/env bash
# How many requests of a flood at three nodes pass a limit of 100 per second. Needs wrk, nginx and a release build, or another in PROGRAM.
# Usage: benches/limits.sh [SECONDS]
set -euo pipefail
cd "$(dirname "$0")/.."
seconds=${1:-10} program=${PROGRAM:-$PWD/target/release/raftgate}
. benches/three-nodes.sh
need wrk nginx
start_nginx "log_format time \$msec; server { listen 127.0.0.1:18570; access_log $work/arrived time; return 200; }"
start_nodes "$program" 'workers = 1' true
"$program" --server 127.0.0.1:18581 route set all --to 127.0.0.1:18570 >/dev/null
echo '{kind: Policy, name: limit, spec: {listeners: ["*"], rateLimit: {requests: 100, per: 1s}}}' |
    "$program" --server 127.0.0.1:18581 apply --wait -f - >/dev/null
floods=()
for id in 1 2 3; do
    wrk -t1 -c8 -d"${seconds}s" "http://127.0.0.$id:18591/" >"$work/wrk$id" & floods+=($!)
done
wait "${floods[@]}"
awk '/requests in/ {sent += $1} END {printf "%d sent, ", sent}' "$work"/wrk?
awk 'NR == 1 {first = $1} {t = $1 - first} END {printf "%d passed in %.2f s; one bucket: %d, bound: %d\n", NR, t, 100 * t + 100, 100 * t + 321}' "$work/arrived"
