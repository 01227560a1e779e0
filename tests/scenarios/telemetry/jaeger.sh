# Jaeger gets traces, logs and metrics over each transport, and shows a retried request as one trace.
start_jaeger
start_applications
latest() { curl -fs '127.0.0.1:16686/api/traces?service=client&limit=9' | jq '.data | max_by(.spans[0].startTime)'; }
found() {
    latest | jq '.processes as $all | .spans[] | select(any(.tags[]; .value == "client" or .value == "server"))
        | {service: $all[.processID].serviceName, id: .spanID, parent: (.references[0].spanID // ""), start: .startTime}' | trees
}
has_traces() { is "$1" jq '.data | length' <(curl -fs '127.0.0.1:16686/api/traces?service=client'); }
tls=$'ca = "ca.pem"\ncert = "cert.pem"\nkey = "key.pem"\ngzip = true'
count=0
for collector in "http://127.0.0.1:4317 grpc" "http://127.0.0.1:4318 http/protobuf" "https://localhost:5317 grpc" "https://localhost:5318 http/protobuf"; do
    keys="otlp_endpoint = '${collector% *}'"$'\n'"protocol = '${collector#* }'"$'\nsignals = ["traces", "logs", "metrics"]\nmetrics_interval = "1s"'
    [[ $collector = http:* ]] || keys+=$'\n'$tls
    LISTENER_KEYS=$'[tracing]\n'$keys write_node 1
    start_node 1
    await_nodes 1
    put_routes
    call_shop
    within 30 has_traces $((count += 1))
    within 30 is "$TREE" found
    within 30 grep -q "Trace ID: $(latest | jq -r .traceID)" jaeger.log
    within 30 prints 'raftgate_pushed_points_total{result="exported"}' curl -s "$RAFTGATE_SERVER/metrics"
    within 30 prints 'raftgate_requests_total{code="200"' curl -s 127.0.0.1:8889/metrics
    raftgate status --check
    echo "result: $collector: $(found)"
    stop_node
done
latest | jq -r '(.spans | map(.startTime) | min) as $start | .processes as $all | .spans | sort_by(.startTime)[]
    | "result: +\((.startTime - $start) / 1000 | floor) ms, \(.duration / 1000 | floor) ms, \($all[.processID].serviceName): \(.operationName)"
    + (if any(.tags[]; .key == "error") then " (error)" else "" end) + (.warnings // [] | join(" "))'

# Each wrong setting has its cause in `status`.
while IFS='|' read -r keys cause; do
    LISTENER_KEYS=$'[tracing]\n'${keys//;/$'\n'} write_node 1
    start_node 1
    await_nodes 1
    within 30 curl -fs 127.0.1.1:8081/a
    within 30 prints "$cause" raftgate status
    echo "result: $keys: $(raftgate status | grep -o 'cannot export.*')"
    stop_node
done <<'END'
otlp_endpoint = "http://127.0.0.1:4318"|needs the protocol http/protobuf
otlp_endpoint = "http://127.0.0.1:4317/v1/traces"|needs the protocol grpc
otlp_endpoint = "http://127.0.0.1:4318/other"|404
otlp_endpoint = "http://127.0.0.1:16686/ui"|a web page
otlp_endpoint = "https://127.0.0.1:4317"|TLS has failed
otlp_endpoint = "https://localhost:5317"|UnknownIssuer
otlp_endpoint = "https://localhost:5318/v1/traces";ca = "ca.pem"|cannot export
END
