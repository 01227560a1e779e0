# Creates the folder $work. At the exit, it deletes that folder and stops the processes in $pids.
. "$(dirname "${BASH_SOURCE[0]}")/../../cluster.sh"
work=$(mktemp -d)
chmod 755 "$work"
pids=()
stop() {
    [ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    pids=()
}
trap 'stop; rm -rf "$work"' EXIT
