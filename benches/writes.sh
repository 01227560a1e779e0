#!/usr/bin/env bash
# Measures the idle CPU time and the writes of three nodes, in turns with three members of etcd. Each ratio is the median over the rounds.
# Needs etcd, and raftgate-load (`cargo install --path benches/load --locked`).
# Usage: [ROUNDS=9] [CLIENTS='1 64'] [IDLE_SECONDS=20] benches/writes.sh PROGRAM...
set -euo pipefail
. "$(dirname "$0")/three-nodes.sh"
need_programs "$@"
read -ra client_counts <<<"${CLIENTS:-1 64}"
need_positive CLIENTS "${client_counts[@]}"
need_positive ROUNDS "${ROUNDS:=9}"
need_positive IDLE_SECONDS "${IDLE_SECONDS:=20}"
need etcd raftgate-load curl
programs=(etcd "${programs[@]}")
seconds=2
cd "$work"

members=$(for n in 1 2 3; do echo "m$n=http://127.201.0.$n:$PEER_PORT"; done | paste -sd ,)
for n in 1 2 3; do
    etcd --name "m$n" --initial-cluster "$members" --{listen,advertise}-client-urls="http://127.201.0.$n:$ADMIN_PORT" \
        --{listen,initial-advertise}-peer-urls="http://127.201.0.$n:$PEER_PORT" 2>"etcd$n.log" &
    pids+=($!)
done
within 30 curl -fs --noproxy '*' "127.201.0.1:$ADMIN_PORT/health"
for index in $(seq $#); do
    mkdir "$work/$index" && cd "$work/$index"
    SUBNET=127.201.$index
    for n in 1 2 3; do write_node $n; start_node $n "${programs[index]}"; pids+=($!); done
    await_nodes 1 2 3
    "${programs[index]}" --server "$SUBNET.1:$ADMIN_PORT" route set backend --to 127.0.0.1:9 --wait >/dev/null
done

# Usage: microseconds INDEX. Prints the CPU time of a cluster.
microseconds() { for pid in "${pids[@]:3*$1:3}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { printf "%.0f", sum * 1e4 }'; }
# Usage: summary COLUMN FILE. Prints the median and the range.
summary() { cut -d ' ' -f "$1" "$2" | sort -g | awk '{ all[NR] = $1 } END { printf "%s (%s-%s)", all[int((NR + 1) / 2)], all[1], all[NR] }'; }

for index in "${!programs[@]}"; do idle[index]=$(microseconds "$index"); done
sleep "$IDLE_SECONDS"
for index in "${!programs[@]}"; do
    echo "idle, ${programs[index]##*/}: $((($(microseconds "$index") - idle[index]) / IDLE_SECONDS / 1000)) ms of CPU time per second"
done
for clients in "${client_counts[@]}"; do
    for round in $(seq "$ROUNDS"); do
        for index in "${!programs[@]}"; do
            ((index == 0)) && mode=etcd || mode=routes
            # A single client visits each node in turn, because the leader is faster.
            mapfile -t nodes < <(for n in 0 1 2; do echo "127.201.$index.$(((round + n) % 3 + 1)):$ADMIN_PORT"; done)
            before=$(microseconds "$index")
            count[index]=$(raftgate-load "$mode" "$clients" $seconds "${nodes[@]}")
            printf '%d %d %.2f\n' $((count[index] / seconds)) $((($(microseconds "$index") - before) / count[index])) \
                "$((1000 * count[index] / count[0]))e-3" >>"$clients-$index"
        done
    done
    for index in "${!programs[@]}"; do
        file=$clients-$index
        echo "$clients clients, ${programs[index]##*/}: $(summary 1 "$file") writes/s, $(summary 2 "$file") us of CPU time each, ratio $(summary 3 "$file")"
    done
done
