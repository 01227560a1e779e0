# A rotation encrypts the keys of automatic certificates again, so that the new key alone restores them.
start_dns
start_ca
serve() {
    command raftgate serve --config "$1/node.toml" 2>> node1.log &
    node_pids[1]=$!
}
raftgate cluster create --host 127.0.1.1 --dir first
serve first
own=first
raftgate() { command raftgate "$@" --node-config "$own/node.toml"; }
within 30 test -s first/data/cluster-keys.json
within 30 issuer pebble "$CA"
certificate shop pebble shop.n1.test
within 60 serial shop.n1.test
before=$(serial shop.n1.test)

raftgate cluster rotate --yes
raftgate cluster rotate --finish --yes
raftgate backup gate.backup
command raftgate secrets export --data-dir first/data all.key
head -n 1 all.key > new.key
kill "${node_pids[1]}" "$ca_pid"
wait "${node_pids[1]}"

command raftgate cluster create --host 127.0.1.1 --dir second --from gate.backup --key-file new.key
serve second
own=second
within 30 is "$before" serial shop.n1.test
