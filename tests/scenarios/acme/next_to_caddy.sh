# Measures the time from a write to a verified handshake on three nodes, next to three Caddy instances that share a directory.
start_all
raftgate certificate auto "$CA" --agree-to-terms --root certs/ca.pem
add_route() { raftgate route set shop --host "$1" --to 127.0.0.1:9001; }
# Usage: measure NAME COMMAND. The command gets a new host, which resolves to the second instance.
measure() {
    local times=() before host start
    before=$(orders)
    for round in 1 2 3 4 5; do
        host=$1$round.n2.test
        start=${EPOCHREALTIME/./}
        $2 "$host"
        within 90 is_served "$host"
        times+=($(((${EPOCHREALTIME/./} - start) / 1000)))
    done
    echo "result: $1: $(printf '%s\n' "${times[@]}" | sort -n | xargs) ms; $(($(orders) - before)) orders for 5 hosts"
}
measure raftgate add_route
kill "${node_pids[@]}"; wait "${node_pids[@]}"

configure() {
    printf '{\nadmin localhost:201%s\ndefault_bind 127.0.1.%s\nacme_ca %s\nacme_ca_root certs/ca.pem\nstorage file_system %s/shared\n}\n' "$1" "$1" "$CA" "$PWD"
    test -z "$2" || printf '%s {\nreverse_proxy 127.0.0.1:9001\n}\n' "$2"
}
for n in 1 2 3; do
    configure $n '' > Caddyfile$n
    HOME=$PWD caddy run --config Caddyfile$n 2> caddy$n.log &
    within 30 curl -fs http://localhost:201$n/config/
done
add_site() { for n in 1 2 3; do configure $n "$1" | curl -fs -o /dev/null -H 'Content-Type: text/caddyfile' --data-binary @- http://localhost:201$n/load; done; }
measure caddy add_site
