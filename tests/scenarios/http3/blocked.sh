# UDP is unavailable, and then blocked. TCP keeps serving, and the log and `status` say so.
FOUNDERS=1
python3 -c 'import socket, time; held = socket.socket(type=socket.SOCK_DGRAM); held.bind(("127.0.1.1", 443)); time.sleep(600)' &
holder=$!
within 10 prints :443 ss -Hlun
start_all
over_tcp() { curl -fsi --cacert a.pem --resolve a.test:443:127.0.1.1 https://a.test/ | tr -d '\r' | sed -n 's/^alt-svc: //p; /raftgate$/p'; }
is '2 raftgate' over_tcp
within 10 prints 'Listener https does not serve HTTP/3' raftgate status
prints 'cannot bind 127.0.1.1:443 for UDP' cat node1.log
is 1 metric 'raftgate_listener_failed{listener="https",state="UdpUnavailable"}'
prints 'UdpUnavailable on node 1' listen 'idleTimeout: 1m'
prints 'https is UdpUnavailable' raftgate get listeners
kill $holder
within 10 prints 'h3=":443"; ma=3600' over_tcp
within 10 raftgate status --check

nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; add rule ip wall in udp dport 443 drop'
is '2 raftgate' browse follow 20
within 10 prints 'Listener https seems unreachable over HTTP/3' raftgate status
prints 'let UDP reach port 443' cat node1.log
nft 'delete table ip wall'
is '3 raftgate' browse follow 1
within 10 raftgate status --check
