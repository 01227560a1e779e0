#!/bin/bash
# The first process in the machine of containers.sh.
set -euo pipefail
export PATH=/usr/sbin:/usr/bin HOME=/root
trap 'echo "failed: $BASH_COMMAND"; tail /docker.log; compose logs --tail 10; stty sane' ERR
eventually() {
    for _ in {1..90}; do "$@" 2>/dev/null && return; sleep 2; done
    "$@"
}

mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
ln -sfn /proc/self/fd /dev/fd
dockerd >/docker.log 2>&1 &
eventually docker ps

# These replace the Dockerfile's two images. Their `cargo` copies the finished program, which is already stripped.
docker import /base.tar debian:bookworm-slim
printf '#!/bin/sh\ntest -e Cargo.toml && mkdir -p target/dist && ln -s /program target/dist/raftgate\n' >/builder/cargo
chmod +x /builder/cargo
docker build -q -t "$(sed -n 's/^ARG BUILD_IMAGE=//p' /source/cluster/Dockerfile)" -f - /builder <<END
FROM debian:bookworm-slim
COPY program /
COPY cargo /usr/bin/
COPY ca-certificates.crt /etc/ssl/certs/
RUN ln -s true /usr/bin/strip
END

# shellcheck source=/dev/null
. /scenario.sh
echo "the containers work, after $SECONDS s"
# Changing the terminal's settings waits for its output.
stty sane
echo b >/proc/sysrq-trigger
