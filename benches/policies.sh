#!/usr/bin/env bash
# What policies add to the CPU time of a request, beside the same features of HAProxy (nginx for the authorization service): one worker each on core
# 0, load and backend on core 1. Cases: a rate limit, one of 1,000 API keys, a JWT (RS256), an authorization service, 20 KB of JSON compressed by gzip, and by zstd.
# Needs wrk, nginx, haproxy, openssl and a release build, or another in PROGRAM. Envoy's local limit is measured if envoy is installed.
# Usage: benches/policies.sh [ROUNDS] [SECONDS] [PATTERN OF CASES]
set -euo pipefail
cd "$(dirname "$0")/.."
rounds=${1:-3} seconds=${2:-2} port=18780 backend=18781 auth=18782
program=${PROGRAM:-$PWD/target/release/raftgate}
. benches/processes.sh
. benches/samples.sh

mkdir "$work/files"
head -c 1024 /dev/zero | tr '\0' x > "$work/files/small"
large_json > "$work/files/large.json"
cat > "$work/nginx.conf" <<CONF
worker_processes 1; daemon off; master_process off; pid $work/nginx.pid; error_log /dev/null;
events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000; types { application/json json; }
  server { listen 127.0.0.1:$backend; root $work/files; }
  server { listen 127.0.0.1:$auth; location / { return 200 ""; } } }
CONF

# A token of an hour, and the key that it is verified with.
encoded() { openssl base64 -A | tr '+/' '-_' | tr -d '='; }
openssl genrsa -out "$work/key.pem" 2048 2>/dev/null
openssl rsa -in "$work/key.pem" -pubout -out "$work/public.pem" 2>/dev/null
modulus=$(openssl rsa -in "$work/key.pem" -noout -modulus | cut -d= -f2 | xxd -r -p | encoded)
head=$(printf '{"alg":"RS256","kid":"k","typ":"JWT"}' | encoded)
claims=$(printf '{"iss":"https://login.example.com","aud":"orders","sub":"a","exp":%s}' "$(($(date +%s) + 3600))" | encoded)
token=$head.$claims.$(printf '%s.%s' "$head" "$claims" | openssl dgst -sha256 -sign "$work/key.pem" -binary | encoded)
seq -f 'bench-key-%016.0f' 1000 > "$work/keys"
key=$(tail -1 "$work/keys")

policy() {
    case $1 in
        plain) echo '{securityHeaders: {strictTransportSecurity: 0s}}' ;;
        limit) echo '{rateLimit: {requests: 10000000, per: 1s}}' ;;
        key) echo '{authentication: {apiKey: {}}}' ;;
        jwt) echo "{authentication: {jwt: [{issuer: 'https://login.example.com', audiences: [orders], keys: {keys: [{kty: RSA, kid: k, n: $modulus, e: AQAB}]}}]}}" ;;
        auth) echo '{externalAuth: {backendRef: {name: auth}}, intended: [auth-without-path]}' ;;
        *) echo "{compression: {encodings: [$1]}}" ;;
    esac
}
request() {
    case $1 in
        key) echo "-H X-API-Key:%20$key http://127.0.0.1:$port/small" ;;
        jwt) echo "-H Authorization:%20Bearer%20$token http://127.0.0.1:$port/small" ;;
        gzip | zstd) echo "-H Accept-Encoding:%20$1 http://127.0.0.1:$port/large.json" ;;
        large) echo "http://127.0.0.1:$port/large.json" ;;
        *) echo "http://127.0.0.1:$port/small" ;;
    esac
}
documents() {
    printf 'kind: Service\nname: s\nspec: {endpoints: [{address: "127.0.0.1:%s"}]}\n---\n' "$backend"
    printf 'kind: Service\nname: auth\nspec: {endpoints: [{address: "127.0.0.1:%s"}]}\n---\n' "$auth"
    awk '{printf "kind: Consumer\nname: c%s\nspec: {apiKeys: [{name: a, key: %s}]}\n---\n", NR, $1}' "$work/keys"
    case $1 in
        none | large) printf 'kind: Route\nname: r\nspec: {rules: [{backendRefs: [{name: s}]}]}\n' ;;
        *) printf 'kind: Policy\nname: p\nspec: %s\n---\nkind: Route\nname: r\nspec: {policies: [p], rules: [{backendRefs: [{name: s}]}]}\n' "$(policy "$1")" ;;
    esac
}
start_raftgate() {
    mkdir -p "$work/node"
    cat > "$work/node/node.toml" <<CONF
node_id = 1
data_dir = "$work/node/data"
workers = 1
log = "warn"
[cluster]
name = "comparison"
peer_address = "127.0.0.1:0"
initial_members = { 1 = "127.0.0.1:0" }
[admin]
address = "127.0.0.1:0"
[[listener]]
address = "127.0.0.1:$port"
CONF
    taskset -c 0 "$program" serve --config "$work/node/node.toml" >/dev/null 2>&1 & pids+=($!)
    local admin
    within 10 grep -q '"admin"' "$work/node/data/addresses.json"
    admin=$(sed -n 's/.*"admin": "\(.*\)".*/\1/p' "$work/node/data/addresses.json")
    documents "$1" | "$program" --server "$admin" --timeout 30s apply -f - >/dev/null
}
start_haproxy() {
    local rule=
    case $1 in
        key) sed 's/$/ 1/' "$work/keys" > "$work/keys.map"; rule="http-request deny deny_status 401 unless { req.hdr(x-api-key),map_str($work/keys.map) -m found }" ;;
        jwt) rule="http-request deny deny_status 401 unless { http_auth_bearer,jwt_verify(\"RS256\",\"$work/public.pem\") 1 }" ;;
        limit) rule=$'stick-table type ip size 256k expire 10s store http_req_rate(1s)\n  http-request track-sc0 src\n  http-request deny deny_status 429 if { sc_http_req_rate(0) gt 10000000 }' ;;
        gzip) rule=$'compression algo gzip\n  compression type application/json' ;;
    esac
    haproxy_configuration "$port" "$backend" "$rule" > "$work/haproxy.cfg"
    taskset -c 0 haproxy -db -f "$work/haproxy.cfg" >/dev/null 2>&1 & pids+=($!)
}
start_envoy() {
    local filters=type.googleapis.com/envoy.extensions.filters always='{default_value: {numerator: 100}}' limit=
    [ "$1" = limit ] && limit="{name: limit, typed_config: {'@type': $filters.http.local_ratelimit.v3.LocalRateLimit, stat_prefix: limit,
            token_bucket: {max_tokens: 10000000, tokens_per_fill: 10000000, fill_interval: 1s}, filter_enabled: $always, filter_enforced: $always,
            enable_x_ratelimit_headers: DRAFT_VERSION_03}},"
    cat > "$work/envoy.yaml" <<CONF
static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: $port}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          '@type': $filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: http
          route_config: {virtual_hosts: [{name: all, domains: ['*'], routes: [{match: {prefix: /}, route: {cluster: s}}]}]}
          http_filters: [$limit {name: router, typed_config: {'@type': $filters.http.router.v3.Router}}]
  clusters:
  - name: s
    load_assignment: {cluster_name: s, endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: $backend}}}}]}]}
CONF
    taskset -c 0 envoy -c "$work/envoy.yaml" --concurrency 1 --disable-hot-restart >/dev/null 2>&1 & pids+=($!)
}
start_nginx() {
    local rule=
    [ "$1" = auth ] && rule='auth_request /auth;'
    cat > "$work/proxy.conf" <<CONF
worker_processes 1; daemon off; master_process off; pid $work/proxy.pid; error_log /dev/null;
events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000;
  upstream s { server 127.0.0.1:$backend; keepalive 256; keepalive_requests 100000000; }
  upstream a { server 127.0.0.1:$auth; keepalive 256; keepalive_requests 100000000; }
  server { listen 127.0.0.1:$port; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host \$http_host;
    location / { $rule proxy_pass http://s; }
    location = /auth { internal; proxy_pass http://a; proxy_pass_request_body off; proxy_set_header Content-Length ""; proxy_set_header Connection ""; } } }
CONF
    taskset -c 0 nginx -c "$work/proxy.conf" >/dev/null 2>&1 & pids+=($!)
}

# measure PROXY CASE: CPU microseconds per request.
measure() {
    rm -rf "$work/node"
    taskset -c 1 nginx -c "$work/nginx.conf" 2>/dev/null & pids+=($!)
    "start_$1" "$2"
    local proxy before requests words
    proxy=${pids[-1]}
    read -ra words <<< "$(request "$2")"
    words=("${words[@]//%20/ }")
    within 10 curl -fs -o /dev/null "${words[@]}"
    taskset -c 1 wrk -t1 -c32 -d1s "${words[@]}" >/dev/null
    before=$(ticks "$proxy")
    requests=$(taskset -c 1 wrk -t1 -c32 -d"${seconds}s" "${words[@]}" | tee "$work/wrk" | awk '/requests in/ {print $1}')
    ! grep -q "Non-2xx" "$work/wrk" || { echo "$1 $2: $(grep Non-2xx "$work/wrk")" >&2; exit 1; }
    awk -v ticks=$(($(ticks "$proxy") - before)) -v hertz="$(getconf CLK_TCK)" -v requests="$requests" \
        'BEGIN {printf "%.2f\n", ticks * 1000000 / hertz / requests}'
    stop
}
cases=("raftgate none" "haproxy none" "nginx none" "raftgate plain" "raftgate key" "haproxy key" "raftgate jwt" "haproxy jwt" "raftgate auth" "nginx auth"
    "raftgate large" "haproxy large" "raftgate gzip" "haproxy gzip" "raftgate zstd" "raftgate limit" "haproxy limit")
! command -v envoy >/dev/null || cases+=("envoy none" "envoy limit")
mapfile -t cases < <(printf '%s\n' "${cases[@]}" | grep -E "${3:-.}")
for _ in $(seq "$rounds"); do
    for case in "${cases[@]}"; do
        read -r proxy name <<< "$case"
        measure "$proxy" "$name" >> "$work/$proxy-$name.txt"
    done
done
for case in "${cases[@]}"; do
    sort -n "$work/${case/ /-}.txt" | awk -v name="$case" '{v[NR] = $1} END {printf "%-16s %6.1f us (%.1f-%.1f)\n", name, v[int((NR + 1) / 2)], v[1], v[NR]}'
done
