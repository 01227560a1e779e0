# Requests and datagrams over slow links to a client, to an endpoint and to a member.
start_all
ip link set lo mtu 1500 gso_max_size 1500
tc qdisc add dev lo root handle 1: htb
nft 'add table ip links; add chain ip links sent { type filter hook output priority 0; }'

# Usage: slow CLASS MATCH... The packets that a match selects share a link of 1 Mbit/s, with a queue of 8 s.
slow() {
    tc class add dev lo parent 1: classid "1:$1" htb rate 1mbit
    tc qdisc add dev lo parent "1:$1" bfifo limit 1m
    for match in "${@:2}"; do nft "add rule ip links sent $match meta priority set 1:$1"; done
}
slow 8 'ip '{s,d}'addr 127.0.8.1'
slow 9 'ip '{s,d}'addr 127.0.9.1'
slow 3 'ip '{s,d}'addr 127.0.1.3 tcp '{s,d}'port 7081'

truncate -s 300K small
truncate -s 30M large
cat > nginx.conf <<END
user root; daemon off; pid nginx.pid; events {}
http { access_log off; client_body_temp_path $PWD; server { listen 4300; root $PWD; dav_methods PUT; } }
END
nginx -p "$PWD" -c nginx.conf -e nginx.log &
within 20 curl -fsI 127.0.0.1:4300/small
put Listener http '{port: 80, protocol: HTTP}'
raftgate route set near --host near --to 127.0.0.1:4300 --wait
raftgate route set far --host far --to 127.0.9.1:4300 --wait
from_far_client() { curl -fsS -o /dev/null --interface 127.0.8.1 -H Host:near -H Expect: "$@"; }
to_far_endpoint() { curl -fsS -o /dev/null -H Host:far -H Expect: "$@"; }

# Each slow request names the side that took the time, and a client that gives up counts against no endpoint.
from_far_client -T small 127.0.1.1/upload
to_far_endpoint -T small 127.0.1.1/upload
within 10 prints "the client's upload took longest" raftgate requests --host near --wide
within 10 prints 'the backend took longest (endpoint 127.0.9.1:4300)' raftgate requests --host far --wide
for _ in {1..7}; do prints 'timed out' from_far_client --max-time 0.3 127.0.1.1/large; done

# The failures of the distant member are reported, and are the only problem.
raftgate route set dead --host dead --to 127.0.0.1:1 --wait
curl -s -H Host:dead '127.0.1.3/[1-300]' > /dev/null
within 30 prints 'Route dead fails 100.0% of requests' raftgate status
prints 'GET dead/300' raftgate requests --host dead
is 1 grep -c '^critical\|^warning' <(raftgate status)
raftgate describe service near | grep -E '127.0.0.1:4300 +in use .* 0\.0%'

# The largest datagram crosses both links in fragments.
datagrams echo 4100 &
datagrams echo 4100 9 &
forward UDP 5001 '"127.0.0.1:4100"'
forward UDP 5002 '"127.0.9.1:4100"'
within 20 datagrams largest 5001 8
datagrams largest 5002 0

# A flow that exceeds its link loses datagrams, which are counted. Other flows lose none, and the endpoint stays in use.
datagrams overrun 5002 &
datagrams ask 5001 1600 100
wait $!
curl -fs 127.0.1.1:9081/metrics | grep 'datagrams_dropped_total{reason="overflow"} [1-9]'
raftgate describe service udp-5002 | grep -E '127.0.9.1:4100 +in use'
within 20 datagrams largest 5002 0
