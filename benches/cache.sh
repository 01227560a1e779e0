#!/usr/bin/env bash
# CPU time for a hit of the cache next to nginx, and the memory after many distinct URLs. Both have one worker. Needs nginx, wrk and curl.
# Usage: benches/cache.sh PROGRAM [URLS]
set -euo pipefail
program=$(realpath "$1")
urls=${2:-1000000}
. "$(dirname "$0")/three-nodes.sh"
need nginx wrk curl
cd "$work"
mkdir entries
chmod -R a+rwX .
start_nginx "proxy_cache_path $work/entries keys_zone=all:10m;
    server { listen 127.0.0.1:18570; add_header Cache-Control max-age=3600; return 200 $(printf %01024d 0); }
    server { listen 127.0.0.1:18572; location / { proxy_pass http://127.0.0.1:18570; proxy_cache all; } }"
FOUNDERS=1 TOP_KEYS='workers = 1' write_node 1
start_node 1 "$program"
pids+=("${node_pids[1]}")
await_nodes 1
export RAFTGATE_SERVER=127.0.0.1:$ADMIN_PORT
within 10 "$program" route set all --to 127.0.0.1:18570 --wait
echo "{kind: Policy, name: cached, spec: {listeners: ['*'], cache: {}}}" | "$program" apply -f - --wait > /dev/null

for _ in 1 2 3 4 5; do
    echo "$(cpu_per_request "${node_pids[1]}" "http://127.0.0.1:$PROXY_PORT/") $(cpu_per_request "$(pgrep -P "${pids[0]}" -f worker)" http://127.0.0.1:18572/)"
done | median_ratio "a hit of 1 KiB"

memory() { awk '/^RssAnon/ {print int($2 / 1024)}' "/proc/${node_pids[1]}/status"; }
misses() { curl -fs --noproxy '*' "$RAFTGATE_SERVER/metrics" | awk '/^raftgate_cache_requests_total.*miss/ {print $2}'; }
before=$(memory) peak=0
while count=$(misses) && ((count < urls)); do
    echo "n = 0 request = function() n = n + 1 return wrk.format(nil, '/$count/' .. n) end" > distinct.lua
    wrk -t 1 -c 16 -d 2s -s distinct.lua "http://127.0.0.1:$PROXY_PORT" > /dev/null
    peak=$(($(memory) > peak ? $(memory) : peak))
done
echo "$count distinct URLs add at most $((peak - before)) MiB, with a cache.memory of 128 MiB"
