# No operation on the configuration brings back an older certificate or causes an order, and no key is stored as text.
start_all
issuer ca "$CA" "routes: {}"
certificate shop ca shop.n1.test
raftgate route set app --host app.n1.test --to 127.0.0.1:9001
within 30 is_served shop.n1.test
within 30 is_served app.n1.test
for pair in shop:shop.n1.test app.n1.test:app.n1.test; do
    old=$(serial "${pair#*:}")
    raftgate certificate renew "${pair%:*}"
    within 30 is_renewed "${pair#*:}" "$old"
done
serials() { serial shop.n1.test && serial app.n1.test; }
expected=$(serials)
is_unchanged() { test "$(serials)" = "$expected" -a "$(orders)" = 4; }
raftgate get all -o yaml > all.yaml
for command in 'rollback 1' 'delete certificate shop' 'delete issuer ca' 'apply --prune -f -'; do
    # shellcheck disable=SC2086 # The command has several words.
    raftgate $command --yes <<< '{kind: Service, name: other, spec: {}}'
    raftgate apply -f all.yaml --prune --wait --yes
    is_unchanged
done
raftgate rollback 3 --wait --yes
is_unchanged

# After a key change, the leader encrypts everything again, so the old key can go.
raftgate secrets new-key new.key
old_id=$(raftgate secrets export --config node1.toml old.key 2>&1 | grep -oE '[0-9a-f]{16}')
raftgate backup before.backup
grep -q "$old_id" before.backup
restart 'for n in 1 2 3; do printf "[secrets]\nkey_file = \"new.key\"\n" >> node$n.toml; done'
within 30 is_unchanged
is_resealed() { rm -f after.backup; raftgate backup after.backup && ! grep -q "$old_id" after.backup; }
within 30 is_resealed
if grep -rl 'PRIVATE KEY\|key_pkcs8' data? ./*.backup ./*.log; then false; fi

kill "${node_pids[@]}"; wait "${node_pids[@]}"
sed -i /initial_members/d node1.toml
restore() { rm -r data1; raftgate restore "$@" --config node1.toml; start_node 1; }
restore after.backup
within 30 is_unchanged
kill "${node_pids[1]}"; wait "${node_pids[1]}"
restore before.backup --key-file old.key
within 30 is_unchanged
# The restored leader has the account too.
raftgate certificate renew shop
has_issued() { test "$(issued)" = 5; }
within 30 has_issued
test "$(orders)" = 5
if grep 'now 2 accounts' pebble.out; then false; fi

# Without the key, everything is ordered again.
kill "${node_pids[1]}"; wait "${node_pids[1]}"
prints 'need the key' raftgate check before.backup
restore before.backup > restored.txt
grep 'will order its certificates again' restored.txt
within 30 serials
test "$(orders)" = 7
