# Three nodes of the release in $OLD are upgraded under traffic, with accounts, an automatic certificate and sticky sessions.
mkdir old
ln -s "$OLD" old/raftgate
new_path=$PATH PATH=$PWD/old:$PATH
start_all
for port in 9101 9102 9103; do
    mkdir $port && echo $port > $port/index.html
    python3 -m http.server $port --bind 127.0.0.1 --directory $port 2> /dev/null > /dev/null &
    within 20 curl -fs 127.0.0.1:$port
done
put Service app '{endpoints: ["127.0.0.1:9101", "127.0.0.1:9102", "127.0.0.1:9103"]}'
put Route app '{hostnames: [app.n1.test], rules: [{sessionPersistence: {}, backendRefs: [app]}]}'
issuer ca "$CA"
certificate app ca app.n1.test
within 60 is_served app.n1.test
before=$(serial app.n1.test)
RAFTGATE_TOKEN=$(raftgate access init | grep -o 'rgt_\w*' | head -n 1)
export RAFTGATE_TOKEN
raftgate account set shop --role editor --prefix shop- --host shop.test
team=$(raftgate token create shop | grep -o 'rgt_\w*' | head -n 1)
PATH=$new_path

# Usage: visit SESSION NODE
visit() { curl -fsS -m 5 --cacert roots.pem --connect-to "::127.0.1.$2:" -b "$1.jar" -c "$1.jar" https://app.n1.test/ || echo failed; }
# Like a balancer, the clients skip the node in the file `draining`.
echo 0 > draining
: > rounds
until test -e stop; do
    for n in 1 2 3; do
        for session in {a..f}; do test $n = "$(< draining)" || visit "$session" $n >> "$session.seen"; done
    done
    echo >> rounds
done &
clients=$!
has_rounds() { (($(wc -l < rounds) >= $1)); }
await_traffic() { within 60 has_rounds $(($(wc -l < rounds) + 3)); }

for n in 1 2 3; do
    echo $n > draining
    await_traffic
    kill "${node_pids[n]}"
    wait "${node_pids[n]}"
    start_node $n
    await_nodes $n
    echo 0 > draining
    await_traffic
    for target in 1 2 3; do
        raftgate cluster transfer $target
        RAFTGATE_TOKEN=$team put Route shop-$n-$target '{hostnames: [shop.test]}'
    done
done
raftgate cluster raise-feature-level
await_traffic
touch stop
wait $clients
for session in {a..f}; do test "$(sort -u "$session.seen" | wc -l)" = 1; done
[[ $(sort -u ./?.seen | xargs) =~ ^910.( 910.)+$ ]]
is_served app.n1.test
test "$(serial app.n1.test)" = "$before"
echo "result: $(cat ./?.seen | wc -l) requests, of which none failed or moved"
