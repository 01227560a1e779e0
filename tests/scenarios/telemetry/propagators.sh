# An instrumented Python client, the gateway and two instrumented services give one trace with each propagator.
python3 "$SUPPORT/receiver.py" 2>receiver.log &
write_node 1
found() { trees <spans.json; }
for propagator in tracecontext b3 b3multi jaeger; do
    export OTEL_PROPAGATORS=$propagator
    start_applications
    OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4318 start_node 1
    await_nodes 1
    put_routes
    : >spans.json
    call_shop
    within 30 is "$TREE" found
    is 1 jq -s 'map(.trace) | unique | length' spans.json
    echo "result: $propagator: $(found)"
    stop_node
    kill "${applications[@]}"
    wait "${applications[@]}" || true
done
