# 200 hosts of routes, of which one is invalid: 199 certificates and no revision.
start_all
issuer ca "$CA" "routes: {}, maxOrdersPerHour: 150"
for i in $(seq 200); do
    host=h$i.n$((i % 3 + 1)).test
    test "$i" != 100 || host=h100.missing.test
    printf -- '---\n{kind: Route, name: r%s, spec: {hostnames: [%s]}}\n' "$i" "$host"
done | raftgate apply -f - > /dev/null 2>&1
within 400 has Pending 80
sleep 3
test "$(orders)" = 120
prints maxOrdersPerHour raftgate get certificates
issuer ca "$CA" "routes: {}, maxOrdersPerHour: 1000"
within 400 has Valid 199
test "$(issued)" = 199
has Failed 1
is_served h200.n3.test
test "$(curl -fs http://127.0.1.1:9081/v1/table | jq .revision)" = 3
