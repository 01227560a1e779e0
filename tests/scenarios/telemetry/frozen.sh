# With the collector frozen for five minutes, requests are as fast as before, and the node's memory stops growing.
start_jaeger
LISTENER_KEYS=$'[tracing]\notlp_endpoint = "http://127.0.0.1:4317"\nsignals = ["traces", "logs", "metrics"]' write_node 1
start_node 1
await_nodes 1
put Policy ok "{listeners: ['*'], respond: {statusCode: 200}}"
put Route all '{rules: [{backendRefs: []}]}'
path=$(printf %08000d 0)
memory() { awk '/VmRSS/ { print int($2 / 1024) }' "/proc/${node_pids[1]}/status"; }
# Usage: load SECONDS. Sends 200 requests per second, and prints the median and the longest time in milliseconds.
load() {
    curl -fsS --fail-early --rate 200/s -w '%{time_total}\n' "127.0.1.1:8081/$path/[1-$(($1 * 200))]" | sort -n |
        awk '{ times[NR] = $1 * 1000 } END { printf "median %.1f ms, longest %.0f ms", times[int(NR / 2)], times[NR] }'
}
echo "result: before: $(load 5), $(memory) MiB"
kill -STOP "$JAEGER"
echo "result: the first minute: $(load 60), $(memory) MiB"
full=$(memory)
echo "result: four more minutes: $(load 240), $(memory) MiB"
(($(memory) < full + 16))
prints 'no response within' raftgate status
kill -CONT "$JAEGER"
within 180 raftgate status --check
curl -s "$RAFTGATE_SERVER/metrics" | sed -n 's/^raftgate_spans_total/result: &/p'
