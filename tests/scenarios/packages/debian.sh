#!/usr/bin/env bash
# The package in three bare Debian systems with systemd: installed with the previous release, formed, upgraded under traffic, used
# with the features that the unit could restrict, and purged.
# Needs root, debootstrap, systemd-container, iproute2, dnsmasq, Pebble and python3. The machines have a network of their own.
# Usage: tests/scenarios/packages/debian.sh PROGRAM PREVIOUS_PROGRAM
set -Eeuo pipefail
new=$(realpath "$1") old=$(realpath "$2")
# shellcheck source=tests/scenarios/packages/machines.sh
. "$(dirname "$0")/machines.sh"
# The earlier package is the new one with the previous program.
dpkg-deb --raw-extract bare/root/new.deb earlier
install --strip "$old" earlier/usr/bin/raftgate
sed -i 's/^Version: .*/Version: 0.0.1/' earlier/DEBIAN/control
dpkg-deb -Znone --build earlier bare/root/old.deb >/dev/null

boot_machines

SECONDS=0
"$old" init --host 10.79.0.1,10.79.0.2,10.79.0.3 >/dev/null
# The traffic below is plain HTTP.
sed -i '/redirect_to_https/d' node?/node.toml
# shellcheck source=/dev/null
. client.env
for id in 1 2 3; do
    cp -R "node$id" "machine$id/root"
    on "$id" sh -ec "cd /root; dpkg -i old.deb; install -g raftgate -m 640 node$id/* /etc/raftgate; systemctl enable --now raftgate" >/dev/null
done
within 60 outside "$old" route set app --to 10.79.0.254:9001 --wait
echo "formed in $SECONDS s"

# The nodes restart in place, so each must accept every connection.
traffic() {
    for turn in $(seq 20000); do
        [ ! -e stop ] || break
        outside curl -s --noproxy '*' -m 10 -o /dev/null -w '%{http_code} %{exitcode}\n' "http://10.79.0.$((turn % 3 + 1))/" || true
    done
}
traffic >statuses & sending=$!
for id in 1 2 3; do
    on "$id" dpkg -i /root/new.deb 2>&1 | tee upgraded
    prints "restarted: process $(on "$id" systemctl show -P MainPID raftgate) " cat upgraded
    awk '/error/ { exit 1 }' upgraded
    within 60 outside curl -fs --noproxy '*' --cacert certs/ca.pem "https://10.79.0.$id:9081/readyz/control"
    on "$id" sh -ec 'cmp /proc/$(systemctl show -P MainPID raftgate)/exe /usr/bin/raftgate; systemctl reload raftgate'
    outside "$new" route set "after-$id" --path "/after-$id" --to app --wait >/dev/null
done
touch stop
wait "$sending"
echo "upgraded; responses: $(sort statuses | uniq -c)"
[ "$(sort -u statuses)" = "200 0" ]
[ -z "$(on 1 systemd-analyze verify raftgate.service 2>&1)" ]
within 60 outside "$new" cluster raise-feature-level
"$new" certs ca --dir site >/dev/null
"$new" certs node 1 --dir site --host shop.test >/dev/null
within 60 outside "$new" certificate set shop --cert site/node1.pem --key site/node1-key.pem --wait
outside curl -fsS --noproxy '*' -o /dev/null --cacert site/ca.pem --resolve shop.test:443:10.79.0.3 https://shop.test/

# Files, a socket, a script, a reload and ACME's port 80, within the unit's restrictions.
serve_socket='import http.server, os, socketserver
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\nsocket")
os.umask(0)
socketserver.UnixStreamServer("machine1/srv/app.sock", Handler).serve_forever()'
python3 -c "$serve_socket" & pids+=($!)
for id in 1 2 3; do
    on "$id" sh -ec 'mkdir -m 755 /srv/www; echo file > /srv/www/files; chmod 644 /srv/www/files
        printf "[files]\nroots = { www = \"/srv/www\" }\nsockets = [\"/srv/app.sock\"]\n" >> /etc/raftgate/node.toml; systemctl reload raftgate'
done
"$new" certs node 2 --dir site --host 10.79.0.254 >/dev/null
echo '{"pebble": {"listenAddress": "10.79.0.254:14000", "httpPort": 80, "tlsPort": 443, "certificate": "site/node2.pem", "privateKey": "site/node2-key.pem"}}' >pebble.json
ip netns exec "$net-switch" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file --no-resolv --local=/test/ --host-record=auto.test,10.79.0.2 & pids+=($!)
PEBBLE_VA_NOSLEEP=1 ip netns exec "$net-switch" pebble -config pebble.json -dnsserver 127.0.0.1:53 >pebble.log 2>&1 & pids+=($!)
outside "$new" apply --wait -f - >/dev/null <<END
{kind: Service, name: files, spec: {files: {root: www}}}
---
{kind: Service, name: socket, spec: {endpoints: [{address: "unix:/srv/app.sock"}]}}
---
{kind: Policy, name: script, spec: {script: {source: 'function envoy_on_request(h) h:respond({[":status"] = "200"}, "script") end'}}}
---
kind: Route
name: restricted
spec:
  rules:
  - {matches: [{path: /files}], backendRefs: [files]}
  - {matches: [{path: /socket}], backendRefs: [socket]}
  - {matches: [{path: /script}], filters: [{type: Policy, policy: {name: script}}]}
---
kind: ACMEIssuer
name: pebble
spec: {server: "https://10.79.0.254:14000/dir", agreeToTerms: true, challenges: [HTTP-01], tls: {caCertificates: $(jq -Rs . site/ca.pem)}}
---
{kind: Certificate, name: auto, spec: {acme: {issuer: pebble, hosts: [auto.test]}}}
END
page() { outside curl -sS --noproxy '*' "http://10.79.0.1/$1"; }
within 20 is file page files
within 20 is socket page socket
is script page script
within 90 prints Pebble outside curl -vk --noproxy '*' --resolve auto.test:443:10.79.0.3 https://auto.test/
echo "files, a socket, a script and HTTP-01 work"

# The restriction that the unit omits takes openat2 away, and the node says so.
on 1 sh -ec 'mkdir /run/systemd/system/raftgate.service.d; printf "[Service]\nRestrictSUIDSGID=yes\n" > /run/systemd/system/raftgate.service.d/test.conf
    systemctl daemon-reload; systemctl restart raftgate'
within 60 prints openat2 outside "$new" status
within 20 prints openat2 on 1 journalctl -u raftgate
on 1 sh -c "rm -r /run/systemd/system/raftgate.service.d; systemctl daemon-reload"

for id in 1 2 3; do
    on "$id" dpkg --purge raftgate >/dev/null
    left=$(on "$id" sh -c 'find / -xdev -iname "*raftgate*"; grep -h raftgate /etc/passwd /etc/group /proc/[0-9]*/comm || true')
    echo "left on machine $id: $left"
    [ "$left" = /var/lib/raftgate ]
    [ -e "machine$id/var/lib/raftgate/identity" ]
done
