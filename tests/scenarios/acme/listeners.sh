# Certificates through `Listener` resources alone, and for a Caddy behind a passthrough route on the same port.
start_dns; start_ca; start_front
export ALLOWED_PORTS='80, 443'
for n in 1 2 3; do write_node $n; start_node $n; done
await_nodes 1 2 3
within 30 test -s data1/cluster-keys.json -a -s data2/cluster-keys.json -a -s data3/cluster-keys.json
put Listener http '{port: 80, redirectToHttps: true}'
put Listener https '{port: 443, protocol: HTTPS}'
put Listener tls '{port: 443, protocol: TLS, tls: {mode: Passthrough}}'
issuer http "$CA" 'challenges: [HTTP-01]'
certificate by-http http http.n2.test
within 60 is_served http.n2.test
raftgate delete listener http
issuer alpn "$CA" 'challenges: [TLS-ALPN-01]'
certificate by-alpn alpn alpn.n3.test
within 60 is_served alpn.n3.test

EPHEMERAL=1 write_node 4
start_node 4
within 30 curl -fs http://127.0.1.4:9081/readyz
is "$(serial alpn.n3.test)" serial alpn.n3.test 4
prints 'node 1, 2, 3, 4294967296: Programmed' raftgate get listeners

put Service caddy '{protocol: tcp, endpoints: ["127.0.2.2:443"]}'
put TLSRoute caddy '{hostnames: [caddy.n1.test], rules: [{backendRefs: [caddy]}]}'
cat > Caddyfile <<END
{
admin off
default_bind 127.0.2.2
auto_https disable_redirects
}
caddy.n1.test {
tls {
issuer acme $CA {
trusted_roots certs/ca.pem
disable_http_challenge
}
}
respond caddy
}
END
HOME=$PWD caddy run --config Caddyfile 2> caddy.log &
within 60 is_served caddy.n1.test
