# GoAccess reads every line of the combined access log, whatever the clients send.
python3 -m http.server --bind 127.0.0.1 9001 2>backend.log &
LISTENER_KEYS=$'[[listener]]\nname = "tcp"\nprotocol = "tcp"\naddress = "127.0.1.1:8082"\n[access_log]\npath = "access.txt"\nformat = "combined"' write_node 1
start_node 1
await_nodes 1
within 30 curl -fs 127.0.0.1:9001
put Service shop '{endpoints: [127.0.0.1:9001]}'
put Route shop '{rules: [{backendRefs: [shop]}]}'
put TCPRoute raw '{listeners: [tcp], rules: [{backendRefs: [shop]}]}'
put Policy tenants "{listeners: [default], telemetry: {requestHeaders: [X-Tenant, X-Zone]}}"
sent=0
request() {
    curl -s -o /dev/null "$@" || true
    sent=$((sent + 1))
}
raw() {
    python3 -c 'import socket, sys
client = socket.create_connection(("127.0.1.1", 8081))
client.sendall(sys.argv[1].encode().decode("unicode_escape").encode("latin-1"))
client.recv(1)' "$1"
    sent=$((sent + 1))
}
gateway=127.0.1.1:8081
request $gateway/
request $gateway/missing --http2-prior-knowledge
request $gateway/ --http1.0 -A '' -H 'X-Tenant: a" "b'
request $gateway/ -X PROPFIND
request $gateway/ -X OPTIONS --request-target '*'
request $gateway/ -A $'" 401 1 "-" "\\' -e $'https://\xff\xc3\xbc.test/\t?secret'
request "$gateway/$(printf '%%22%.0s' {1..3000})" -A "$(printf '"%.0s' {1..3000})" -e "$(printf '"%.0s' {1..3000})" \
    -H "X-Tenant: $(printf '"%.0s' {1..300})" -H "X-Zone: $(printf '"%.0s' {1..300})"
request $gateway/%0A10.0.0.1%20-%20-
request 127.0.1.1:8082/
raw 'GET /"\x20401 HTTP/1.1\r\nHost: a\r\n\r\n'
raw '\x16\x03\x01\x00\x02\n\n'
raw 'CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n'
stop_node
is $sent grep -c '' access.txt
goaccess access.txt --no-global-config --log-format=COMBINED --no-progress -o report.json
is "[$sent,$sent,0]" jq -c '.general | [.total_requests, .valid_requests, .failed_requests]' report.json
is '["127.0.0.1"]' jq -c '[.hosts.data[].data]' report.json
echo "result: GoAccess has read all $sent lines"
