# Debian's keepalived with the printed configuration, in three network namespaces.
leave_first_process
ip link add nodes type bridge
ip address add 10.78.0.254/24 dev nodes
ip address add fd78::fe/64 dev nodes nodad
ip link set nodes up
python3 -m http.server --bind 10.78.0.254 4000 > /dev/null 2>&1 &
machines=()
on() { nsenter --net --target "${machines[$1]}" "${@:2}"; }
start() {
    nsenter --net --target "${machines[$1]}" raftgate serve --config "node$1.toml" 2>> "node$1.log" &
    node_pids[$1]=$!
}
configure() {
    for address in 10.78.0.100/24 10.78.0.101/32 fd78::200/64; do on "$1" raftgate keepalived $address --config "node$1.toml"; done
}
for n in 1 2 3; do
    unshare --net sleep 1000 &
    machines[n]=$!
    within 10 is sleep cat "/proc/$!/comm"
    ip link add "port$n" master nodes up type veth peer name eth0 netns $!
    on $n sh -ec "ip address add 10.78.0.$n/24 dev eth0; ip address add fd78::$n/64 dev eth0 nodad; ip link set eth0 up; ip link set lo up"
    SUBNET=10.78.0 NODE_HOST=0.0.0.0 ALLOWED_PORTS='' TOP_KEYS=$'insecure = true\nshutdown_delay = "5s"' write_node $n
    sed -i 's/0.0.0.0:8081/[::]:8081/' "node$n.toml"
    start $n
    configure $n > "keepalived$n.conf"
    on $n keepalived --dont-fork --log-console --no-syslog --vrrp --use-file "$PWD/keepalived$n.conf" \
        --pid "$PWD/$n.pid" --vrrp_pid "$PWD/vrrp$n.pid" 2> "keepalived$n.log" &
done
within 30 raftgate --server 10.78.0.1:9081 route set web --to 10.78.0.254:4000 --wait
page() { curl -fsS --connect-timeout 0.3 -o /dev/null http://10.78.0.100:8081/; }
holder() { curl -fsS --connect-timeout 0.3 http://10.78.0.100:9081/v1/cluster | jq -e .nodeId; }
takeovers() { cat keepalived?.log | grep -c 'raftgate_100) Entering MASTER'; }
has_moved() { local new; new=$(holder) && [ "$new" != "$old" ]; }
holders() { for n in 1 2 3; do on $n ip address; done | grep -c 10.78.0.100; }
within 20 page
within 10 is 1 holders
is '' sed -n '/: Line /p' keepalived1.log

# A node that has an address does not send from it, and prints the same configuration.
for address in 10.78.0.101 '[fd78::200]'; do within 20 curl -gfsS --connect-timeout 0.3 -o /dev/null "http://$address:8081/"; done
for n in 1 2 3; do
    prints "src fd78::$n " on $n ip route get fd78::2fe
    configure $n | cmp - "keepalived$n.conf"
    for own in "10.78.0.$n/24" "fd78::$n/64"; do
        prints 'would take it away' on $n raftgate keepalived "$own" --config "node$n.toml"
    done
done

# Usage: outage NAME COMMAND...
outage() {
    local start=${EPOCHREALTIME/./}
    "${@:2}"
    within 20 has_moved
    page
    echo "result: $1: served again after $(((${EPOCHREALTIME/./} - start) / 1000)) ms"
}

old=$(holder) before=$(takeovers)
for _ in {1..10}; do
    node_pids[old]=$(raftgate restart --unsupervised --config "node$old.toml" | sed -n 's/.*process \([0-9]*\).*/\1/p')
    page
done
is "$before" takeovers

kill "${node_pids[old]}"
within 20 has_moved
curl -fsS -o /dev/null "http://10.78.0.$old:8081/"
within 20 prints "stopped node=$old" cat "node$old.log"
within 20 test ! -e "/proc/${node_pids[old]}/fd/0"
start "$old"
SUBNET=10.78.0 await_nodes "$old"

old=$(holder)
outage 'cut off' ip link set "port$old" nomaster
old=$(holder)
outage 'killed, with one node left' kill -KILL "${node_pids[old]}"
