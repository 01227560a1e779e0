# Functions for the scenarios. Node N listens on 127.0.1.N, and every host below nN.test resolves to it.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND"; raftgate get certificates' ERR
ip link set lo up
export PYTHONDONTWRITEBYTECODE=1 no_proxy='*' RAFTGATE_SERVER=127.0.1.1:9081,127.0.1.2:9081,127.0.1.3:9081
CA=https://127.0.0.1:14000/dir
# The same CA behind front.py.
FRONT=https://127.0.0.1:14001/dir
KEY=c2VjcmV0IG9mIHRoZSB6b25lIGZvciB0aGUgdGVzdHM=
. "$TOP/tests/cluster.sh"

start_dns() {
    for zone in test delegated; do
        printf '$TTL 1\n@ SOA ns.test. ns.test. 1 60 60 600 1\n@ NS ns.test.\n' > $zone.zone
    done
    printf 'ns A 127.0.0.1\n*.n1 A 127.0.1.1\n*.n2 A 127.0.1.2\n*.n3 A 127.0.1.3\n_acme-challenge.alias CNAME alias.delegated.\n' >> test.zone
    printf '*.cdn A 127.0.2.1\n*.cloud CNAME lb.delegated.\n_acme-challenge.unfollowed CNAME unfollowed.delegated.\n' >> test.zone
    echo 'lb A 127.0.1.1' >> delegated.zone
    cat > named.conf <<EOF
options { directory "$PWD"; pid-file none; session-keyfile none; listen-on { 127.0.0.1; }; recursion yes; dnssec-validation no; };
controls {};
key gate { algorithm hmac-sha256; secret "$KEY"; };
zone "test" { type primary; file "test.zone"; allow-update { key gate; }; };
zone "delegated" { type primary; file "delegated.zone"; allow-update { key gate; }; };
EOF
    named -g -n 1 -4 -c named.conf 2> named.out &
    within 20 prints 127.0.0.1 dig +short @127.0.0.1 ns.test
}

# Starts Pebble. The argument has further settings as JSON, and $LIFETIME is that of certificates in seconds.
start_ca() {
    test -e certs || { raftgate certs ca; raftgate certs node 1 --host 127.0.0.1; }
    jq -n --argjson more "${1:-null}" --argjson lifetime "${LIFETIME:-7776000}" '{pebble: ({
        listenAddress: "127.0.0.1:14000", managementListenAddress: "127.0.0.1:15000", httpPort: 80, tlsPort: 443,
        certificate: "certs/node1.pem", privateKey: "certs/node1-key.pem", certificateValidityPeriod: $lifetime, keyAlgorithm: "ecdsa",
        profiles: {default: {description: "", validityPeriod: $lifetime}}} + $more)}' > pebble.json
    PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=${BAD_NONCES:-5} pebble -config pebble.json -dnsserver 127.0.0.1:53 >> pebble.out 2>&1 &
    ca_pid=$!
    within 60 curl -fs --cacert certs/ca.pem -o root.pem https://127.0.0.1:15000/roots/0
    cat root.pem >> roots.pem
}

# Starts the backend, the DNS webhook and the front of the CA.
start_front() {
    python3 "$SUPPORT/front.py" "$KEY" 2> front.log &
    within 20 curl -fs http://127.0.0.1:9001/
}

# Starts three nodes. The argument has further settings of the HTTPS listener.
start_cluster() {
    for n in 1 2 3; do
        PROXY_PORT=80 LISTENER_KEYS="redirect_to_https = true
[[listener]]
name = 'https'
address = '127.0.1.$n:443'
${1:-tls = true}" write_node $n
        start_node $n
    done
    await_nodes 1 2 3
    within 30 test -s data1/cluster-keys.json -a -s data2/cluster-keys.json -a -s data3/cluster-keys.json
}

# Stops all nodes, runs the commands in the argument, and starts the nodes again.
restart() {
    kill "${node_pids[@]}"
    wait "${node_pids[@]}"
    eval "$1"
    for n in 1 2 3; do start_node $n; done
}

start_all() { start_dns; start_ca "${1:-}"; start_front; start_cluster; }

leader() { raftgate cluster status -o json | jq -e .leader; }
follower() { echo $(($(leader) % 3 + 1)); }

# Usage: issuer NAME SERVER [FIELDS IN YAML]
issuer() {
    raftgate apply -f - <<< "{kind: ACMEIssuer, name: $1, spec: {server: '$2', agreeToTerms: true, tls: {caCertificates: $(jq -Rs . certs/ca.pem)}, ${3:-}}}"
}

# Usage: certificate NAME ISSUER HOSTS
certificate() { raftgate apply -f - <<< "{kind: Certificate, name: $1, spec: {acme: {issuer: $2, hosts: [$3]}}}"; }

# Usage: serial HOST [NODE]. Prints the serial number of a certificate that verifies.
serial() {
    openssl s_client -connect "127.0.1.${2:-1}:443" -servername "$1" -verify_hostname "$1" -verify_return_error -CAfile "${ROOTS:-roots.pem}" \
        < /dev/null 2> /dev/null | openssl x509 -noout -serial
}

# Checks that all nodes present the same valid certificate for a host.
is_served() {
    local first
    first=$(serial "$1" 1) && test "$first" = "$(serial "$1" 2)" && test "$first" = "$(serial "$1" 3)"
}

# Usage: is_renewed HOST OLD_SERIAL
is_renewed() { is_served "$1" && test "$(serial "$1")" != "$2"; }

# Usage: state NAME FIELD
state() { curl -fs "http://127.0.1.${NODE:-1}:9081/v1/certificate-states" | jq -r --arg name "$1" ".items[] | select(.name == \$name) | .$2"; }

# Usage: fault JSON. See front.py.
fault() { echo "$1" > fault.new && mv fault.new fault; }

# Usage: requests PATH. Prints the number of requests that the front has received below a path.
requests() { grep -c " $1" requests || true; }

# Usage: routes FIRST LAST FORMAT. Adds a route for each number's host.
routes() {
    for host in $(seq -f "$3" "$1" "$2"); do echo "---"$'\n'"{kind: Route, name: $host, spec: {hostnames: [$host]}}"; done | raftgate apply -f - > /dev/null 2>&1
}

# Usage: has STATE COUNT
has() { test "$(curl -fs http://127.0.1.3:9081/v1/certificate-states | jq "[.items[] | select(.state == \"$1\")] | length")" = "$2"; }

orders() { grep -c 'Added order' pebble.out || true; }
issued() { grep -c 'Issued certificate' pebble.out || true; }
