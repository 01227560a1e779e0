# Sourced by the scripts next to this one that start proxies in turn: a folder for their files, and the end of their processes.
. "$(dirname "${BASH_SOURCE[0]}")/../tests/cluster.sh"
work=$(mktemp -d)
chmod 755 "$work"
pids=()
stop() {
    [ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    pids=()
}
trap 'stop; rm -rf "$work"' EXIT
