# `Listener` resources on three nodes.
start_all
certificate a a.test
certificate b b.test
put Route all '{rules: [{backendRefs: [web]}]}'

# A write returns when all nodes accept, and changes neither fail requests nor end sessions.
put Listener web '{port: 8080}'
put Listener secure '{port: 443, bindPort: 8443, protocol: HTTPS}'
for n in 1 2 3; do prints 'x-forwarded-port: 8080' curl -s http://127.0.1.$n:8080/a%2Fb; done
handshake() { openssl s_client -connect 127.0.1.1:8443 -servername a.test -tls1_2 "$@" < /dev/null; }
handshake -sess_out session > /dev/null 2>&1
(until test -e changed; do curl -fsSk -o /dev/null --connect-to ::127.0.1.1:8443 'https://a.test/[1-50]' --fail-early; done) &
load=$!
for change in $(seq 100); do put Listener secure "{port: 443, bindPort: 8443, protocol: HTTPS, idleTimeout: $((100 + change))s}" > /dev/null; done
touch changed; wait $load
prints Reused handshake -sess_in session
put Listener plain '{port: 80, bindPort: 8000, redirectToHttps: true}'
prints 'location: https://a.test/x' curl -si http://127.0.1.1:8000/x -H 'Host: a.test'
curl -fs http://127.0.1.1:8080/slow > /dev/null &
slow=$!
within 5 prints 'requests_active 1' curl -s 127.0.1.1:9081/metrics
raftgate delete listener web
within 1 is_closed 2 8080
wait $slow

# A port that is taken, or not allowed.
python3 -m http.server --bind 127.0.1.2 8090 2> /dev/null &
blocker=$!
within 10 is_open 2 8090
prints 'PortUnavailable on node 2' put Listener taken '{port: 8090}'
for n in 1 3; do prints x-forwarded-port curl -s http://127.0.1.$n:8090/; done
within 5 prints 'Listener taken is PortUnavailable on node 2' raftgate status
prints 'node 2: taken is PortUnavailable' raftgate get listeners
prints 'listener taken is not served' curl -fs 127.0.1.2:9081/readyz
is 1 eval 'for n in 1 2 3; do curl -s 127.0.1.$n:9081/v1/table | jq .digest; done | sort -u | wc -l'
kill $blocker
within 30 prints x-forwarded-port curl -s http://127.0.1.2:8090/
for port in 4999 7081 9081; do prints 'NotAllowed on node 3' put Listener wrong "{port: $port}"; done
is_closed 1 4999
prints 'the older listener taken has port 8090' put Listener wrong '{port: 8090, protocol: TCP}'
prints 'another `proxyProtocol`' put Listener wrong '{port: 8090, hostname: a.test, proxyProtocol: true}'
for pair in '/port {port: 0}' '/hostname {port: 1, protocol: TCP, hostname: a}' '/tls/clientCA {port: 1, tls: {clientCA: x}}' '/http2 {port: 1, protocol: TLS, http2: true}'; do
    prints "${pair%% *}" put Listener wrong "${pair#* }"
done
raftgate delete listener wrong

# `undo`, `rollback`, a reload, and a restart without a quorum.
before=$(raftgate cluster status -o json | jq .revision)
put Listener taken '{port: 8091}'
is_open 3 8091; is_closed 3 8090
raftgate undo $((before + 1)) --wait --yes
is_open 3 8090; is_closed 3 8091
put Listener more '{port: 8092}'
raftgate rollback "$before" --wait --yes
is_closed 3 8092
cp node1.toml original.toml
printf '[[listener]]\nname = "own"\naddress = "127.0.1.1:8090"\nredirect_to_https = true\n' >> node1.toml
kill -HUP "${node_pids[1]}"
within 5 prints 'location: https://127.0.1.1/' curl -si http://127.0.1.1:8090/
within 5 prints "listener own of the node's file has port 8090" raftgate status
cp original.toml node1.toml
kill -HUP "${node_pids[1]}"
within 5 prints x-forwarded-port curl -s http://127.0.1.1:8090/
kill -9 "${node_pids[@]}"; wait "${node_pids[@]}" || true
start_node 1
within 20 curl -fs 127.0.1.1:9081/readyz
is_open 1 8090; is_open 1 8443; is_closed 1 8080
start_node 2; start_node 3; await_nodes 1 2 3

# Named listeners share neither routes nor certificates.
put Listener left '{port: 443, bindPort: 8441, routes: Named, tls: {certificateRefs: [a]}}'
put Listener right '{port: 443, bindPort: 8442, routes: Named, tls: {certificateRefs: [b]}}'
put Route many "{hostnames: [a.test], listeners: [left, $(seq -s, -f 'other%g' 99)], rules: [{backendRefs: [web]}]}" 2> /dev/null
is 'a a b b' echo "$(subject a.test 8441)" "$(subject b.test 8441)" "$(subject a.test 8442)" "$(subject b.test 8442)"
prints 'x-forwarded-port: 443' https a.test 8441
prints '"status":404' https a.test 8442
prints '"status":404' https b.test 8441
prints 'has `routes: Named`' raftgate explain https://b.test/ --listener left
put Policy left '{listeners: [left], addresses: {deny: [127.0.0.0/8]}}'
prints '"status":403' https a.test 8441

# Client certificates, and teams.
raftgate certs client trusted
put Listener secure "{port: 8443, tls: {clientAuth: InsecureFallback, clientCA: $(jq -Rs . certs/ca.pem)}}"
identity() { https a.test 8443 -f "$@" | awk '/^GET/ {seen = "anonymous"} /client-cert/ {seen = "known"} END {print seen}'; }
is anonymous identity
is anonymous identity --cert b.pem --key b.key
is known identity --cert certs/client-trusted.pem --key certs/client-trusted-key.pem
RAFTGATE_TOKEN=$(raftgate access init)
export RAFTGATE_TOKEN
raftgate account set shop --role editor --prefix shop- --host shop.test --use Listener/right
admin=$RAFTGATE_TOKEN RAFTGATE_TOKEN=$(raftgate token create shop)
prints 'only an account without a scope' put Listener shop-a '{port: 8099}'
prints 'lacks "Listener/left"' put Route shop-a '{hostnames: [shop.test], listeners: [left], rules: [{}]}'
put Route shop-a '{hostnames: [shop.test], listeners: [right, secure, later], rules: [{}]}'
RAFTGATE_TOKEN=$admin prints 'account shop lacks "Listener/later"' put Listener later '{port: 8099, routes: Named}'

# A write that would stop connections warns before it is applied.
RAFTGATE_TOKEN=$admin
strict() { raftgate apply --strict --dry-run -f - <<< "{kind: $1, name: $2, spec: $3}"; }
put Listener late '{port: 5900, protocol: TCP}'
put TCPRoute late '{listeners: [late], rules: [{backendRefs: [one]}]}'
put Listener late-https '{port: 5901, protocol: HTTPS}'
put Listener late-tls '{port: 5901, protocol: TLS}'
put Route late '{hostnames: [late.test], listeners: [late-https], rules: [{backendRefs: [web]}]}'
prints 'cannot share port 5900 with the older listener "late"' strict Listener second '{port: 5900}'
prints 'Listener "late-tls": is not served' strict Listener late-https '{port: 5901, protocol: HTTPS, connectionsMax: 9}'
prints 'TCPRoute "late" names it' strict Listener late '{port: 5900}'
prints 'TCPRoute "late" names it' raftgate delete listener late --yes
prints 'takes the connections for "late.test"' strict TLSRoute late '{hostnames: [late.test], listeners: [late-tls], rules: [{backendRefs: [one]}]}'
prints 'because it has no `hostnames`' strict TLSRoute late '{listeners: [late-tls], rules: [{backendRefs: [one]}]}'
prints 'has `protocol` tcp or udp' strict Route late '{rules: [{backendRefs: [one]}]}'
prints 'set `type: TCP`' strict Service one '{protocol: tcp, endpoints: ["127.0.0.1:4001"], healthCheck: {active: {}}}'
