# 200,000 senders stay within the limits, while an established flow and HTTP go on.
FOUNDERS=1 start_all
datagrams echo 4100 &
forward UDP 5100 '"127.0.0.1:4100"'
put Listener web '{port: 80}'
put Route web '{rules: [{backendRefs: [web]}]}'
metric() { curl -fs 127.0.1.1:9081/metrics | awk -v name="$1" 'index($0, name) && !/^#/ { sum += $NF } END { print sum + 0 }'; }
page() { curl -fsS --max-time 5 -o /dev/null -w '%{time_total}\n' http://127.0.1.1/; }
median() { sort -n "$1" | awk '{ all[NR] = $1 } END { printf "%.1f ms", 1000 * all[int((NR + 1) / 2)] }'; }
for _ in {1..50}; do page; done > before
datagrams flood 5100 200000 &
flood=$!
while kill -0 $flood 2> /dev/null; do
    page >> during
    test "$(metric raftgate_streams_active)" -le $((16384 + 512))
done
wait $flood
open=$(metric raftgate_streams_active)
test $((open + $(metric 'result="displaced"'))) = 200001
prints 'displaced or refused UDP flows' raftgate status
echo "result: $open flows are open, in $(awk '/VmHWM/ { print int($2 / 1024) }' "/proc/${node_pids[1]}/status") MiB"
echo "result: HTTP took $(median before) before, and $(median during) during the flood"
