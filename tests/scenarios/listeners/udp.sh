# dig through three nodes to BIND, and iperf3, over IPv4 and IPv6.
start_all
{
    printf '$TTL 1\n@ SOA ns.test. ns.test. 1 60 60 600 1\n@ NS ns.test.\nns A 127.0.0.1\n'
    for i in {1..15}; do printf 'large TXT "%0240d"\n' "$i"; done
} > test.zone
cat > named.conf <<END
options { directory "$PWD"; pid-file none; session-keyfile none; listen-on port 4053 { 127.0.0.1; }; listen-on-v6 port 4053 { ::1; };
    recursion no; dnssec-validation no; max-udp-size 4096; };
controls {};
zone "test" { type primary; file "test.zone"; };
END
named -g -n 1 -c named.conf 2> named.out &
within 20 prints 127.0.0.1 dig +short -p 4053 @127.0.0.1 ns.test

# The check on the TCP port finds the third endpoint, which is dead.
endpoints='"127.0.0.1:4053", "[::1]:4053"'
forward UDP 5353 "$endpoints, '127.0.0.1:4054'" 'responses: 1' 'healthCheck: {active: {type: TCP, interval: 1s, unhealthyAfter: 1}}'
forward TCP 5353 "$endpoints"
within 20 prints '2 of 3' raftgate status

# A node on a wildcard address, which also has floating ones.
ip address add 10.78.0.100/32 dev lo
ip address add fd78::100/128 dev lo nodad
ALLOWED_PORTS='' LISTENER_KEYS=$'[[listener]]\nname = "any"\nprotocol = "udp"\naddress = "[::]:5454"' write_node 4
printf '[[listener]]\nname = "iperf-%s"\nprotocol = "%s"\naddress = "[::1]:5201"\n' tcp tcp udp udp >> node4.toml
start_node 4
await_nodes 4
put UDPRoute any '{listeners: [any], rules: [{backendRefs: [udp-5353], responses: 1}]}'
large() { dig +notcp +ignore +bufsize=4096 +tries=1 +time=2 "$@" large.test TXT; }
within 20 prints 'ANSWER: 15' large -p 5454 @::1
within 20 prints '2 of 3' raftgate status
for _ in {1..4}; do
    for n in 1 2 3; do prints 'ANSWER: 15' large -p 5353 "@127.0.1.$n"; done
    prints 'ANSWER: 15' large -p 5454 -b 127.0.0.1 @10.78.0.100
    prints 'ANSWER: 15' large -p 5454 -b ::1 @fd78::100
done
# A truncated response sends the client to the same port for TCP.
prints '(TCP)' dig +noedns -p 5353 @127.0.1.2 large.test TXT
prints 'raftgate_streams_active 0' curl -s 127.0.1.1:9081/metrics

iperf3 --server --port 4201 > iperf.out 2>&1 &
for protocol in TCP UDP; do
    forward $protocol 5201 '"[::1]:4201"'
    put "${protocol}Route" iperf "{listeners: [iperf-${protocol,,}], rules: [{backendRefs: [${protocol,,}-5201]}]}"
done
for arguments in 127.0.1.1 '127.0.1.2 --reverse' ::1 '::1 --reverse'; do
    # shellcheck disable=SC2086
    iperf3 --client $arguments --udp --bitrate 20M --length 1400 --time 1 --json > result.json
    jq -e '.end.sum | .packets > 1000 and .lost_percent < 1' result.json
    echo "result: iperf3 to $arguments: $(jq -r '.end.sum | "\(.lost_packets) of \(.packets) datagrams lost"' result.json)"
done

# A datagram must not circle, neither through a second address of the machine nor through another member.
ip link add second type bridge
ip link set second up
for number in 1 100; do ip address add "10.79.0.$number/24" dev second; done
send() { echo x > "/dev/udp/$1/$2"; }
refusals() { curl -fs "127.0.1.$1:9081/metrics" | grep -F 'result="no_backend"'; }
put Service udp-5353 '{protocol: udp, endpoints: ["10.79.0.100:5454"]}'
send 127.0.0.1 5454
within 10 refusals 4
put Service udp-5353 '{protocol: udp, endpoints: ["127.0.1.2:5353"]}'
send 127.0.1.1 5353
within 10 refusals 1

# A broadcast gets its response, and so does an endpoint that listens on only one address of its name.
datagrams echo 4100 &
put Service udp-5353 '{protocol: udp, endpoints: ["127.0.0.1:4100"]}'
within 10 datagrams broadcast 5454
put Service udp-5201 '{protocol: udp, endpoints: ["localhost:4054"]}'
sed 's/4053/4054/g; s/{ 127.0.0.1; }/{ none; }/' named.conf > second.conf
named -g -n 1 -c second.conf 2> second.out &
within 20 prints 'ANSWER: 15' large -p 5201 @127.0.1.1

# The older listener keeps a UDP port, and the write says so.
prints 'only the older one gets' put Listener tcp-5353 '{port: 5353, protocol: HTTPS, http3: true}'
datagrams ask 5353 16 1
