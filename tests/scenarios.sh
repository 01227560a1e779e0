# Runs the scenarios in the folder of the script that includes this one. Each has its own namespaces, where only loopback exists. Needs root.
set -euo pipefail
program=$(realpath "$1")
here=$(dirname "$(realpath "$0")")
status=0
for scenario in "${@:2}"; do
    work=$(mktemp -d)
    mkdir "$work/bin"
    ln -s "$program" "$work/bin/raftgate"
    start=$SECONDS
    # All processes end with the first one in the PID namespace.
    if (cd "$work" && HERE=$here PATH=$work/bin:$PATH timeout -s KILL 15m unshare --net --pid --fork --mount-proc --kill-child \
        bash -c ". '$here/helpers.sh'; . '$here/scenarios/$scenario.sh'") > "$work/output" 2>&1; then
        echo "$scenario: ok in $((SECONDS - start)) s"
        sed -n 's/^result: /  /p' "$work/output"
    else
        echo "$scenario: FAILED"
        tail -n 30 "$work/output" "$work"/*.log
        status=1
    fi
    rm -r "$work"
done
exit $status
