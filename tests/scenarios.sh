# Runs the scenarios in the folder of the script that includes this one. Each has its own namespaces, where only loopback exists. Needs root.
# With KEEP=1, the files of each scenario stay.
set -euo pipefail
program=$(realpath "$1")
here=$(dirname "$(realpath "$0")")
status=0
for scenario in "${@:2}"; do
    work=$(mktemp -d)
    mkdir "$work/bin"
    ln -s "$program" "$work/bin/raftgate"
    start=$SECONDS
    script=". '$here/helpers.sh'; . '$here/scenarios/$scenario.sh'"
    [ ! -e "$here/scenarios/$scenario.py" ] || script="PYTHONPATH='$here' no_proxy='*' python3 -B '$here/scenarios/$scenario.py'; exit"
    # All processes end with the first one in the PID namespace.
    if (cd "$work" && HERE=$here PATH=$work/bin:$PATH timeout -s KILL 30m unshare --net --pid --fork --mount-proc --kill-child \
        bash -c "$script") > "$work/output" 2>&1; then
        echo "$scenario: ok in $((SECONDS - start)) s"
        sed -n 's/^result: /  /p' "$work/output"
    else
        echo "$scenario: FAILED"
        tail -n 30 "$work/output" "$work"/*.log
        status=1
    fi
    if [ -n "${KEEP:-}" ]; then echo "  the files are in $work"; else rm -r "$work"; fi
done
exit $status
