# Fills all budgets of a node with two workers at once, over each protocol. The kernel kills the node above 256 MiB.
FOUNDERS=1 TOP_KEYS='workers = 2' ALLOWED_PORTS='443, 5000, 5001'
ulimit -n "$(ulimit -Hn)"
create_group 256M
# The node reads its limit when it starts.
start_node() {
    (echo $BASHPID > "$group/cgroup.procs" && exec raftgate serve --config node1.toml 2>> node1.log) &
    node_pids[1]=$!
}
start_all
quic-go backend &

backend='endpoints: ["127.0.0.1:4001"]'
put Service app "{$backend}"
put Service buffered "{$backend, buffering: {requests: true}}"
put Service waiting '{endpoints: [], waitForEndpoint: 1m}'
put Service tcp "{$backend, protocol: tcp}"
put Service udp '{endpoints: ["127.0.0.1:4002"], protocol: udp}'
put Policy cached '{cache: {defaultTtl: 1h}}'
put Policy token '{rateLimit: {requests: 1000000, per: 1h, by: [consumer]},
    authentication: {jwt: [{issuer: "https://a.test", audiences: [a], secret: 0123456789abcdef0123456789abcdef}]}}'
put Policy script '{script: {maxBody: 2MiB, source: "function envoy_on_request(h) h:body() end"}}'
put Policy states '{script: {source: "local kept = {} function envoy_on_request(h) table.insert(kept, string.rep([[a]], 9999) .. #kept) end"}}'
for name in cached token script states; do
    put Route $name "{policies: [$name], rules: [{matches: [{path: {value: /$name}}], backendRefs: [app]}]}"
done
for name in buffered waiting; do put Route $name "{rules: [{matches: [{path: {value: /$name}}], backendRefs: [$name]}]}"; done
put Route matched '{rules: [{matches: [{path: {value: /matched}, body: [{field: model, value: large}]}], backendRefs: [app]}]}'
put Route all '{rules: [{backendRefs: [app]}]}'
put Listener tcp '{port: 5000, protocol: TCP}'
put TCPRoute tcp '{listeners: [tcp], rules: [{backendRefs: [tcp]}]}'
put Listener udp '{port: 5001, protocol: UDP}'
put UDPRoute udp '{listeners: [udp], rules: [{backendRefs: [udp]}]}'
# The admin API needs a large response.
for number in $(seq 8); do
    put Policy "large$number" "{script: {source: \"function envoy_on_request(h) end --$(printf %060000d 0)\"}}"
done > /dev/null

python3 "$SUPPORT/stalls.py" &
(sleep 15 && quic-go flood stalled > /dev/null) &
quic-go fill 45s > fill.txt &
filler=$! peak=0
while kill -0 $filler 2> /dev/null; do
    now=$(awk '/^RssAnon/ {print $2}' "/proc/${node_pids[1]}/status")
    peak=$((now > peak ? now : peak))
    sleep 0.1
done
echo "result: $(cat fill.txt)"
echo "result: the node had up to $((peak / 1024)) MiB"
kill -0 "${node_pids[1]}"
wait $filler
for result in '/cached/\* 200' '/token 200' '/states 200' '/matched 503' '/unread 200'; do
    grep -q "$result" fill.txt
done
echo "result: it closed $(metric 'raftgate_connections_ended_total{reason="memory"}') connections and streams"
prints 'because memory was short' raftgate status
within 30 quic-go get /
