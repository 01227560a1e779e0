#!/usr/bin/env bash
# Measures the rate and cost of renewing 1,000 registrations at one of three nodes, and when a lease ends.
# Needs wrk and a release build, or another in PROGRAM.
set -euo pipefail
cd "$(dirname "$0")/.."
program=${PROGRAM:-$PWD/target/release/raftgate} admin=http://127.0.0.1:18581
. benches/three-nodes.sh
need wrk
start_nodes "$program" 'workers = 1' true
put() { curl -fsS --retry 10 --retry-all-errors -X PUT -H 'Content-Type: application/json' -d "$2" "$admin/v1/services/$1" >"$work/response"; }
entries() { curl -fsS "$admin/v1/cluster" | grep -oP '"lastLogIndex": *\K\d+'; }
cpu() { for pid in "${node_pids[@]}"; do cat "/proc/$pid/stat"; done | awk -v hertz="$(getconf CLK_TCK)" '{sum += $14 + $15} END {printf "%d", sum * 1e6 / hertz}'; }
registration='{"address": "127.0.0.1:1", "ttl": "60s"}'
put s '{"endpoints": []}'
put 's/endpoints/[1-1000]' "$registration"
cat >"$work/renew.lua" <<LUA
function request() return wrk.format("PUT", "/v1/services/s/endpoints/" .. math.random(1000), {["Content-Type"] = "application/json"}, '$registration') end
LUA
logged=$(entries) used=$(cpu)
renewals=$(wrk -t1 -c16 -d10s -s "$work/renew.lua" "$admin" | tee "$work/wrk" | awk '/requests in/ {print $1}')
! grep Non-2xx "$work/wrk" || exit 1
echo "$((renewals / 10)) renewals per second, $((($(cpu) - used) / renewals)) us of CPU time each, $(($(entries) - logged)) log entries"
put short '{"endpoints": []}'
put short/endpoints/a "${registration/60s/5s}"
began=$(date +%s%3N)
has_ended() { [[ $(curl -fsS "$admin/v1/services/short/endpoints") != *127.0.0.1:1* ]]; }
within 30 has_ended
echo "a lease of 5 s ended after $(($(date +%s%3N) - began)) ms"
