# 200 transfers of 100 MiB at the same time stay within the default budgets, and have the right checksums.
TOP_KEYS='workers = 2' write_node 1
start_node 1
await_nodes 1
start_gunicorn --threads 200 --timeout 600
put_shop
node=/proc/${node_pids[1]}
# Prints the blocks of the node's nameless files and its counted memory, in bytes.
sample() {
    find "$node/fd" -lname '*(deleted)' -exec stat -Lc %b {} + 2>/dev/null | awk '{ sum += $1 * 512 } END { printf "%.0f ", sum }' || true
    metric 'buffered_bytes.*memory'
    echo
}
while sleep 1; do sample; done >samples &
begin_transfers 200 100
end_transfers
highest() { awk -v column="$1" '$column > most { most = $column } END { print int(most / 1048576) }' samples; }
echo "result: at most $(highest 1) MiB on the disk and $(highest 2) MiB in memory; the process had at most $(awk '/VmHWM/ { print int($2 / 1024) }' "$node/status") MiB"
echo "result: $(metric buffering_skipped_total) of 200 bodies streamed in part"
(($(highest 1) > 1024 && $(highest 1) <= 4096 && $(highest 2) <= 128))
within 10 is 0 metric buffered_bytes
