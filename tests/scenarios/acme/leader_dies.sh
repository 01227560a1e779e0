# The leader is killed at each step of an order: one certificate, at most two orders.
BAD_NONCES=0 start_all
issuer ca "$FRONT"
count=0
for step in 'after /sign-me-up' 'before /order-plz' 'after /order-plz' 'after /authZ' 'before /chalZ' 'after /chalZ' 'after /my-order' \
    'before /finalize-order' 'after /finalize-order' 'before /certZ' 'after /certZ'; do
    victim=$(leader)
    host=h$((++count)).n$(follower).test
    before=$(orders)
    echo "$step ${node_pids[victim]}" > ./kill
    RAFTGATE_SERVER=127.0.1.$(follower):9081 certificate "c$count" ca "$host"
    within 30 test ! -e kill
    wait "${node_pids[victim]}" || true
    start_node "$victim"
    within 60 is_served "$host"
    echo "result: $step: $(($(orders) - before)) orders"
    test "$(issued)" = $count
    test $(($(orders) - before)) -le 2
done
