# Functions for all scripts that run nodes. The scripts in JavaScript and Python call `write_node` too.
# Node N listens on $SUBNET.N, and has the files nodeN.toml, nodeN.log and dataN in the current directory.
: "${SUBNET:=127.0.1}" "${PEER_PORT:=7081}" "${ADMIN_PORT:=9081}" "${PROXY_PORT:=8081}" "${FOUNDERS:=3}"
# The process of each node, by its number.
node_pids=()

# Usage: within SECONDS COMMAND... Repeats the command until it succeeds. Only the last attempt's output is shown.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" > /dev/null 2>&1; do
        ((SECONDS < end)) || { echo "not within $1 s: ${*:2}" >&2; "${@:2}"; return; }
        sleep 0.05
    done
}

# Usage: prints TEXT COMMAND...
prints() {
    local text
    text=$("${@:2}" 2>&1) || true
    grep -qF -- "$1" <<< "$text" || { echo "expected \"$1\" from ${*:2}: $text"; return 1; }
}

# Usage: is EXPECTED COMMAND...
is() {
    local text
    text=$("${@:2}")
    test "$text" = "$1" || { echo "expected \"$1\" from ${*:2}: $text"; return 1; }
}

# Usage: put KIND NAME SPEC_IN_YAML
put() { raftgate apply --wait --yes -f - <<< "{kind: $1, name: $2, spec: $3}"; }

# Usage: write_node N. Nodes 1 to $FOUNDERS found the cluster, and the others join it, with EPHEMERAL=1 without an ID.
# $TOP_KEYS, $CLUSTER_KEYS, $ADMIN_KEYS and $LISTENER_KEYS are added to their tables. $NODE_HOST replaces the node's address.
# With $ALLOWED_PORTS, the node has `[listener_resources]` instead of a listener.
write_node() {
    local host=${NODE_HOST:-$SUBNET.$1} id="node_id = $1" members='' peers='' origin founder
    for founder in $(seq "$FOUNDERS"); do
        members+="${members:+, }$founder = \"$SUBNET.$founder:$PEER_PORT\""
        peers+="${peers:+,}$SUBNET.$founder:$PEER_PORT"
    done
    if (($1 <= FOUNDERS)); then
        origin="initial_members = { $members }"
    elif [ -n "${EPHEMERAL:-}" ]; then
        id='' origin="join = \"$peers\""$'\nephemeral = true'
    else
        origin="join = \"$SUBNET.1:$PEER_PORT\""
    fi
    local listener="[[listener]]"$'\n'"address = \"$host:$PROXY_PORT\""
    [ -z "${ALLOWED_PORTS:-}" ] || listener="[listener_resources]"$'\n'"address = \"$host\""$'\n'"allowed_ports = [$ALLOWED_PORTS]"
    cat > "node$1.toml" <<END
$id
data_dir = "data$1"
${TOP_KEYS:-}
[cluster]
peer_address = "$host:$PEER_PORT"
$origin
${CLUSTER_KEYS:-}
[admin]
address = "$host:$ADMIN_PORT"
${ADMIN_KEYS:-}
$listener
${LISTENER_KEYS:-}
END
}

# Usage: start_node N [PROGRAM]
start_node() {
    "${2:-raftgate}" serve --config "node$1.toml" 2>> "node$1.log" &
    node_pids[$1]=$!
}

# Usage: await_nodes N... Waits until the nodes, which have no TLS at the admin port, can serve reads.
await_nodes() {
    local node
    for node in "$@"; do within 30 curl -fsS --noproxy '*' "http://$SUBNET.$node:$ADMIN_PORT/readyz/control"; done
}

# Runs the calling script in a subshell. A child of a container's first process refuses to restart in place.
leave_first_process() {
    ((BASHPID == 1)) || return 0
    # shellcheck source=/dev/null
    (. "${BASH_SOURCE[1]}")
    exit
}
