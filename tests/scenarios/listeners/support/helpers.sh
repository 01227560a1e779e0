# Functions for the scenarios. Node N opens resources on 127.0.1.N, and has no listener in its file.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
ip link set lo up
export PYTHONDONTWRITEBYTECODE=1 no_proxy='*' RAFTGATE_SERVER=127.0.1.1:9081 ALLOWED_PORTS='80, 443, "5000-9999"'
. "$TOP/tests/cluster.sh"

peers() { python3 "$SUPPORT/peers.py" "$@"; }

# Starts the founders, and the servers of peers.py. Those on 4001 and 4002 are the services `one` and `two`.
start_all() {
    for n in $(seq "$FOUNDERS"); do write_node "$n"; start_node "$n"; done
    raftgate certs ca
    raftgate certs node 1 --host backend.test
    peers serve 2> peers.log &
    await_nodes $(seq "$FOUNDERS")
    within 20 curl -fs http://127.0.0.1:4000/
    put Service web '{endpoints: ["127.0.0.1:4000"]}'
    put Service one '{protocol: tcp, endpoints: ["127.0.0.1:4001"]}'
    put Service two '{protocol: tcp, endpoints: ["127.0.0.1:4002"]}'
}

# Usage: certificate NAME HOST. Makes a self-signed certificate with the subject NAME, and uploads it.
certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -addext "subjectAltName=DNS:$2" -keyout "$1.key" -out "$1.pem" 2> /dev/null
    within 20 raftgate certificate set "$1" --cert "$1.pem" --key "$1.key" --wait
}

# Usage: https HOST PORT [OPTION...]
https() { curl -sk --max-time 10 --connect-to "::127.0.1.1:$2" "${@:3}" "https://$1/"; }

# Usage: subject HOST PORT
subject() { openssl s_client -connect "127.0.1.1:$2" -servername "$1" < /dev/null 2> /dev/null | sed -n 's/^subject=CN *= *//p'; }

# Usage: is_open NODE PORT
is_open() { ss -Hltn "src 127.0.1.$1:$2" | grep . > /dev/null; }
is_closed() { ! is_open "$@"; }

datagrams() { python3 "$SUPPORT/datagrams.py" "$@"; }

# Usage: forward PROTOCOL PORT ENDPOINTS [FIELDS OF THE RULE] [FIELDS OF THE SERVICE]. All resources are named like udp-5353.
forward() {
    local name=${1,,}-$2
    put Listener "$name" "{port: $2, protocol: $1}"
    put Service "$name" "{protocol: ${1,,}, endpoints: [$3], ${5:-}}"
    put "$1Route" "$name" "{listeners: [$name], rules: [{backendRefs: [$name], ${4:-}}]}"
}
