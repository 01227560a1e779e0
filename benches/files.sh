#!/usr/bin/env bash
# CPU time for a file over HTTPS, next to nginx. Both have one worker, and the rounds alternate. Needs nginx, wrk and openssl.
# Usage: benches/files.sh PROGRAM
set -euo pipefail
. "$(dirname "$0")/three-nodes.sh"
need_programs "$@"
program=${programs[0]}
need nginx wrk openssl
cd "$work"
mkdir www
head -c 1K /dev/urandom > www/1KiB.js
head -c 1M /dev/urandom > www/1MiB.js
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -addext subjectAltName=DNS:a.test -keyout key.pem -out cert.pem 2> /dev/null
chmod -R a+rX .
start_nginx "server { listen 127.0.0.1:18570 ssl; ssl_protocols TLSv1.3; ssl_certificate $work/cert.pem; ssl_certificate_key $work/key.pem; root $work/www; }"
FOUNDERS=1 TOP_KEYS="workers = 1
files.roots.www = 'www'" LISTENER_KEYS='tls = true' write_node 1
start_node 1 "$program"
pids+=("${node_pids[1]}")
await_nodes 1
export RAFTGATE_SERVER=127.0.0.1:$ADMIN_PORT
within 10 "$program" certificate set all --cert cert.pem --key key.pem --default
printf '%s\n' '{kind: Service, name: site, spec: {files: {root: www}}}' --- '{kind: Route, name: site, spec: {rules: [{backendRefs: [site]}]}}' |
    "$program" apply -f - --wait > /dev/null

# Usage: cost PID PORT FILE
cost() {
    curl -fsk --noproxy '*' "https://127.0.0.1:$2/$3" | cmp - "www/$3"
    cpu_per_request "$1" "https://127.0.0.1:$2/$3"
}
# A file that has just changed is hashed for each request.
sleep 2
for file in 1KiB.js 1MiB.js; do
    for _ in 1 2 3 4 5; do echo "$(cost "${node_pids[1]}" "$PROXY_PORT" $file) $(cost "$(pgrep -P "${pids[0]}")" 18570 $file)"; done |
        median_ratio $file
done
