#!/usr/bin/env bash
# The hit ratio and the CPU time for a hit next to nginx and Varnish, and the memory after many distinct URLs. All have 128 MiB.
# Needs nginx, varnishd, wrk and curl.
# Usage: benches/cache.sh PROGRAM [URLS]
set -euo pipefail
program=$(realpath "$1")
urls=${2:-1000000}
. "$(dirname "$0")/three-nodes.sh"
need nginx varnishd wrk curl
cd "$work"
mkdir entries sizes
for kibibytes in 2 10 50 200 900; do head -c "${kibibytes}K" /dev/zero > "sizes/$kibibytes"; done
chmod -R a+rwX .
start_nginx "proxy_cache_path $work/entries keys_zone=all:10m max_size=128m;
    server { listen 127.0.0.1:18570; add_header Cache-Control max-age=3600; location / { return 200 $(printf %01024d 0); }
        location ~ ^/trace/([0-9]+)/ { access_log $work/fetches.log; root $work/sizes; try_files /\$1 =404; } }
    server { listen 127.0.0.1:18572; location / { proxy_pass http://127.0.0.1:18570; proxy_cache all; } }"
varnishd -F -j none -n "$work/varnish" -a 127.0.0.1:18573 -T none -b 127.0.0.1:18570 -s malloc,128m -p thread_pools=1 2> varnish.log & pids+=($!)
FOUNDERS=1 TOP_KEYS='workers = 1' write_node 1
start_node 1 "$program"
pids+=("${node_pids[1]}")
await_nodes 1
export RAFTGATE_SERVER=127.0.0.1:$ADMIN_PORT
within 10 "$program" route set all --to 127.0.0.1:18570 --wait
echo "{kind: Policy, name: cached, spec: {listeners: ['*'], cache: {}}}" | "$program" apply -f - --wait > /dev/null

within 30 curl -fs --noproxy '*' http://127.0.0.1:18573/
names=(raftgate nginx Varnish)
ports=("$PROXY_PORT" 18572 18573)
workers=("${node_pids[1]}" "$(pgrep -P "${pids[0]}" -f worker)" "$(pgrep -P "${pids[1]}")")

for _ in 1 2 3 4 5; do
    for index in 0 1 2; do cpu_per_request "${workers[index]}" "http://127.0.0.1:${ports[index]}/" && echo -n ' '; done
    echo
done | awk '{best = $2 < $3 ? $2 : $3; printf "%.2f times the better peer: raftgate %s µs, nginx %s µs, Varnish %s µs\n", $1 / best, $1, $2, $3}' |
    sort -n | sed -n "3s/^/a hit of 1 KiB, median round: /p"

# 150,000 requests for 40,000 objects of about 1.1 GiB. An object's popularity follows Zipf's law with the exponent 0.9, and is independent of its size.
awk 'BEGIN {
    srand(1)
    for (id = 1; id <= 40000; id++) { draw = rand(); size[id] = draw < .5 ? 2 : draw < .8 ? 10 : draw < .95 ? 50 : draw < .99 ? 200 : 900 }
    for (count = 0; count < 150000; count++) { id = int((rand() * (40001 ^ .1 - 1) + 1) ^ 10); print size[id] "/" id }
}' > trace
# Usage: replay PORT SUFFIX. Prints the hit ratio, and notes the size of nginx's entries after each 5,000 requests.
replay() {
    : > fetches.log
    sed "s|.*|output = /dev/null\nurl = http://127.0.0.1:$1/trace/&$2|" trace | split -l 10000 --filter "curl -fs --noproxy '*' -K - && du -sm entries 2> /dev/null | cut -f 1" > "sizes-$1"
    awk 'END {printf "%.1f %%", 100 - NR / 1500}' fetches.log
}
for index in 0 1 2; do echo "hits on the trace with ${names[index]}: $(replay "${ports[index]}" '')"; done

memory() { awk '/^RssAnon/ {print int($2 / 1024)}' "/proc/${node_pids[1]}/status"; }
misses() { curl -fs --noproxy '*' "$RAFTGATE_SERVER/metrics" | awk '/^raftgate_cache_requests_total.*miss/ {print $2}'; }
peak=0
while count=$(misses) && ((count < urls)); do
    echo "n = 0 request = function() n = n + 1 return wrk.format(nil, '/$count/' .. n) end" > distinct.lua
    wrk -t 1 -c 16 -d 2s -s distinct.lua "http://127.0.0.1:$PROXY_PORT" > /dev/null
    peak=$(($(memory) > peak ? $(memory) : peak))
done
echo "$count distinct URLs leave the node with at most $peak MiB, with a cache.memory of 128 MiB"

# nginx enforces max_size only every few seconds, so raftgate gets as much memory as nginx has used on average.
mean=$(awk '{sum += $1} END {printf "%d", sum / NR}' sizes-18572)
printf '[cache]\nmemory = "%sMiB"\n' "$mean" >> node1.toml
kill -HUP "${node_pids[1]}"
within 10 prints 'raftgate_cache_bytes 0' curl -fs --noproxy '*' "$RAFTGATE_SERVER/metrics"
echo "nginx has used $mean MiB on average; hits with raftgate and as much: $(replay "$PROXY_PORT" -again)"
