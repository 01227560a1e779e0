#!/usr/bin/env bash
# Instructions in user mode that the proxy's worker spends on one GET, by valgrind. Compare programs of one profile. Needs valgrind, nginx and curl.
# Usage: [TAIL=QUERY] benches/instructions.sh PROGRAM...    (with TAIL, eight clients follow /v1/tail?QUERY)
# With BALANCING=JSON, the service has 100 endpoints and this `loadBalancing`. POLICY=limit, key, quota, script or jwt adds a policy, which needs openssl.
# With HTTP2=1, the client is h2load. With WRITES=1, it counts all threads of the node for one write of a route.
# With RECORDED=COUNT, it fails if the result is over 3% higher. PROFILE=DIRECTORY keeps the files for callgrind_annotate.
# RATE=N sends N requests per second. Timers and samples then add the same share on a slow machine as on a fast one.
# With CAPACITY=JSON, the service has this `capacity`.
# With BLOCKS=COUNT, that many other addresses are blocked.
# With NOT_FOUND=1, no route matches the requests.
# With TRIAL=1, a trial of the route runs in its last step, so that half of the requests get the change.
# POLICY=gzip compresses 20 KB of JSON, and POLICY=cache measures a hit of 1 KiB. The PROGRAM `haproxy` measures HAProxy, without a policy or with gzip.
# With TRACED=1, every request is traced and exported over HTTP, and the exporter's thread counts too. The PROGRAM `envoy` measures all threads of Envoy.
set -euo pipefail
. "$(dirname "$0")/three-nodes.sh"
. "$(dirname "$0")/samples.sh"
need_programs "$@"
need_positive RATE "${RATE:-1}"
need_positive RECORDED "${RECORDED-1}"
need valgrind nginx curl
requests=5000 response='return 200 ok;'
# Valgrind counts each byte of a `rep stosb` as an instruction, so glibc is made to clear and copy memory with vector instructions.
export GLIBC_TUNABLES=${GLIBC_TUNABLES-glibc.cpu.x86_rep_stosb_threshold=0x10000000:glibc.cpu.x86_rep_movsb_threshold=0x10000000}
secret=0123456789abcdef0123456789abcdef header=X-None:
case ${POLICY-} in
    '') ;;
    limit) policy='rateLimit: {requests: 10000000, per: 1s}' ;;
    quota) policy='authentication: {apiKey: {}}, quota: {limit: 1000000000}' header="X-API-Key: $secret" ;;
    key) policy='authentication: {apiKey: {}}' header="X-API-Key: $secret" ;;
    script) policy='script: {source: "function envoy_on_request(h) h:headers():replace([[x-b]], h:headers():get([[:path]])) end"}' ;;
    cache) policy='cache: {}' response="add_header Cache-Control max-age=3600; return 200 $(printf %01024d 0);" requests=1000 ;;
    gzip)
        policy='compression: {}' header='Accept-Encoding: gzip' requests=1000
        large_json >"$work/large.json"
        chmod a+x "$work"
        response="root $work; types { application/json json; } try_files /large.json =404;"
        ;;
    jwt)
        new_token "$work/key.pem"
        policy=$token_policy header="Authorization: Bearer $token"
        ;;
    *) echo "POLICY must be limit, key, quota, script, jwt, cache or gzip" >&2; exit 2 ;;
esac
[ -z "${WRITES-}" ] || requests=1000
start_nginx "server { listen 127.0.0.1:18570; $(printf 'listen 127.0.2.%s:18570; ' {1..100}) $response }
    server { listen 127.0.0.1:18569; client_max_body_size 0; return 200; }"
[ -z "${TRACED-}" ] || export OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:18569
counting=(valgrind --fair-sched=yes --tool=callgrind --separate-threads=yes --callgrind-out-file="$work/counts")
is_in_last_step() { grep -q '"step":3' <<<"$(curl -fs 127.0.0.1:18581/v1/trials)"; }
start_raftgate() {
    RAFTGATE_WORKERS=1 RAFTGATE_CLUSTER__INITIAL_MEMBERS='{1 = "127.0.0.1:18571"}' \
        "${counting[@]}" "$1" serve --node-id 1 --data-dir "$work/data" \
        --peer-address 127.0.0.1:18571 --admin-address 127.0.0.1:18581 --address 127.0.0.1:18591 2>"$work/log" & node=$! pids+=($!)
    curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null 127.0.0.1:18581/readyz/control
    "$1" --server 127.0.0.1:18581 --timeout 30s route set all --to 127.0.0.1:18570 ${NOT_FOUND:+--host other.test} --wait >/dev/null
    if [ -n "${BALANCING-}" ]; then
        echo "{kind: Service, name: all, spec: {loadBalancing: $BALANCING, endpoints: [$(printf '"127.0.2.%s:18570",' {1..100})]}}" |
            "$1" --server 127.0.0.1:18581 --timeout 30s apply -f - --wait >/dev/null
    fi
    if [ -n "${CAPACITY-}" ]; then
        echo "{kind: Service, name: all, spec: {capacity: $CAPACITY, endpoints: ['127.0.0.1:18570']}}" |
            "$1" --server 127.0.0.1:18581 --timeout 30s apply -f - --wait >/dev/null
    fi
    if [ -n "${POLICY-}" ]; then
        printf '%s\n' "{kind: Consumer, name: c, spec: {apiKeys: [{name: a, key: $secret}]}}" --- "{kind: Policy, name: p, spec: {listeners: ['*'], $policy}}" |
            "$1" --server 127.0.0.1:18581 --timeout 30s apply -f - --wait >/dev/null
    fi
    if [ -n "${BLOCKS-}" ]; then
        seq "$BLOCKS" | awk '{ print 11 + $1 % 100 "." int($1 / 25600) "." int($1 / 100) % 256 ".1" }' |
            "$1" --server 127.0.0.1:18581 --timeout 30s block --file - --wait >/dev/null
    fi
    if [ -n "${TRIAL-}" ]; then
        echo "{kind: Route, name: all, spec: {rules: [{name: tried, backendRefs: [{name: all}]}]}}" |
            "$1" --server 127.0.0.1:18581 --timeout 30s apply -f - --trial=2m --slow-after 20s --detach >/dev/null
        within 70 is_in_last_step
    fi
    for _ in ${TAIL+1 2 3 4 5 6 7 8}; do
        curl -fsN "127.0.0.1:18581/v1/tail?$TAIL" >/dev/null & pids+=($!)
    done
}
start_haproxy() {
    [ "${POLICY:-gzip}" = gzip ] || { echo "HAProxy is measured only without a policy, or with gzip" >&2; exit 2; }
    haproxy_configuration 18591 18570 "${POLICY:+compression algo gzip}" >"$work/haproxy.cfg"
    "${counting[@]}" haproxy -db -f "$work/haproxy.cfg" 2>"$work/log" & node=$! pids+=($!)
    within 60 curl -fs 127.0.0.1:18591
}
start_envoy() {
    [ -z "${POLICY-}" ] || { echo "Envoy is measured only without a policy" >&2; exit 2; }
    local type='"@type": type.googleapis.com/envoy' tracing='' clusters='' port
    [ -z "${TRACED-}" ] || tracing="tracing: {provider: {name: otlp, typed_config: {$type.config.trace.v3.OpenTelemetryConfig,
        http_service: {http_uri: {uri: 'http://127.0.0.1:18569/v1/traces', cluster: '18569', timeout: 10s}}}}, spawn_upstream_span: true},"
    for port in 18569 18570; do
        clusters+="{name: '$port', load_assignment: {cluster_name: '$port',
            endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: $port}}}}]}]}},"
    done
    # By default, Envoy sends a message for every five spans.
    echo "{layered_runtime: {layers: [{name: batches, static_layer: {tracing.opentelemetry.min_flush_spans: 100}}]},
        static_resources: {clusters: [$clusters], listeners: [{address: {socket_address: {address: 127.0.0.1, port_value: 18591}},
        filter_chains: [{filters: [{name: http, typed_config: {$type.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager,
        stat_prefix: all, $tracing http_filters: [{name: router, typed_config: {$type.extensions.filters.http.router.v3.Router}}],
        route_config: {virtual_hosts: [{name: all, domains: ['*'], routes: [{match: {prefix: /}, route: {cluster: '18570'}}]}]}}}]}]}]}}" >"$work/envoy.yaml"
    "${counting[@]}" "$1" --concurrency 1 --disable-hot-restart -l error -c "$work/envoy.yaml" 2>"$work/log" & node=$! pids+=($!)
    within 300 curl -fs 127.0.0.1:18591
}
# Usage: send COUNT. Prints the size of all bodies.
send() {
    if [ -n "${WRITES-}" ]; then
        awk -v count="$1" -v run="$EPOCHSECONDS" 'BEGIN {
            for (i = 1; i <= count; i++) {
                printf "%sfail\nrequest PUT\nurl 127.0.0.1:18581/v1/routes/r%d\n", (i > 1 ? "next\n" : ""), i
                printf "json {\"rules\":[{\"matches\":[{\"path\":{\"value\":\"/%d-%d\"}}],\"backendRefs\":[{\"name\":\"all\"}]}]}\n", i, run
            }
        }' | curl -s ${RATE:+--rate "$RATE/s"} --fail-early -K - | wc -c
    elif [ -n "${NOT_FOUND-}" ]; then
        curl -s ${RATE:+--rate "$RATE/s"} "127.0.0.1:18591/[1-$1]" | wc -c
    elif [ -n "${HTTP2-}" ]; then
        h2load ${RATE:+--rps "$RATE"} -n "$1" -H "${header/%:/: 1}" http://127.0.0.1:18591/1 |
            awk -v count="$1" '/^status codes:/ && $3 != count { exit 1 } /^traffic:/ { gsub(/[()]/, ""); print $(NF - 1) }'
    else
        curl -fs ${RATE:+--rate "$RATE/s"} -H "$header" "127.0.0.1:18591/[1-$1]" | wc -c
    fi
}
for program in "${programs[@]}"; do
    rm -rf "$work/data" "$work"/counts*
    case ${program##*/} in
        haproxy) start_haproxy ;;
        envoy) start_envoy "$program" ;;
        *) start_raftgate "$program" ;;
    esac
    send 1000 >/dev/null
    callgrind_control --zero "$node" >/dev/null 2>&1
    started=$SECONDS
    bytes=$(send $requests)
    if [ -n "${RATE-}" ] && (((SECONDS - started - 1) * RATE > requests * 5 / 4)); then
        echo "this machine cannot keep $RATE requests per second under valgrind; stop other work, or lower RATE" >&2
        exit 1
    fi
    callgrind_control --dump "$node" >/dev/null 2>&1
    # HAProxy has only one thread.
    mapfile -t threads < <(grep -lE 'raftgate(::|_)(proxy::(exchange|connection)|observe::otlp::(spans|export))::' "$work"/counts.1-* || echo "$work/counts.1-01")
    [[ -z ${WRITES-} && ${program##*/} != envoy ]] || threads=("$work"/counts.1-*)
    [ -z "${PROFILE-}" ] || install -D -t "$PROFILE" "${threads[@]}"
    count=$(awk -v requests=$requests '/^totals: / { sum += $2 } END { printf "%d", sum / requests }' "${threads[@]}")
    echo "$program: $count, for a body of $((bytes / requests)) bytes"
    ((count * 100 <= ${RECORDED:-$count} * 103)) || { echo "that is over 3% more than the recorded $RECORDED" >&2; exit 1; }
    kill "$node"
    wait "$node" || true
done
