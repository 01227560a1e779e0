# Functions for the scenarios of traces and logs.
set -euo pipefail
export FOUNDERS=1 PYTHONPATH=$TOOLS/telemetry PYTHONDONTWRITEBYTECODE=1 RAFTGATE_SERVER=127.0.1.1:9081
. "$TOP/tests/cluster.sh"
ip link set lo up
# The spans of one request to /flaky, as nested names of services: an authorization call, and two attempts.
export TREE='client(raftgate(raftgate(auth) raftgate(shop) raftgate(shop)))'

# Usage: instrumented NAME ARGUMENT... Runs Python with OpenTelemetry's automatic instrumentation.
instrumented() {
    OTEL_SERVICE_NAME=$1 OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4318 OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf \
        OTEL_BSP_SCHEDULE_DELAY=100 OTEL_METRICS_EXPORTER=none OTEL_LOGS_EXPORTER=none \
        exec python3 "$TOOLS/telemetry/bin/opentelemetry-instrument" python3 "${@:2}"
}

# Starts the backend and the authorization service, and sets `applications` to their processes.
start_applications() {
    applications=()
    instrumented shop "$SUPPORT/application.py" 9001 2>>shop.log & applications+=($!)
    instrumented auth "$SUPPORT/application.py" 9002 2>>auth.log & applications+=($!)
    for port in 9001 9002; do within 60 bash -c ": </dev/tcp/127.0.0.1/$port"; done
}

put_routes() {
    put Service shop '{endpoints: [127.0.0.1:9001]}'
    put Service auth '{endpoints: [127.0.0.1:9002]}'
    put Policy login '{externalAuth: {backendRef: {name: auth}, http: {path: /check}}}'
    put Route shop '{policies: [login], rules: [{retry: {codes: [503], attempts: 1}, backendRefs: [shop]}]}'
}

call_shop() { (instrumented client -c 'import requests; requests.get("http://127.0.1.1:8081/flaky").raise_for_status()'); }

# Reads spans with `service`, `id`, `parent` and `start`, and prints the tree of each root.
trees() {
    jq -rs '. as $all | def tree: . as $own | [$all[] | select(.parent == $own.id)] | sort_by(.start) | map(tree)
        | $own.service + if length > 0 then "(" + join(" ") + ")" else "" end; .[] | select(.parent == "") | tree'
}

stop_node() {
    kill "${node_pids[1]}"
    wait "${node_pids[1]}"
}

# Usage: start_jaeger. It has OpenTelemetry's OTLP receiver twice: on the usual ports, and with mutual TLS on 5317 and 5318.
start_jaeger() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.pem -subj /CN=ca 2>/dev/null
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=both \
        -CA ca.pem -CAkey ca.key -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:false 2>/dev/null
    local tls='tls: {cert_file: cert.pem, key_file: key.pem, client_ca_file: ca.pem}'
    cat >jaeger.yaml <<END
service:
  extensions: [jaeger_storage, jaeger_query]
  telemetry: {metrics: {level: none}}
  pipelines:
    traces: {receivers: [otlp, otlp/tls], exporters: [jaeger_storage_exporter]}
    metrics: {receivers: [otlp, otlp/tls], exporters: [prometheus]}
    logs: {receivers: [otlp, otlp/tls], exporters: [debug]}
extensions:
  jaeger_storage: {backends: {memory: {memory: {max_traces: 1000}}}}
  jaeger_query: {storage: {traces: memory}, http: {endpoint: "127.0.0.1:16686"}, grpc: {endpoint: "127.0.0.1:16685"}}
receivers:
  otlp: {protocols: {grpc: {endpoint: "127.0.0.1:4317"}, http: {endpoint: "127.0.0.1:4318"}}}
  otlp/tls: {protocols: {grpc: {endpoint: "127.0.0.1:5317", $tls}, http: {endpoint: "127.0.0.1:5318", $tls}}}
exporters:
  jaeger_storage_exporter: {trace_storage: memory}
  prometheus: {endpoint: "127.0.0.1:8889"}
  debug: {verbosity: detailed}
END
    OTEL_TRACES_SAMPLER=always_off jaeger --config jaeger.yaml >jaeger.log 2>&1 &
    export JAEGER=$!
    within 60 grep -q 'Everything is ready' jaeger.log
}
