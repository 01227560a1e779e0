#!/usr/bin/env bash
# `cluster create --service` and `join --service` under systemd: machines 1 and 3 have only the program, and machine 2 the package.
# Needs root, debootstrap, systemd-container, iproute2 and python3.
# Usage: tests/scenarios/packages/service.sh PROGRAM
set -Eeuo pipefail
new=$(realpath "$1")
# shellcheck source=tests/scenarios/packages/machines.sh
. "$(dirname "$0")/machines.sh"
install --strip "$new" bare/root/raftgate
boot_machines
on 2 dpkg -i /root/new.deb >/dev/null
invitation_in() { grep -o 'rgi_[^ ]*'; }
page() { outside curl -fsS --noproxy '*' -o /dev/null --cacert site/ca.pem --resolve "shop.test:443:10.79.0.$1" https://shop.test/; }

SECONDS=0
invitation=$(on 1 /root/raftgate cluster create --host 10.79.0.1 --service | invitation_in)
on 2 raftgate cluster join "$invitation" --service
ip -n "$net-3" route add unreachable 10.79.0.2
on 3 /root/raftgate cluster join "$invitation" --service >joined 2>&1
for words in 'cannot reach node 2' '3 voters, but survives no failure' 'Node 2 is unreachable'; do prints "$words" cat joined; done
ip -n "$net-3" route delete unreachable 10.79.0.2
within 20 prints 'survives the failure of 1 voter' on 1 raftgate status
echo "three voters in $SECONDS s"
"$new" certs ca --dir site >/dev/null
"$new" certs node 1 --dir site --host shop.test >/dev/null
cp -R site machine3/root
prints 'through node 3' on 3 raftgate route set shop --to 10.79.0.254:9001
on 3 raftgate certificate set shop --cert /root/site/node1.pem --key /root/site/node1-key.pem --wait
for id in 1 2 3; do page "$id"; done
is 'root 755' on 1 stat -c '%U %a' /usr/local/bin/raftgate
prints 'already set up' on 2 raftgate cluster join "$invitation" --service
prints 'no server responded' on 2 env RAFTGATE_SERVER=127.0.0.1:1 raftgate status
on 2 systemctl reload raftgate

on 2 test -f /etc/needrestart/conf.d/raftgate.conf

# The unit's sandbox.
head -c 30M /dev/urandom >bare/srv/large
on 1 raftgate apply --wait -f - <<<'{kind: Service, name: shop, spec: {endpoints: [10.79.0.254:9001], buffering: {}}}'
has_buffer() { (($(on 1 sh -c 'ls -l /proc/$(systemctl show -P MainPID raftgate)/fd' | grep -c '/var/lib/raftgate.*(deleted)') > 0)); }
outside curl -fsS --noproxy '*' --limit-rate 5M --cacert site/ca.pem --resolve shop.test:443:10.79.0.1 https://shop.test/large | cmp - bare/srv/large & loading=$!
within 5 has_buffer
wait "$loading"
move_backups() { on 1 sh -ec "sed -i 's|^dir = .*|dir = \"$1\"|' /etc/raftgate/node.toml; systemctl reload raftgate"; }
move_backups /srv/backups
within 20 prints ReadWritePaths on 1 raftgate status
move_backups /var/tmp/backups
within 20 prints PrivateTmp on 1 raftgate status
move_backups /var/lib/raftgate-backups
on 1 sh -ec 'install -m 600 /dev/null /run/docker.sock; cp /etc/raftgate/node.toml /root
    printf "[docker]\nsocket = \"/run/docker.sock\"\n" >>/etc/raftgate/node.toml; raftgate restart'
on 1 raftgate apply -f - <<<'{kind: Discovery, name: docker, spec: {type: Docker, hostnames: [a.test]}}'
within 20 prints SupplementaryGroups=docker on 1 raftgate status
on 1 raftgate delete discovery docker --yes
on 1 sh -ec 'cat /root/node.toml >/etc/raftgate/node.toml; raftgate restart'

# Upgrades in place under load. systemd must follow the new process, and notice its crash.
main_pid() { on 2 systemctl show -P MainPID raftgate; }
while [ ! -e stop ]; do page 2 && echo ok || echo failed; done >pages & sending=$!
for _ in 1 2; do
    on 2 apt-get install -y --reinstall /root/new.deb >upgrade
    prints "restarted: process $(main_pid) " cat upgrade
done
touch stop
wait "$sending"
is ok sort -u pages
echo "upgraded in place during $(wc -l <pages) requests"
is 0 on 2 systemctl show -P NRestarts raftgate
on 2 sh -ec "systemctl reload raftgate; kill -KILL $(main_pid)"
within 20 is 1 on 2 systemctl show -P NRestarts raftgate
within 20 page 2
on 3 sh -ec 'raftgate restart; systemctl restart raftgate'
within 10 prints 'stopped node=3' on 3 journalctl -u raftgate

# A lost disk, and a rotation within the unit's restrictions.
on 3 sh -ec 'systemctl stop raftgate; rm -r /var/lib/raftgate'
invitation=$(on 1 raftgate cluster invite --replace 3 | invitation_in)
prints 'survives one failure' on 3 raftgate cluster join "$invitation" --service
page 3
on 2 sh -ec 'raftgate cluster rotate --yes; raftgate cluster rotate --finish --yes'
on 3 raftgate secrets export /root/gate.key
within 20 prints 'no problems' on 1 raftgate status

# All machines are lost. Machine 3 takes its next backup now.
on 3 sh -ec 'rm /var/lib/raftgate-backups/*; systemctl restart raftgate'
within 20 on 3 sh -c 'cp /var/lib/raftgate-backups/*.backup /root/gate.backup'
for id in 1 2 3; do on "$id" sh -ec 'systemctl stop raftgate; rm -r /var/lib/raftgate /etc/raftgate'; done
invitation=$(on 3 raftgate cluster create --host 10.79.0.3 --from /root/gate.backup --key-file /root/gate.key --service | invitation_in)
on 1 raftgate cluster join "$invitation" --service & first=$!
on 2 raftgate cluster join "$invitation" --service
wait "$first"
for id in 1 2 3; do within 10 page "$id"; done
echo "restored"
