# Measures the CPU time for 1 GiB in each direction with a half-close, next to HAProxy.
FOUNDERS=1 TOP_KEYS='workers = 1'
start_all
put Listener tcp '{port: 5000, protocol: TCP}'
put Service echo '{protocol: tcp, endpoints: ["127.0.0.1:4005"]}'
put TCPRoute tcp '{listeners: [tcp], rules: [{backendRefs: [echo]}]}'
printf 'global\nnbthread 1\nlisten tcp\nbind 127.0.1.1:5001\ntimeout client 1m\ntimeout server 1m\ntimeout connect 1s\nserver echo 127.0.0.1:4005\n' > haproxy.cfg
haproxy -f haproxy.cfg &
haproxy=$!
within 5 is_open 1 5001
ticks() { awk '{print $14 + $15}' "/proc/$1/stat"; }
# Usage: cost PID PORT
cost() {
    local before
    before=$(ticks "$1")
    is equal peers transfer "$2" 1024 >&2
    echo "$((($(ticks "$1") - before) * 1000 / $(getconf CLK_TCK))) ms"
}
for _ in 1 2 3; do
    own=$(cost "${node_pids[1]}" 5000)
    other=$(cost $haproxy 5001)
    echo "result: raftgate $own, HAProxy $other"
done
