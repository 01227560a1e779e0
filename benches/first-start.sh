#!/usr/bin/env bash
# Measures the time from an empty directory to three local instances with one route over HTTPS, next to Caddy and Traefik.
# Needs caddy, traefik, nginx and a release build, or another in PROGRAM.
set -euo pipefail
cd "$(dirname "$0")/.."
program=${PROGRAM:-$PWD/target/release/raftgate}
. benches/three-nodes.sh
need caddy traefik nginx
cd "$work"
start_nginx "server { listen 127.0.0.1:18570; return 200; }"
"$program" certs ca --dir site >/dev/null
"$program" certs node 1 --dir site --host shop.test >/dev/null

start_raftgate() {
    "$program" init --nodes 3 --tls
    for n in 1 2 3; do "$program" serve --config "node$n.toml" & pids+=($!); done
    # shellcheck source=/dev/null
    . ./client.env
    within 30 "$program" get all
    "$program" route set app --host shop.test --to 127.0.0.1:18570
    "$program" certificate set app --cert site/node1.pem --key site/node1-key.pem
}
start_caddy() {
    cat >Caddyfile <<'CONF'
{
    admin off
    auto_https disable_redirects
}
shop.test:{$PORT} {
    bind 127.0.0.1
    tls site/node1.pem site/node1-key.pem
    reverse_proxy 127.0.0.1:18570
}
CONF
    for n in 1 2 3; do HOME=$work PORT=844$n caddy run & pids+=($!); done
}
start_traefik() {
    cat >routes.yaml <<'CONF'
http:
  routers:
    app: {rule: "Host(`shop.test`)", service: app, tls: {}}
  services:
    app: {loadBalancer: {servers: [{url: "http://127.0.0.1:18570"}]}}
tls:
  certificates: [{certFile: site/node1.pem, keyFile: site/node1-key.pem}]
CONF
    for n in 1 2 3; do
        traefik --global.checknewversion=false --providers.file.filename=routes.yaml --entrypoints.https.address="127.0.0.1:844$n" & pids+=($!)
    done
}
for gateway in raftgate caddy traefik; do
    began=$(date +%s%3N)
    "start_$gateway" >log 2>&1
    for n in 1 2 3; do within 30 curl -fs --noproxy '*' --cacert site/ca.pem --resolve "shop.test:844$n:127.0.0.1" "https://shop.test:844$n/"; done
    echo "$gateway: $(($(date +%s%3N) - began)) ms"
    kill "${pids[@]: -3}"
    wait "${pids[@]: -3}" || true
done
