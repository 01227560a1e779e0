# A back-off and a Retry-After survive 20 leader changes, and a CA that is down affects nothing in use.
BAD_NONCES=0 start_all
change_leader() { for _ in $(seq "$1"); do within 10 raftgate cluster transfer "$(follower)"; sleep 0.3; done; }
issuer ca "$FRONT"
certificate good ca good.n1.test
within 30 is_served good.n1.test
certificate bad ca missing.test
within 30 prints Failed state bad state
prints 'missing.test: the CA reports' raftgate get certificate bad
due=$(state bad nextAttemptAt)
change_leader 20
test "$(orders)" = 2 -a "$(state bad nextAttemptAt)" = "$due"
has_orders() { test "$(wc -l < order-times)" = "$1"; }
within 130 has_orders 3
test "$(tail -n 1 order-times)" -ge "$(date -d "$due" +%s)"

echo 30 > limit
old=$(serial good.n1.test)
raftgate certificate renew good
within 30 prints 'rateLimited: too many orders' state good message
raftgate certificate renew good
change_leader 20
within 60 is_renewed good.n1.test "$old"
# The fourth request was limited. A sixth follows at once if the CA refuses `replaces`.
test $(($(sed -n 5p order-times) - $(sed -n 4p order-times))) -ge 30
test "$(orders)" = 4

old=$(serial good.n1.test)
kill "$ca_pid"
raftgate certificate renew good
within 30 prints 127.0.0.1:14001 state good message
test "$(serial good.n1.test)" = "$old" -a "$(state good state)" = Valid
# The restarted CA has forgotten the account.
start_ca
within 60 is_renewed good.n1.test "$old"

# Two issuers of one CA share the back-off of a certificate.
issuer twin "$FRONT"
certificate other ca other.missing.test
certificate twin twin other.missing.test
within 30 prints Failed state twin state
before=$(orders)
sleep 5
test "$(orders)" = "$before"
