#!/usr/bin/env bash
# Measures the latency of 200 and 1,000 clients that connect together and send requests in a loop. The proxy starts without
# connections to its backend, an nginx with one worker and a backlog of 64. It runs next to HAProxy, in rounds that
# alternate; one worker each. Needs wrk, nginx and haproxy (Debian packages wrk, nginx-light, haproxy) and a release build, or another in PROGRAM.
# Usage: benches/burst.sh [ROUNDS] [SECONDS]
set -euo pipefail
cd "$(dirname "$0")/.."
rounds=${1:-5} seconds=${2:-4} port=18680 backend=18681
. benches/processes.sh

cat > "$work/nginx.conf" <<CONF
daemon off; master_process off; pid $work/nginx.pid; error_log /dev/null;
events { worker_connections 20000; }
http { access_log off; keepalive_requests 100000000; server { listen 127.0.0.1:$backend backlog=64; location / { return 200 "ok"; } } }
CONF
cat > "$work/haproxy.cfg" <<CONF
global
  nbthread 1
  maxconn 4000
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  http-reuse safe
listen all
  bind 127.0.0.1:$port
  server one 127.0.0.1:$backend
CONF
start_raftgate() { benches/serve-one.sh 1 "$port" "$backend" "$work/node" >/dev/null 2>&1 & pids+=($!); }
start_haproxy() { haproxy -db -f "$work/haproxy.cfg" >/dev/null 2>&1 & pids+=($!); }

# measure PROXY CLIENTS: median and 99th percentile in milliseconds, requests a second, failed requests.
measure() {
    rm -rf "$work/node"
    nginx -c "$work/nginx.conf" 2>/dev/null & pids+=($!)
    "start_$1"
    within 10 curl -fs -o /dev/null "127.0.0.1:$port/svc-00001/x"
    wrk -t1 -c"$2" -d"${seconds}s" --latency "http://127.0.0.1:$port/svc-00001/x" | awk '
        function ms(time) { return time ~ /us$/ ? time / 1000 : time ~ /ms$/ ? time + 0 : time * 1000 }
        $1 == "50%" { p50 = ms($2) } $1 == "99%" { p99 = ms($2) } /^Requests.sec/ { rate = $2 } /Non-2xx/ { failed += $NF }
        /Socket errors/ { failed += $4 + $6 + $8 + $10 } END { print p50, p99, rate, failed + 0 }'
    stop
}
for _ in $(seq "$rounds"); do
    for clients in 200 1000; do
        for proxy in raftgate haproxy; do measure "$proxy" "$clients" >> "$work/$proxy-$clients"; done
    done
done
for clients in 200 1000; do
    for proxy in raftgate haproxy; do
        for column in 1 2 3 4; do
            cut -d' ' -f"$column" "$work/$proxy-$clients" | sort -n |
                awk '{v[NR] = $1} END {printf "%.1f (%.1f-%.1f) ", v[int((NR + 1) / 2)], v[1], v[NR]}'
        done | sed "s/^/$proxy, $clients clients: p50 ms, p99 ms, requests a second, failed: /"
        echo
    done
done
