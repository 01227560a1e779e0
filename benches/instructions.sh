#!/usr/bin/env bash
# Instructions in user mode that the proxy's worker spends on one GET, by valgrind. Compare programs of one profile. Needs valgrind, nginx and curl.
# Usage: [TAIL=QUERY] benches/instructions.sh PROGRAM...    (with TAIL, eight clients follow /v1/tail?QUERY)
# With BALANCING=JSON, the service has 100 endpoints and this `loadBalancing`. POLICY=limit, key, script or jwt adds a policy, which needs openssl.
set -euo pipefail
. "$(dirname "$0")/three-nodes.sh"
need valgrind nginx curl
requests=5000
encoded() { basenc --base64url -w0 | tr -d =; }
secret=0123456789abcdef0123456789abcdef header=X-None:
case ${POLICY-} in
    '') ;;
    limit) policy='rateLimit: {requests: 10000000, per: 1s}' ;;
    key) policy='authentication: {apiKey: {}}' header="X-API-Key: $secret" ;;
    script) policy='script: {source: "function envoy_on_request(h) h:headers():replace([[x-b]], h:headers():get([[:path]])) end"}' ;;
    jwt)
        modulus=$(openssl genrsa 2048 | tee "$work/key.pem" | openssl rsa -noout -modulus | cut -d= -f2 | basenc --base16 -d | encoded)
        policy="authentication: {jwt: [{issuer: login, audiences: [orders], keys: {keys: [{kty: RSA, n: $modulus, e: AQAB}]}}]}"
        text=$(echo '{"alg":"RS256"}' | encoded).$(echo '{"iss":"login","aud":"orders","sub":"a","exp":9999999999}' | encoded)
        header="Authorization: Bearer $text.$(printf %s "$text" | openssl dgst -sha256 -sign "$work/key.pem" | encoded)"
        ;;
    *) echo "POLICY must be limit, key, script or jwt" >&2; exit 2 ;;
esac
start_nginx "server { listen 127.0.0.1:18570; $(printf 'listen 127.0.2.%s:18570; ' {1..100}) return 200 ok; }"
for program in "$@"; do
    rm -rf "$work/data" "$work"/counts*
    RAFTGATE_WORKERS=1 RAFTGATE_CLUSTER__INITIAL_MEMBERS='{1 = "127.0.0.1:18571"}' \
        valgrind --fair-sched=yes --tool=callgrind --separate-threads=yes --callgrind-out-file="$work/counts" "$program" serve --node-id 1 --data-dir "$work/data" \
        --peer-address 127.0.0.1:18571 --admin-address 127.0.0.1:18581 --address 127.0.0.1:18591 2>"$work/log" & node=$! pids+=($!)
    curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null 127.0.0.1:18581/readyz/control
    "$program" --server 127.0.0.1:18581 --timeout 30s route set all --to 127.0.0.1:18570 --wait >/dev/null
    if [ -n "${BALANCING-}" ]; then
        echo "{kind: Service, name: all, spec: {loadBalancing: $BALANCING, endpoints: [$(printf '"127.0.2.%s:18570",' {1..100})]}}" |
            "$program" --server 127.0.0.1:18581 --timeout 30s apply -f - --wait >/dev/null
    fi
    if [ -n "${POLICY-}" ]; then
        printf '%s\n' "{kind: Consumer, name: c, spec: {apiKeys: [{name: a, key: $secret}]}}" --- "{kind: Policy, name: p, spec: {listeners: ['*'], $policy}}" |
            "$program" --server 127.0.0.1:18581 --timeout 30s apply -f - --wait >/dev/null
    fi
    for _ in ${TAIL+1 2 3 4 5 6 7 8}; do
        curl -fsN "127.0.0.1:18581/v1/tail?$TAIL" >/dev/null & pids+=($!)
    done
    curl -fs -H "$header" '127.0.0.1:18591/[1-1000]' >/dev/null
    callgrind_control --zero "$node" >/dev/null 2>&1
    curl -fs -H "$header" "127.0.0.1:18591/[1-$requests]" >/dev/null
    callgrind_control --dump "$node" >/dev/null 2>&1
    worker=$(grep -lE 'raftgate(::|_)proxy::exchange::' "$work"/counts.1-*)
    echo "$program: $(($(sed -n 's/^totals: //p' "$worker") / requests))"
    kill "$node"
    wait "$node"
done
