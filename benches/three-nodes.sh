# Sourced by the benchmarks that run three nodes in front of nginx. Node N listens on 127.0.0.N. All processes end with the script.
SUBNET=127.0.0 PEER_PORT=18571 ADMIN_PORT=18581 PROXY_PORT=18591
. "$(dirname "${BASH_SOURCE[0]}")/../tests/cluster.sh"
work=$(mktemp -d)
pids=()
end() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait
    rm -rf "$work"
}
trap end EXIT

# need TOOL...: they are installed.
need() {
    for tool in "$@"; do
        command -v "$tool" >/dev/null || { echo "$tool is not installed" >&2; exit 1; }
    done
}

# need_programs ARGUMENT...: prints the script's opening comment and exits, unless there are arguments. Sets `programs` to their absolute paths.
need_programs() {
    if [[ ${1:--} = -* ]]; then
        sed -n '1d; /^#/!q; s/^# \?//p' "$0" >&2
        exit 2
    fi
    programs=()
    local argument found
    for argument in "$@"; do
        found=$(PATH=.:$PATH type -P "$argument") || { echo "$argument is not a program; give the path of a raftgate build" >&2; exit 2; }
        programs+=("$(realpath "$found")")
    done
}

# need_positive NAME VALUE...: exits unless each value of the setting is a positive number.
need_positive() {
    for value in "${@:2}"; do
        [[ $value =~ ^[1-9][0-9]*$ ]] || { echo "$1 has \"$value\"; use a positive number, written only with digits" >&2; exit 2; }
    done
}

# start_nginx SERVER...: an nginx with these servers.
start_nginx() {
    cat >"$work/nginx.conf" <<NGINX
daemon off; worker_processes 1; pid $work/nginx.pid; error_log $work/nginx.log;
events { worker_connections 4096; }
http {
    access_log off; keepalive_requests 1000000000; client_max_body_size 1m; client_body_buffer_size 128k;
    client_body_temp_path $work; proxy_temp_path $work; fastcgi_temp_path $work; uwsgi_temp_path $work; scgi_temp_path $work;
    $*
}
NGINX
    nginx -c "$work/nginx.conf" & pids+=($!)
}

# start_nodes PROGRAM TOML MORE: three nodes, with this at the beginning of their configuration and what `MORE ID` prints at its end.
start_nodes() {
    local program id
    program=$(realpath "$1")
    pushd "$work" >/dev/null
    for id in 1 2 3; do
        TOP_KEYS=$2 LISTENER_KEYS=$($3 "$id") write_node "$id"
        start_node "$id" "$program"
    done
    popd >/dev/null
    pids+=("${node_pids[@]}")
    await_nodes 1 2 3 || { cat "$work"/node*.log >&2; exit 1; }
}
