# Upgrades three voters and two learners under load, and checks that no request fails and that every admin credential keeps
# its rights. Then an ephemeral node joins and leaves. Needs curl, haproxy, jq and python3.
# Node N listens on 127.0.1.N, and `./old` and `./new` are the two programs. Nodes restart in place.
# Nodes 1 to 3 are voters, 4 and 5 are learners, and 6 is ephemeral.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND"' ERR
. "$TOP/tests/cluster.sh"
leave_first_process
ip link set lo up
ln -s "${OLD:?set it to the earlier program}" old
ln -s "$PROGRAM" new
SERVERS=127.0.1.1:9081,127.0.1.2:9081,127.0.1.3:9081
NODES=(1 2 3 4 5)
FIRST_EPHEMERAL_ID=4294967296
CLIENTS=(get-new get-reused post-new post-reused writes)
declare -a client_pids

# Usage: ctl old|new ARGUMENT...
ctl() { RAFTGATE_SERVER=$SERVERS RAFTGATE_CA=certs/ca.pem RAFTGATE_TOKEN=full-secret "./$1" "${@:2}"; }

# Usage: admin NODE PATH [CURL_OPTION...]
admin() { curl -fsS -m 10 --cacert certs/ca.pem -H 'Authorization: Bearer full-secret' "https://127.0.1.$1:9081$2" "${@:3}"; }

# Usage: has_level NODE LEVEL
has_level() { admin "$1" /v1/cluster | jq -e ".featureLevel == $2"; }

# Usage: agrees NODE ID... Checks that the node lists exactly these members, all reachable and with its own digest.
agrees() {
    admin "$1" /v1/cluster | jq -e '.digest as $digest | .diverged == null
        and [.members[].id] == $ARGS.positional
        and [.members[] | select(.role == "voter") | .id] == [1, 2, 3]
        and all(.members[]; .reachable and .diverged == null and .digest == $digest)' --jsonargs "${@:2}"
}

# Usage: is_live_on ID... Checks that a write becomes live on exactly these members.
is_live_on() {
    admin 1 '/v1/services/probe?wait=live' -X PUT -H 'Content-Type: application/json' \
        -d "{\"endpoints\": [{\"address\": \"127.0.0.1:$((10000 + RANDOM))\"}]}" |
        jq -e '.live and [.members[] | select(.live) | .id] == $ARGS.positional' --jsonargs "$@"
}

# Usage: has_routes NODE. Checks that the node's own state has exactly the routes in the file `routes`.
has_routes() { admin "$1" '/v1/config?consistency=local' | jq -r '.items[] | select(.kind == "Route") | .name' | sort | diff routes -; }

# Checks that HAProxy sends requests to all numbered nodes.
all_are_up() { test "$(curl -fs 'http://127.0.0.1:8404/;csv' | grep -cE '^raftgate,node.*,UP,')" = ${#NODES[@]}; }

# Usage: has_lines FILE COUNT
has_lines() { (($(wc -l < "$1") >= $2)); }

# Waits until every client has made more requests, so that each stage is known to have had traffic.
await_traffic() {
    local client
    for client in "${CLIENTS[@]}"; do
        within 60 has_lines "$client.outcomes" $(($(wc -l < "$client.outcomes") + 6))
    done
}

# Creates routes and prints each outcome.
write_routes() {
    local count=0 output
    until test -e stop; do
        count=$((count + 1))
        if output=$(ctl new route set "route-$count" --path "/route/$count" --to echo 2>&1); then
            echo "ok route-$count"
        else
            echo "failed $(date -u +%T.%3N) route-$count: ${output//$'\n'/ }"
        fi
    done
}

# Usage: check_rights STAGE NODE... Compares the statuses at these nodes with those of the old cluster.
check_rights() {
    local n
    for n in "${@:2}"; do
        within 30 admin "$n" /readyz/control
        python3 "$SUPPORT/rights.py" "127.0.1.$n" > "$1-$n.rights"
        diff -U0 old-1.rights "$1-$n.rights" >> differences.log || true
    done
}

upgrade_node() {
    local leader output
    leader=$(admin "$1" /v1/cluster | jq .leader)
    ln -sfn new "program$1"
    echo "result: node $1 restarts in place while node $leader leads"
    output=$(./new restart --unsupervised --config "node$1.toml")
    grep -F "$(./new --version | cut -d' ' -f2)" <<< "$output"
    node_pids[$1]=$(grep -oP 'restarted: process \K\d+' <<< "$output")
    within 30 admin "$1" /readyz
    within 30 all_are_up
    within 30 is_live_on "${NODES[@]}"
    await_traffic
}

# A new cluster starts at the newest feature level.
./new serve --data-dir single 2> single.out &
within 30 curl -fs http://127.0.0.1:9081/readyz/control
newest_level=$(curl -fs http://127.0.0.1:9081/v1/cluster | jq -e .featureLevel)
kill $!
wait $!

./old certs ca
./old certs client operator
./old certs ca --dir other-certs
./old certs client operator --dir other-certs
for n in "${NODES[@]}"; do
    ln -s old "program$n"
    ./old certs node "$n" --host "127.0.1.$n"
    files="cert = 'certs/node$n.pem', key = 'certs/node$n-key.pem'"
    TOP_KEYS='shutdown_delay = "3s"' CLUSTER_KEYS="tls = { ca = 'certs/ca.pem', $files }" LISTENER_KEYS='proxy_protocol = true' \
        ADMIN_KEYS="tls = { $files, client_ca = 'certs/ca.pem' }
tokens = [
    { name = 'full', token = 'full-secret' },
    { name = 'admin', token = 'admin-secret', role = 'admin' },
    { name = 'orders', token = 'orders-secret', role = 'endpoints', services = ['orders'] },
]" write_node "$n"
done
sha256sum node?.toml certs/* > files.sha256
for n in 1 2 3; do start_node $n ./program$n; done
for n in 1 2 3; do within 30 admin $n /readyz/control; done
for n in 4 5; do
    start_node $n ./program$n
    within 30 admin $n /readyz/control
done
old_level=$(admin 1 /v1/cluster | jq -e .featureLevel)
((old_level <= newest_level))

python3 "$SUPPORT/traffic.py" backend 2> backend.log &
within 20 curl -fs http://127.0.0.1:9001/
ctl old route set echo --path /echo --to 127.0.0.1:9001 --wait
for service in orders billing; do
    ctl old apply --wait -f - <<< "{kind: Service, name: $service, spec: {endpoints: []}}"
done

# This is the configuration of docs/operate/load-balancer.md, but without retries, which would hide a refused connection.
cat > haproxy.cfg <<END
defaults
    mode tcp
    timeout connect 1s
    timeout client 10m
    timeout server 10m
    retries 0
listen raftgate
    bind 127.0.0.1:8080
    option httpchk GET /readyz
    default-server check port 9081 check-ssl ca-file certs/ca.pem inter 1s fall 2 send-proxy-v2
    server node1 127.0.1.1:8081
    server node2 127.0.1.2:8081
    server node3 127.0.1.3:8081
    server node4 127.0.1.4:8081
    server node5 127.0.1.5:8081
listen stats
    mode http
    bind 127.0.0.1:8404
    stats uri /
END
haproxy -db -n 100 -f haproxy.cfg 2> haproxy.log &
within 30 all_are_up

check_rights old 1
for status in '2..' 401 403; do grep -q " $status\$" old-1.rights; done
# Equal tables prove nothing about a call that is broken in both programs.
if grep ' 5..$' old-1.rights; then exit 1; fi

for client in "${CLIENTS[@]}"; do
    : > "$client.outcomes"
    case $client in
        writes) write_routes ;;
        *) python3 "$SUPPORT/traffic.py" "${client%-*}" "${client#*-}" ;;
    esac >> "$client.outcomes" &
    client_pids+=($!)
done
await_traffic

# Node 1 stops as the leader of old nodes, and node 3 as the last old voter and the leader of new ones.
# Learner 4 is new among old voters, and learner 5 is old among new voters.
ctl old cluster transfer 1
upgrade_node 4
upgrade_node 1
check_rights one-new 1 2
upgrade_node 2
check_rights two-new 2 3
ctl new cluster transfer 3
upgrade_node 3
if ((old_level < newest_level)); then
    # An old learner prevents the new level.
    if ctl new cluster raise-feature-level; then exit 1; fi
    within 30 prints 'cannot be raised yet: node 5 must' ctl new status
fi
upgrade_node 5
has_level 3 "$old_level"
((old_level == newest_level)) || within 30 prints 'raftgate cluster raise-feature-level' ctl new status
check_rights all-new 1 3
ctl new cluster raise-feature-level
for n in "${NODES[@]}"; do within 30 has_level "$n" "$newest_level"; done
within 30 is_live_on "${NODES[@]}"
await_traffic
check_rights raised "${NODES[@]}"
sha256sum --quiet -c files.sha256
# shellcheck source=tests/scenarios/upgrade/support/upkeep.sh
. "$SUPPORT/upkeep.sh"
touch stop
for pid in "${client_pids[@]}"; do wait "$pid"; done

echo "result: feature level $old_level to $newest_level"
statuses=$(awk '{ print $NF }' old-1.rights | sort | uniq -c | awk '{ printf "%s%s: %s", (NR > 1 ? ", " : ""), $2, $1 }')
tables=(*.rights)
echo "result: ${#tables[@]} tables of $(wc -l < old-1.rights) statuses ($statuses), $(grep -c '^+++' differences.log || true) differ"
for client in "${CLIENTS[@]}"; do
    echo "result: $client: $(grep -c ^ok "$client.outcomes") ok, $(grep -vc ^ok "$client.outcomes" || true) failed"
done
grep -v ^ok ./*.outcomes > failures.log || true

# Every node has every route that was acknowledged.
{ echo echo; sed -n 's/^ok //p' writes.outcomes; } | sort > routes
for n in "${NODES[@]}"; do
    within 30 agrees "$n" "${NODES[@]}"
    has_routes "$n"
done

# An ephemeral node joins with a certificate from the old CA, serves the routes, and leaves.
./new certs proxy
EPHEMERAL=1 CLUSTER_KEYS='tls = { ca = "certs/ca.pem", cert = "certs/proxy.pem", key = "certs/proxy-key.pem" }' write_node 6
start_node 6 ./new
within 30 curl -fs http://127.0.1.6:9081/readyz
test "$(curl -fsS http://127.0.1.6:8081/echo/ephemeral)" = /echo/ephemeral
within 30 is_live_on "${NODES[@]}" $FIRST_EPHEMERAL_ID
for n in "${NODES[@]}"; do within 30 agrees "$n" "${NODES[@]}" $FIRST_EPHEMERAL_ID; done
kill -TERM "${node_pids[6]}"
wait "${node_pids[6]}"
for n in "${NODES[@]}"; do within 30 agrees "$n" "${NODES[@]}"; done
echo "result: learners 4 and 5 agree with the voters, and ephemeral node $FIRST_EPHEMERAL_ID joined and left"

# The old command line can still write to the upgraded cluster.
ctl old route set last --path /last --to echo --wait

# The leader promotes the two learners by itself.
has_five_voters() { admin 1 /v1/cluster | jq -e '[.members[] | select(.role == "voter")] | length == 5'; }
ctl new cluster voters 5
within 60 has_five_voters
test ! -s differences.log
test ! -s failures.log
