# Each challenge type is validated at a follower, and all nodes serve the result of one order.
start_all
n=$(follower)
dns="resolvers: [127.0.0.1]"
issuer http "$CA" "challenges: [HTTP-01], email: ops@example.com"
issuer alpn "$CA" "challenges: [TLS-ALPN-01], email: ops@example.com"
issuer updates "$CA" "dns: {rfc2136: {server: 127.0.0.1, keyName: gate, keySecret: '$KEY'}, $dns}"
issuer hook "$CA" "dns: {webhook: {url: 'http://127.0.0.1:9001/dns/', token: hook-token}, $dns}"
count=0
# Usage: obtain ISSUER HOSTS HOST_TO_VERIFY
obtain() {
    local start=${EPOCHREALTIME/./}
    certificate "c$((++count))" "$1" "$2"
    within 30 is_served "$3"
    echo "result: $1 for $2: all nodes serve after $(((${EPOCHREALTIME/./} - start) / 1000)) ms"
    test "$(orders)" = $count
}
obtain http "a.n$n.test, b.n$n.test" "b.n$n.test"
obtain alpn "c.n$n.test" "c.n$n.test"
obtain updates "wild.test, '*.wild.test'" x.wild.test
obtain hook "hook.test, '*.hook.test'" hook.test
has_no_record() { test -z "$(dig +short @127.0.0.1 _acme-challenge.wild.test TXT _acme-challenge.hook.test TXT)"; }
within 10 has_no_record
prints 'certificate c3, valid until' raftgate explain https://x.wild.test/
test "$(curl -fs http://127.0.1.2:9081/metrics | grep -c '^raftgate_acme_certificate_expiry_seconds.* [1-9]')" = 4

# The redirect spares only challenges. Those of a backend reach it.
prints 'no certificate covers "bare.test"' raftgate route set bare --host bare.test --to 127.0.0.1:9001 --wait
prints '308 https://bare.test/a?b' curl -s -w '%{http_code} %{redirect_url}' -H 'Host: bare.test' 'http://127.0.1.1/a?b'
prints 'backend /.well-known' curl -s -H 'Host: bare.test' http://127.0.1.1/.well-known/acme-challenge/own
prints 'responds with 308, Location: https://bare.test/a?b' raftgate explain 'http://bare.test/a?b'
prints 'no certificate covers bare.test: the handshake fails' raftgate explain https://bare.test/
for _ in 1 2 3; do serial bare.test && exit 1; done
within 10 grep 'no certificate covers the host.*bare.test' node1.log
test "$(grep -c 'no certificate covers the host.*bare.test' node1.log)" = 1

# The manual's first example works with this CA, and with a host that resolves to a node.
commands=$(sed -n '/^## A public site/,/^```$/{/^raftgate/p}' "$TOP/docs/guides/acme.md")
commands=${commands/letsencrypt/$CA --root certs/ca.pem}
eval "${commands/shop.example.com/shop.n$n.test}"
within 60 is_served "shop.n$n.test"
prints "shop.n$n.test" raftgate get certificates

# A catch-all redirect route is reported, whichever route is written last.
sed -i /redirect_to_https/d node1.toml
kill -HUP "${node_pids[1]}"
within 10 prints 'backend /a' curl -s -H 'Host: bare.test' http://127.0.1.1/a
redirect='{kind: Route, name: all, spec: {listeners: [default], rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}}'
prints 'Route "bare": serves plain HTTP' raftgate apply -f - <<< "$redirect"
prints 'Route "wild": serves plain HTTP' raftgate route set wild --host wild.test --to 127.0.0.1:9001
prints 'responds with 302, Location: https://other.test/x' raftgate explain other.test/x
echo 'redirect_to_https = true' >> node1.toml
prints 'belongs to a listener without `tls`' raftgate check node1.toml
