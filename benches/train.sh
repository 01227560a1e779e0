#!/usr/bin/env bash
# Runs three nodes under a mix of loads, for the profile of benches/optimize.sh. The compiler treats code that does not run here as rare.
# Needs curl, openssl, and Debian's wrk, nghttp2-client and nginx-light.
# Usage: benches/train.sh PROGRAM    (--check only looks for the tools)
set -euo pipefail
. "$(dirname "$0")/three-nodes.sh"
. "$(dirname "$0")/samples.sh"
need wrk h2load nginx curl openssl
[ "$1" != --check ] || exit 0
program=$(realpath "$1")
raftgate() { "$program" --server "127.0.0.1:$ADMIN_PORT" --timeout 30s "$@"; }
mapfile -t browser < <(sed 's/^/-H/' "$(dirname "$0")/peers/browser.headers")
mapfile -t sdk < <(sed 's/^/-H/' "$(dirname "$0")/peers/sdk.headers")
cd "$work"
mkdir www
head -c 1K /dev/zero | tr '\0' x >www/small
head -c 1M /dev/urandom >www/large
head -c 256K www/large >www/large.js
large_json >www/large.json
chmod -R a+rX .
location="root $work/www; types { application/json json; } add_header Cache-Control max-age=60;
    location ~ /(large[.a-z]*)\$ { try_files /\$1 =404; } location / { return 200 $(<www/small); }"
start_nginx "server { listen 127.0.0.1:18590; $location }" "server { listen 127.0.0.1:18589 http2; $location
    location /two/Call { default_type application/grpc; add_trailer grpc-status 0; return 200 message; } }"

"$program" secrets new-key key >/dev/null
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -addext subjectAltName=DNS:a.test \
    -keyout tls-key.pem -out tls.pem 2>/dev/null
more_keys() {
    printf '%s\n' '[[listener]]' 'name = "tls"' "address = \"127.0.0.$1:18491\"" 'tls = true' '[secrets]' 'key_file = "key"'
    (($1 != 3)) || printf '%s\n' '[access_log]' 'path = "access.log"'
}
start_nodes "$program" $'workers = 1\nfiles.roots.www = "www"' more_keys
within 30 raftgate certificate set tls --cert tls.pem --key tls-key.pem --default

secret=0123456789abcdef0123456789abcdef
new_token token-key.pem
document() { printf -- '---\n{kind: %s, name: %s, spec: %s}\n' "$@"; }
# Usage: route NAME SERVICE [POLICY]
route() {
    [ -z "${3-}" ] || document Policy "$1" "{$3}"
    document Route "$1" "{policies: [${3:+$1}], rules: [{matches: [{path: {value: /$1/}}], backendRefs: [$2]}]}"
}
{
    document Service one '{endpoints: ["127.0.0.1:18590"]}'
    document Service two '{protocol: h2c, endpoints: ["127.0.0.1:18589"]}'
    document Service files '{files: {root: www}}'
    document Consumer caller "{apiKeys: [{name: a, key: $secret}]}"
    document Route files '{hostnames: [files.test], rules: [{backendRefs: [files]}]}'
    route two two
    route key one 'authentication: {apiKey: {}}, rateLimit: {requests: 10000000, per: 1s}'
    route token one "$token_policy, securityHeaders: {}, cors: {allowOrigins: ['https://a.test']}"
    route external one 'externalAuth: {backendRef: {name: one}}, intended: [auth-without-path]'
    route compressed one 'compression: {}'
    route cached one 'cache: {}'
    route script one 'script: {source: "function envoy_on_request(h) h:headers():replace([[x-b]], [[c]]) end"}'
    for number in {1..10000}; do route "r$number" one; done
} | raftgate apply --wait -f - >/dev/null

cat >routes.lua <<'LUA'
request = function() return wrk.format("GET", "/r" .. math.random(10000) .. "/a?b=c") end
LUA
cat >post.lua <<'LUA'
wrk.method = "POST"
wrk.body = string.rep("x", 65536)
LUA
cat >writes.lua <<'LUA'
local spec = '{"hostnames": ["w.test"], "rules": [{"matches": [{"path": {"value": "/%d"}}], "backendRefs": [{"name": "one"}]}]}'
request = function()
    return wrk.format("PUT", "/v1/routes/w" .. math.random(5000), {["Content-Type"] = "application/json"}, spec:format(math.random(1e9)))
end
LUA
# Fails unless nine tenths of the requests in a report of wrk or h2load succeeded, because refusals would train the wrong code.
mostly_succeeded() {
    awk '{ report = report $0 "\n" }
        /requests in/ { all = good = $1 }
        /Non-2xx/ { good -= $NF }
        /^status codes:/ { good = $3; all = $3 + $5 + $7 + $9 }
        END { if (good <= all * 0.9) { printf "%s", report; exit 1 } }' >&2
}
# Usage: load SECONDS ARGUMENT...
load() { wrk -t1 -c64 --timeout 30s -d"$1s" "${@:2}" | mostly_succeeded; }
load_http2() { h2load -t1 -c8 -m8 -D"$1" "${@:2}" | mostly_succeeded; }
# The third node writes an access log.
plain=http://127.0.0.1:$PROXY_PORT secure=https://127.0.0.2:18491 logged=https://127.0.0.3:18491
load 4 "$plain/r1/"
load 4 -s routes.lua "${browser[@]}" "$plain"
load 3 -s post.lua "$plain/r1/"
load 2 "$plain/two/"
load 2 -c1 "$plain/r2/"
load 2 -H 'Connection: close' "$plain/r2/"
load 3 "${browser[@]}" "$logged/r1/"
load 2 -c8 "$secure/r1/large"
load 2 -H 'Connection: close' "$secure/r1/"
load 2 -H "X-API-Key: $secret" "$secure/key/"
load 2 -H "Authorization: Bearer $token" -H 'Origin: https://a.test' "$secure/token/"
for coding in gzip zstd; do load 2 -H "Accept-Encoding: $coding" "$plain/compressed/large.json"; done
for name in external cached script; do load 2 "$plain/$name/"; done
load 2 -H 'Host: files.test' "$secure/small"
load_http2 3 "$plain/r1/"
load_http2 5 "${browser[@]}" "$secure"/r1/{1..500}
load_http2 2 "${browser[@]}" "$secure/r1/large.js"
load_http2 2 --h1 -m1 "${sdk[@]}" -d www/small "$secure/r1/"
load_http2 4 "${sdk[@]}" -d www/small "$plain"/two/{1..500}
load_http2 3 "${sdk[@]/json/grpc}" -H 'te: trailers' -d www/small "$plain/two/Call"
load_http2 3 "${browser[@]}" "$logged/r1/"
load_http2 2 -d www/large.json "$secure/two/"
wrk -t1 -c8 -d1s "$plain/none" >/dev/null
for node in 1 2 3; do
    load 6 -s writes.lua "http://127.0.0.$node:$ADMIN_PORT"
    load_http2 2 "http://127.0.0.$node:$ADMIN_PORT/v1/routes/r1"
done
load 3 -c1 -s writes.lua "http://127.0.0.1:$ADMIN_PORT"

# A process writes its counters when it exits.
kill "${node_pids[@]}"
for node in "${node_pids[@]}"; do wait "$node" || { cat node*.log >&2; exit 1; }; done
