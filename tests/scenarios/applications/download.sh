# A download of 1 GiB is resumed, and the node's memory stays the same.
start_gateway
head -c 1M /dev/urandom > block
for _ in $(seq 1024); do cat block; done > release/large
put Service site '{files: {root: www}}'
put Route site '{rules: [{backendRefs: [site]}]}'
peak() { awk '/VmHWM/ {print int($2 / 1024)}' "/proc/${node_pids[1]}/status"; }
before=$(peak)
# The first part comes from the disk, not from the kernel's cache.
sync release/large
dd if=release/large iflag=nocache count=0 status=none
{ curl -s "$GATEWAY/large" || true; } | head -c 300M > copy
curl -fsS -C - -o copy -H "If-Range: $(header ETag /large -I)" "$GATEWAY/large"
cmp copy release/large
echo "result: the peak grew by $(($(peak) - before)) MiB"
test $(($(peak) - before)) -lt 32
