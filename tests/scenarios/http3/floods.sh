# The growth of a node's memory during floods. The node has one worker, and is killed above 128 MiB.
FOUNDERS=1 TOP_KEYS='workers = 1'
start_all
create_group 128M

kibibytes() { awk '/^RssAnon/ {print $2}' "/proc/${node_pids[1]}/status"; }
# Usage: flood KIND MEBIBYTES. Requires that the memory grows by less.
flood() {
    kill -KILL "${node_pids[1]}"
    wait "${node_pids[1]}" || true
    start_node 1
    echo "${node_pids[1]}" > "$group/cgroup.procs"
    within 30 quic-go get /
    local before peak=0 now
    before=$(kibibytes)
    quic-go flood "$1" > flood.txt &
    local flooder=$!
    while now=$(kibibytes) && peak=$((now > peak ? now : peak)) && kill -0 $flooder 2> /dev/null; do
        is '2 raftgate' curl -fs --cacert a.pem --resolve a.test:443:127.0.1.1 https://a.test/
    done
    wait $flooder
    echo "result: $1: $(cat flood.txt); the memory grew by $(((peak - before) / 1024)) MiB"
    ((peak - before < $2 * 1024))
    within 30 quic-go get /
}
flood frame 8
flood incomplete 16
flood resets 8
flood forged 64
flood stalled 96
