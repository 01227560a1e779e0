# The CPU time of a request next to Caddy and Envoy, and the time for a page while 2% of the packets are lost.
# The servers have one worker each, at 127.0.1.1 to 127.0.1.3.
FOUNDERS=1 TOP_KEYS='workers = 1'
start_all
cat > Caddyfile <<'END'
{
    admin off
    auto_https off
}
https://a.test {
    bind 127.0.1.2
    tls a.pem a.key
    reverse_proxy 127.0.0.1:4000
}
END
cat > envoy.yaml <<'END'
static_resources:
  listeners:
  - address: {socket_address: {protocol: UDP, address: 127.0.1.3, port_value: 443}}
    udp_listener_config: {quic_options: {}, downstream_socket_config: {prefer_gro: true}}
    filter_chains:
    - transport_socket:
        name: quic
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.quic.v3.QuicDownstreamTransport
          downstream_tls_context: {common_tls_context: {tls_certificates: [{certificate_chain: {filename: a.pem}, private_key: {filename: a.key}}]}}
      filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          codec_type: HTTP3
          stat_prefix: gateway
          use_remote_address: true
          route_config: {virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: backend}}]}]}
          http_filters: [{name: router, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}}]
  clusters:
  - name: backend
    load_assignment: {cluster_name: backend, endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 4000}}}}]}]}
END
GOMAXPROCS=1 XDG_CONFIG_HOME=$PWD XDG_DATA_HOME=$PWD caddy run 2> caddy.log &
pids=("${node_pids[1]}" $!)
envoy -c envoy.yaml --concurrency 1 --disable-hot-restart --log-level error 2> envoy.log &
pids+=($!)
names=(raftgate Caddy Envoy)
for index in 0 1 2; do within 30 env SERVER=127.0.1.$((index + 1)) quic-go get /; done

REQUESTS=20000
ticks() { awk '{print $14 + $15}' "/proc/$1/stat"; }
for _ in 1 2 3; do
    for index in 0 1 2; do
        before=$(ticks "${pids[index]}")
        SERVER=127.0.1.$((index + 1)) quic-go repeat /bytes/1024 $REQUESTS
        echo $((($(ticks "${pids[index]}") - before) * 10000 / REQUESTS)) >> "cpu$index"
    done
done
for index in 0 1 2; do echo "result: a GET of 1 KiB costs ${names[index]} $(sort -n "cpu$index" | sed -n 2p) µs"; done

# The client is in a second namespace. Without offloads, each packet is dropped by itself.
unshare --net sleep 1000 &
client=$!
within 10 test "$(readlink /proc/self/ns/net)" != "$(sleep 0.2; readlink "/proc/$client/ns/net")"
inside() { nsenter --net="/proc/$client/ns/net" "$@"; }
ip link add name near type veth peer name far netns $client
ip -batch - <<< $'address add 10.9.0.1/24 dev near\nlink set near up'
inside ip -batch - <<< $'address add 10.9.0.2/24 dev far\nlink set far up\nroute add default via 10.9.0.1'
ethtool -K near tx off gso off gro off > /dev/null
inside ethtool -K far tx off gso off gro off > /dev/null
echo 1 > /proc/sys/net/ipv4/conf/near/route_localnet
inside sh -c 'echo 1 > /proc/sys/net/ipv4/conf/far/route_localnet'
loss='add table ip loss; add chain ip loss in { type filter hook prerouting priority -300; }; add rule ip loss in iifname != lo numgen random mod 100 < 2 drop'
nft "$loss"
inside nft "$loss"
for index in 0 1; do
    times=$(inside env SERVER=127.0.1.$((index + 1)) timeout 2m quic-go pages "${PAGES:-100}")
    echo "result: ${names[index]}: $times"
done
