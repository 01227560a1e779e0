# shellcheck shell=bash
# Routes to Podman with and without root, to a container on the host's network, and to the tasks of a Swarm service.
compose() { docker logs --tail 10 gateway; tail /node.log; }
page() { curl -s -m 5 -w ' %{http_code}\n' -H "Host: $1.example.com" 127.0.0.1/ | tr -d '\n' || true; }
gives() { [[ $(page "$1") == *$2* ]]; }
reports() { [[ $(/builder/program status) == *$1* ]]; }
discovery='{kind: Discovery, name: docker, spec: {type: Docker, hostnames: ["*.example.com"]}}'
settings=(RAFTGATE_CLUSTER__INITIAL_MEMBERS='{1 = "127.0.0.1:7081"}')
serve=(serve --node-id 1 --peer-address 127.0.0.1:7081 --admin-address 127.0.0.1:9081 --address 0.0.0.0:80)
# Usage: start_node SOCKET
start_node() {
    env "${settings[@]}" RAFTGATE_DOCKER__SOCKET="$1" /builder/program "${serve[@]}" --data-dir "$(mktemp -d)" 2>/node.log &
    node=$!
    eventually bash -c "/builder/program apply -f - <<<'$discovery'"
}
stop_node() { kill -9 "$node"; wait "$node" || true; }
# shellcheck disable=SC2016
server=(perl -MIO::Socket::INET -e '$port = IO::Socket::INET->new(LocalPort => $ARGV[0], Listen => 99, ReuseAddr => 1);
    while ($client = $port->accept) { while (<$client>) { last if /^\r/ } print $client "HTTP/1.0 200 OK\r\n\r\n$ENV{HOSTNAME}"; close $client }')

# Podman needs these without systemd, and pasta needs a default route.
mkdir -p /run/user/1000 /dev/shm /dev/pts /etc/containers
mount -t tmpfs none /dev/shm
mount -t devpts none /dev/pts
mount --make-rshared /
modprobe tun
chmod 666 /dev/net/tun
chmod 755 /
ip link add eth0 up type dummy
ip address add 192.0.2.1/24 dev eth0
ip route add default via 192.0.2.254
printf '[engine]\ncgroup_manager="cgroupfs"\nevents_logger="file"\n[containers]\ncgroups="disabled"\n' >/etc/containers/containers.conf

echo "== Docker: the host's network and Swarm, with the gateway in a container"
docker swarm init --advertise-addr 192.0.2.1 >/dev/null
docker network create -d overlay --attachable web
docker run -d --name gateway -p 80:80 -v /var/run/docker.sock:/s -v /builder/program:/program -e "${settings[0]}" -e RAFTGATE_DOCKER__SOCKET=/s \
    debian:bookworm-slim /program "${serve[@]}" --data-dir /data
docker network connect web gateway
eventually bash -c "docker exec -i gateway /program apply -f - <<<'$discovery'"
docker run -d --network host -e HOSTNAME=on-host -l raftgate.host=host.example.com -l raftgate.port=8000 debian:bookworm-slim "${server[@]}" 8000
eventually gives host 'on-host 200'
docker service create -q --no-resolve-image --name shop --replicas 3 --network web -p 8001:80 --hostname 'task{{.Task.Slot}}' \
    --container-label raftgate.host=shop.example.com --container-label raftgate.port=80 debian:bookworm-slim "${server[@]}" 80
for task in 1 2 3; do eventually gives shop "task$task 200"; done
docker rm -f gateway
docker service rm shop

echo "== Podman as root: an exposed port, and health"
podman import -q -c 'EXPOSE 80' /base.tar shop
podman system service -t 0 unix:///run/podman.sock &
start_node /run/podman.sock
podman run -d --name shop -h shop -l raftgate.host=shop.example.com --health-cmd 'test -e /ready' --health-retries 1 shop "${server[@]}" 80
eventually gives shop 503
eventually reports 'containers are not ready'
podman exec shop touch /ready
podman healthcheck run shop
eventually gives shop 'shop 200'
podman kill shop
eventually gives shop 503
stop_node

echo "== Podman without root: pasta, a bridge, and a port that is not published"
useradd -m -u 1000 user
chown user /run/user/1000
cd /home/user || exit
rootless() { setpriv --reuid 1000 --regid 1000 --init-groups env HOME=/home/user XDG_RUNTIME_DIR=/run/user/1000 podman "$@"; }
rootless import -q -c 'EXPOSE 80' /base.tar shop
rootless system service -t 0 unix:///run/user/1000/podman.sock &
start_node /run/user/1000/podman.sock
rootless network create --disable-dns web
rootless run -d -h pasta -p 127.0.0.1::80 -l raftgate.host=pasta.example.com shop "${server[@]}" 80
rootless run -d -h bridge --network web -p 8080:80 -l raftgate.host=bridge.example.com shop "${server[@]}" 80
rootless run -d --network web -l raftgate.host=hidden.example.com shop "${server[@]}" 80
for name in pasta bridge; do eventually gives $name "$name 200"; done
eventually reports 'publish its port'
