# Limits pause what they apply to, an account can be replaced, and failing hosts leave room for others.
BAD_NONCES=0 start_all
limit='"status": 429, "type": "rateLimited", "delay": 8'
fault "{\"path\": \"/sign-me-up\", $limit, \"detail\": \"too many registrations from this address\"}"
issuer ca "$FRONT" "routes: {}, maxOrdersPerHour: 1000"
routes 1 16 'a%g.n1.test'
within 10 prints 'too many registrations' state ca:a9.n1.test message
raftgate cluster transfer "$(follower)"
sleep 3
test "$(requests /sign-me-up)" = 1
fault "{\"path\": \"/order-plz\", $limit, \"detail\": \"too many new orders from this account\"}"
within 20 prints 'too many new orders' raftgate get certificates
sleep 3
test "$(requests /order-plz)" = 1
fault '{"path": "/order-plz", "text": "n2.test", "status": 429, "type": "rateLimited", "delay": 10800, "detail": "too many certificates for \"n2.test\""}'
within 60 has Valid 16
before=$(requests /order-plz)
routes 1 16 'b%g.n2.test'
routes 1 1 'c%g.n3.test'
within 30 is_served c1.n3.test
test "$(requests /order-plz)" = $((before + 2))

account() { curl -fs http://127.0.1.1:9081/v1/certificate-states | jq -r '.accounts[0].url'; }
number=0
for problem in '"status": 500' '"status": 403, "type": "unauthorized", "detail": "the account is revoked"'; do
    url=$(account) host=d$((++number)).n3.test
    prints "$url" raftgate get certificates
    fault "{\"path\": \"/order-plz\", \"text\": \"$url\\\"\", $problem}"
    routes $number $number 'd%g.n3.test'
    within 30 prints "$url, run \`raftgate certificate replace-account ca\`" state "ca:$host" message
    raftgate certificate replace-account ca
    within 30 is_served "$host"
    test "$(account)" != "$url"
done

issuer direct "$CA" "routes: {hostnames: ['*.direct.n1.test', '*.missing.test']}"
routes 1 1 'old%g.direct.n1.test'
within 30 is_served old1.direct.n1.test
before=$(orders)
routes 1 105 'h%g.missing.test'
has_orders() { test "$(orders)" -ge $((before + 50)); }
within 120 has_orders
old=$(serial old1.direct.n1.test)
raftgate certificate renew old1.direct.n1.test
routes 1 1 'new%g.direct.n1.test'
within 30 is_renewed old1.direct.n1.test "$old"
within 30 is_served new1.direct.n1.test
echo "result: $(($(orders) - before - 2)) orders for 105 failing hosts"
test "$(orders)" -le $((before + 56))
