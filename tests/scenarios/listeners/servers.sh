# Real servers and clients behind TCP and TLS routes.
FOUNDERS=1
chmod a+rwx .
start_all
certificate a '*.test'
chmod a+rx certs; install -o nobody -m 600 certs/node1-key.pem server.key; install -m 644 certs/node1.pem server.pem
postgres=$(realpath "$TOOLS/postgres/bin")
as_nobody() { setpriv --reuid nobody --regid nogroup --clear-groups --inh-caps +dac_read_search --ambient-caps +dac_read_search "$@"; }
as_nobody "$postgres/initdb" -D pg -U test -N > initdb.log
as_nobody "$postgres/postgres" -D pg -k '' -h 127.0.0.1 -c ssl=on -c "ssl_cert_file=$PWD/server.pem" -c "ssl_key_file=$PWD/server.key" 2> postgres.log &
mkdir maria
mariadbd --no-defaults --user=root --datadir="$PWD/maria" --socket="$PWD/maria.sock" --bind-address=127.0.0.1 --skip-grant-tables --skip-innodb --default-storage-engine=Aria 2> maria.log &
redis-server --bind 127.0.0.1 --save '' > redis.log &

# Usage: forward NAME PORT BACKEND_PORT [SERVICE_FIELDS [LISTENER_FIELDS]]
forward() {
    put Listener "$1" "{port: $2, protocol: TCP, ${5:-}}"
    put Service "$1" "{protocol: tcp, endpoints: ['127.0.0.1:$3'], ${4:-}}"
    put TCPRoute "$1" "{listeners: [$1], rules: [{backendRefs: [$1]}]}"
}
forward maria 5001 3306
forward redis 5002 6379 'healthCheck: {active: {type: TCP}}'
within 30 is 42 mariadb --no-defaults -h 127.0.1.1 -P 5001 -Ne 'select 6 * 7'
within 10 is PONG redis-cli -h 127.0.1.1 -p 5002 ping

put Listener https '{port: 443, protocol: HTTPS}'
put Listener through '{port: 443, protocol: TLS, tls: {mode: Passthrough}}'
put Listener ending '{port: 443, protocol: TLS, hostname: ended.test}'
put Service postgres '{protocol: tcp, endpoints: ["127.0.0.1:5432"]}'
put TLSRoute postgres '{hostnames: [db.test, ended.test], rules: [{backendRefs: [postgres]}]}'
put Route web '{hostnames: [web.test], rules: [{backendRefs: [web]}]}'
has_tls() { "$postgres/psql" -At "host=$1 hostaddr=127.0.1.1 port=443 user=test dbname=postgres sslmode=require sslnegotiation=direct" -c 'select ssl from pg_stat_ssl where pid = pg_backend_pid()'; }
within 30 is t has_tls db.test
is f has_tls ended.test
prints 'host: web.test' https web.test 443

cat > haproxy.cfg <<'END'
frontend seen
    mode http
    timeout client 5s
    bind 127.0.0.1:4010 accept-proxy
    http-request return content-type text/plain lf-string "%ci %cp %fi %fp"
END
haproxy -f haproxy.cfg 2> haproxy.log &
cat > nginx.conf <<END
daemon off; pid nginx.pid; events {}
http { access_log off;
    server { listen 127.0.0.1:4011 proxy_protocol; return 200 "\$proxy_protocol_addr \$proxy_protocol_port \$proxy_protocol_server_addr \$proxy_protocol_server_port"; }
    server { listen 127.0.0.1:4012 ssl; ssl_certificate server.pem; ssl_certificate_key server.key; default_type text/html; return 200 "reached \$ssl_server_name"; } }
END
nginx -p "$PWD" -c nginx.conf -e nginx.log &
put Service nginx '{protocol: tcp, endpoints: ["127.0.0.1:4012"]}'
put TLSRoute nginx '{hostnames: [page.test], rules: [{backendRefs: [nginx]}]}'
within 10 is 'reached page.test' https page.test 443
prints 'reached page.test' chromium --headless --no-sandbox --user-data-dir=chromium --ignore-certificate-errors --host-resolver-rules='MAP * 127.0.1.1' --dump-dom https://page.test/

sed -i '/listener_resources/,$s/^address = .*/address = "[::]"/' node1.toml
kill -HUP "${node_pids[1]}"
port=20000
for backend in 4010 4011; do for version in v1 v2; do
    forward seen 5003 $backend "proxyProtocol: $version, healthCheck: {active: {type: HTTP, path: /, interval: 100ms}, panicPercent: 0}"
    sleep 0.6
    for ip in 127.0.0.1 ::1; do
        is "$ip $((++port)) $ip 5003" curl -sg --local-port $port "http://$([ $ip = ::1 ] && echo '[::1]' || echo $ip):5003/"
    done
done; done
# The addresses of a load balancer's header are passed on.
forward seen 5003 4011 'proxyProtocol: v2' 'proxyProtocol: true'
exec 3<> /dev/tcp/127.0.0.1/5003
printf 'PROXY TCP4 192.0.2.1 192.0.2.2 11 22\r\nGET / HTTP/1.0\r\n\r\n' >&3
prints '192.0.2.1 11 192.0.2.2 22' cat <&3
