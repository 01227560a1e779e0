# The memory of idle WebSockets and TCP connections.
FOUNDERS=1
start_all
put Listener websocket '{port: 5000}'
put Listener tcp '{port: 5001, protocol: TCP}'
put Route all '{rules: [{backendRefs: [web]}]}'
put TCPRoute tcp '{listeners: [tcp], rules: [{backendRefs: [one]}]}'
for pair in websocket=5000 tcp=5001; do
    bytes=$(peers idle "${pair#*=}" "${node_pids[1]}" "${pair%=*}")
    echo "result: ${pair%=*}: $bytes bytes each"
    ((bytes <= 8192))
    # The next connections must not reuse the freed memory.
    kill -9 "${node_pids[1]}"; wait "${node_pids[1]}" || true
    start_node 1
    within 20 curl -fs 127.0.1.1:9081/readyz
done
