# No transfer is lost to a full disk, a read-only directory or a restart in place, and no file outlasts kill -9.
leave_first_process
mkdir data1 other
mount -t tmpfs -o size=400M small data1
mount -t tmpfs -o ro readonly other
free_mebibytes() { df -BM --output=avail data1 | tr -dc 0-9; }
has_buffers() { (($(metric 'buffered_bytes.*disk' "$@") > 0)); }
has_free() { (($(free_mebibytes) >= $1)); }
has_less_free() { ! has_free "$1"; }
write_node 1
start_node 1
await_nodes 1
start_gunicorn --threads 16
put_shop

# The buffers share the disk with the Raft log, and stop at their floor of 296 MiB.
begin_transfers 16 40
within 30 prints 'buffers.free_space' raftgate status
has_free 295
put Policy still-writable '{cors: {allowOrigins: ["*"]}}'
echo "result: a full disk: $(free_mebibytes) MiB stay free, and $(metric 'buffering_skipped.*free_space') of 16 bodies stream"
end_transfers
within 10 has_free 380

begin_transfers 4 20
raftgate restart --config node1.toml --unsupervised | tee restarted
end_transfers
within 40 has_free 380
echo "result: a restart in place has lost no transfer"

begin_transfers 4 40
within 10 has_less_free 370
kill -KILL "$(sed -n 's/.*restarted: process \([0-9]*\).*/\1/p' restarted)"
within 10 has_free 380
kill "$transfers"
echo "result: nothing remains after kill -9"

printf '[buffers]\ndir = "other"\n' >>node1.toml
start_node 1
await_nodes 1
begin_transfers 4 20
end_transfers
prints 'cannot write to other: Read-only file system' raftgate status
echo "result: a read-only directory: $(metric 'buffering_skipped.*error') of 4 bodies stream"

# As in the chart's pods, only the data directory of this ephemeral node is writable. It has a disk of its own,
# because the machine's may be below the floor.
EPHEMERAL=1 write_node 2
mkdir volume
mount -t tmpfs -o size=1G volume volume
sed -i 's|"data2"|"volume/data"|' node2.toml
unshare --mount sh -ec 'mount -o remount,bind,ro /; cd "$PWD"; exec raftgate serve --config node2.toml' 2>node2.log &
await_nodes 2
begin_transfers 4 20 127.0.1.2
within 10 has_buffers 127.0.1.2
end_transfers
is 0 metric buffering_skipped_total 127.0.1.2
