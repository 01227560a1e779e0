# With quic-go: transfers, changes and a drain under load, a long silence, and a crash.
TOP_KEYS='workers = 2'
start_all
is "$(curl -fs http://127.0.0.1:4000/download/100 | sha256sum | cut -d ' ' -f 1) yes" quic-go transfer 100
# The client's idle timeout is 30 s, and it sends nothing by itself.
quic-go get /after/45000 > late.txt &
late=$!

# Usage: under_load COMMAND... The clients use node 2 only while node 1 refuses them.
under_load() {
    local before
    before=$(metric 'raftgate_tls_handshakes_total{kind="quic"}')
    quic-go load /after/20 8 > load.txt &
    local load=$!
    within 10 bash -c "(( \$(curl -fs $RAFTGATE_SERVER/metrics | awk '/kind=\"quic/ {print \$2}') >= ${before:-0} + 8 ))"
    "$@"
    kill -INT $load
    wait $load
    echo "result: during $1, $(cat load.txt)"
}
changes() { for number in $(seq 100); do listen "idleTimeout: $((600 + number))s" > /dev/null; sleep 0.2; done; }
under_load changes
wait $late
is late cat late.txt

drain() { kill "${node_pids[1]}"; wait "${node_pids[1]}"; sleep 1; }
under_load drain
start_node 1
within 30 quic-go get /

# The restarted node ends the connections of its former process, whose clients would otherwise wait for 30 s.
quic-go pause > paused.txt &
paused=$!
within 10 prints connected cat paused.txt
kill -KILL "${node_pids[1]}"
start_node 1
within 30 quic-go get /
kill -INT $paused
wait $paused
prints 'stateless reset' cat paused.txt
