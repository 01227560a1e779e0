# The CPU time for a datagram and for a new flow, next to nginx's `stream`, with one worker each.
FOUNDERS=1 TOP_KEYS='workers = 1' start_all
datagrams echo 4100 &
forward UDP 5100 '"127.0.0.1:4100"' 'idleTimeout: 2s'
forward UDP 5101 '"127.0.0.1:4100"' 'responses: 1'
cat > nginx.conf <<END
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; master_process off; pid nginx.pid; error_log stderr;
events { worker_connections 8192; }
stream {
    server { listen 127.0.1.1:4200 udp; proxy_pass 127.0.0.1:4100; proxy_timeout 2s; }
    server { listen 127.0.1.1:4201 udp; proxy_pass 127.0.0.1:4100; proxy_responses 1; }
}
END
nginx -p "$PWD" -c nginx.conf 2> nginx.log &
nginx=$!
within 20 prints 4201 ss -Hlun
nanoseconds() { cat "/proc/$1"/task/*/schedstat | awk '{ sum += $1 } END { printf "%.0f", sum }'; }
# Usage: cost PID PORT COUNT PER_FLOW. Prints the nanoseconds for each datagram and its response.
cost() {
    local before
    before=$(nanoseconds "$1")
    datagrams ask "$2" "$3" "$4"
    echo $((($(nanoseconds "$1") - before) / $3))
}
for _ in 1 2 3 4 5; do
    cost "${node_pids[1]}" 5100 64000 1000 >> ours-datagram
    cost $nginx 4200 64000 1000 >> nginx-datagram
    cost "${node_pids[1]}" 5101 16000 1 >> ours-flow
    cost $nginx 4201 16000 1 >> nginx-flow
done
for unit in datagram flow; do
    echo "result: a $unit and its response: raftgate $(sort -n "ours-$unit" | sed -n 3p) ns, nginx $(sort -n "nginx-$unit" | sed -n 3p) ns"
done
