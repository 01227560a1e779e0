# TCP and TLS routes. The first part has the traffic cases of Gateway API's tcproute-* and tlsroute-* tests.
FOUNDERS=1 TOP_KEYS='access_log.path = "access.json"'
start_all
certificate a '*.a.test'
put Service three '{protocol: tcp, endpoints: ["127.0.0.1:4003"]}'
put Service four '{protocol: tcp, endpoints: ["127.0.0.1:4004"]}'
put Service echo '{protocol: tcp, endpoints: ["127.0.0.1:4005"]}'
put Listener tcp '{port: 5000, protocol: TCP}'
is closed peers greeting 5000
tcp() { put TCPRoute "${2:-tcp}" "{listeners: [tcp], rules: [{backendRefs: [$1]}], ${3:-}}"; }
tcp one
is one peers greeting 5000
prints 'TCPRoute "tcp" is older' tcp two younger
is one peers greeting 5000
peers hold 5000 > held &
holder=$!
within 5 test -e holding
tcp '{name: one, weight: 7}, {name: two, weight: 3}, {name: echo, weight: 0}'
is 'one=7 two=3' peers shares 5000 200
tcp 'one, missing'
is 'closed=5 one=5' peers shares 5000 200
raftgate delete tcproute tcp
is two peers greeting 5000
put Listener tcp '{port: 5000, protocol: TCP, drainTimeout: 1s}'
touch stop; wait $holder; is survived cat held; rm stop holding
raftgate delete tcproute younger

tls() { put TLSRoute "$1" "{hostnames: ['$2'], rules: [{backendRefs: [$3]}]}"; }
put Listener https '{port: 443, protocol: HTTPS, headerReadTimeout: 2s, drainTimeout: 1s}'
put Listener through '{port: 443, protocol: TLS, tls: {mode: Passthrough}, headerReadTimeout: 2s, drainTimeout: 1s}'
put Listener ending '{port: 443, protocol: TLS, hostname: "*.end.a.test", tls: {certificateRefs: [a]}, headerReadTimeout: 2s, drainTimeout: 1s}'
put Route web '{hostnames: [web.a.test, web.wild.test], rules: [{backendRefs: [web]}]}'
tls exact db.a.test three; tls wild '*.wild.test' four; tls closer x.wild.test three; tls ended db.end.a.test one; tls missing no.a.test missing; tls echo echo.test echo
for pair in db.a.test=three a.b.wild.test=four x.wild.test=three db.end.a.test=one other.end.a.test=closed no.a.test=closed wild.test=closed; do
    is "${pair#*=}" peers greeting 443 "${pair%=*}"
done
is a subject db.end.a.test 443
prints 'host: web.a.test' https web.a.test 443
prints '"status":421' https web.a.test 443 -H 'Host: db.a.test'
prints 'handled by route web' raftgate explain https://web.wild.test/
prints 'handled by TLSRoute wild' raftgate explain tls://y.wild.test:443
prints 'responds with 421' raftgate explain https://db.a.test/
for form in bytes records followed; do is unchanged peers hello 443 echo.test $form; done
for form in slow huge; do is closed peers hello 443 echo.test $form; done
prints 'reason="timeout"} 1' curl -s 127.0.1.1:9081/metrics
prints 'reason="malformed"} 1' curl -s 127.0.1.1:9081/metrics

# An IP address is sent as no server name.
put Listener any '{port: 5002, protocol: TLS, tls: {mode: Passthrough}}'
put TLSRoute any '{listeners: [any], rules: [{backendRefs: [three]}]}'
is three peers greeting 5002 127.0.1.1

# A deleted listener drains, although its port stays open.
peers hold 443 db.end.a.test > held &
holder=$!
within 5 test -e holding
raftgate delete listener ending
wait $holder; is closed cat held

# Only connecting is retried, and health checks, limits and policies count connections.
put Service mixed '{protocol: tcp, endpoints: ["127.0.0.1:1", "127.0.0.1:4001"], limits: {maxRequests: 1}, connectTimeout: 100ms}'
tcp mixed
is one=10 peers shares 5000 20
rm holding; peers hold 5000 > held &
holder=$!
within 5 test -e holding
is closed peers greeting 5000
touch stop; wait $holder
put Policy guard '{rateLimit: {requests: 2, per: 1h}}'
tcp one tcp 'policies: [guard]'
is 'closed=5 one=5' peers shares 5000 4
put Policy guard '{addresses: {deny: [127.0.0.0/8]}}'
is closed peers greeting 5000
prints 'policy guard, addresses (route): refuses' raftgate explain tcp://127.0.1.1:5000
prints 'its connections are closed' put Policy guard '{authentication: {basic: {}}}'
is closed peers greeting 5000
tcp echo
is equal peers transfer 5000 64
put Listener tcp '{port: 5000, protocol: TCP, streamIdleTimeout: 200ms}'
is closed peers greeting 5000
within 5 prints '"error":"idle"' cat access.json
prints '"protocol":"TLS","method":"","host":"db.a.test"' cat access.json
prints 'raftgate_streams_total{kind="TCPRoute",result="refused",route="tcp",service="one"} 4' curl -s 127.0.1.1:9081/metrics
put Route web '{hostnames: [web.a.test, shop.test], rules: [{backendRefs: [one]}]}'
prints 'only for TCP and TLS routes' https web.a.test 443
prints '/listeners: is required' put TCPRoute wrong '{rules: [{backendRefs: [one]}]}'
prints '/proxyProtocol: needs `protocol: tcp`' put Service wrong '{proxyProtocol: v2}'
raftgate apply --wait -f - <<'END'
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: imported}
spec: {parentRefs: [{name: gateway, sectionName: through}], hostnames: [k8s.test], rules: [{backendRefs: [{name: four, port: 443}]}]}
END
is four peers greeting 443 k8s.test

# A team takes neither another's host nor its port.
RAFTGATE_TOKEN=$(raftgate access init)
export RAFTGATE_TOKEN
put Listener shop '{port: 5001, protocol: TCP}'
raftgate account set shop --role editor --prefix shop- --host shop.test --host db.shop.test --host part.test/shop --use Service/three --use Service/web --use Listener/shop --use Listener/tcp
RAFTGATE_TOKEN=$(raftgate token create shop)
tls shop-db db.shop.test three
prints 'a route outside `scope.prefixes` has "shop.test"' tls shop-db shop.test three
prints 'needs all of "part.test"' tls shop-db part.test three
prints 'is not in `scope.hostnames`' tls shop-db db.a.test three
prints 'a route outside `scope.prefixes` has "tcp"' tcp three shop-db
prints 'lacks "Listener/other"' put TCPRoute shop-db '{listeners: [other], rules: [{backendRefs: [three]}]}'
put TCPRoute shop-db '{listeners: [shop], rules: [{backendRefs: [three]}]}'
is three peers greeting 5001 any.test
put TCPRoute shop-db '{listeners: [shop], rules: [{backendRefs: [web]}]}'
is closed peers greeting 5001
