#!/bin/bash
# The first process in the machine of containers.sh.
set -euo pipefail
export PATH=/usr/sbin:/usr/bin HOME=/root
compose() { docker compose --progress quiet -f /source/cluster/compose.yaml "$@"; }
trap 'tail /docker.log; compose logs --tail 10' ERR
eventually() {
    for _ in {1..90}; do "$@" 2>/dev/null && return; sleep 2; done
    "$@"
}
serves() { [ "$(curl -sS -m 10 "http://$1/")" = hello ]; }

mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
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

compose up --build -d
eventually compose run --rm -T cli cluster status </dev/null
# shellcheck disable=SC2016
docker run -d --name backend --network host debian:bookworm-slim perl -MIO::Socket::INET -e '
    $port = IO::Socket::INET->new(LocalPort => 9001, Listen => 9);
    while ($client = $port->accept) { while (<$client>) { last if /^\r/ } print $client "HTTP/1.0 200 OK\r\n\r\nhello"; close $client }'
eventually compose run --rm -T cli route set hello --to 172.17.0.1:9001 </dev/null
for port in 8081 8082 8083; do eventually serves "127.0.0.1:$port"; done
compose down
compose up -d --scale proxy=1
for address in 127.0.0.1:{8081,8082,8083} "$(compose port proxy 80)"; do eventually serves "$address"; done
eventually compose run --rm -T cli cluster status </dev/null
echo "the containers work, after $SECONDS s"
# Changing the terminal's settings waits for its output.
stty sane
echo b >/proc/sysrq-trigger
