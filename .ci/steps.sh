# Runs the steps of .ci/run and .ci/long. The step NAME is the function step_NAME, and $steps lists them in order.
set -euo pipefail
cd "$(dirname "$0")/.."
exec </dev/null
export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
# Everything is compiled once.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
declare -A finished

# Prints a command and runs it.
show() {
    echo "-- $*"
    "$@"
}

# Runs each step that has not run yet, and prints its time.
run_steps() {
    local name start
    for name in "$@"; do
        [ -z "${finished[$name]:-}" ] || continue
        finished[$name]=1 start=$SECONDS
        echo "== $name"
        "step_$name"
        echo "== $name took $((SECONDS - start)) s"
    done
}

# Exits with the list of steps unless all arguments are in it.
check_names() {
    local name
    for name in "$@"; do
        [[ " ${steps[*]} " != *" $name "* ]] || continue
        [[ $name = -h || $name = --help ]] || echo "$0: there is no step \"$name\"" >&2
        sed -n '/^[^#]/q; s/^# //p' ".ci/${0##*/}" >&2
        echo "Steps: ${steps[*]}" >&2
        [[ $name = -h || $name = --help ]] && exit 0 || exit 2
    done
}
