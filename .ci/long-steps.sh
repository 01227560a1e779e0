# The steps of .ci/long, in order. `after` names the builds that a step needs, and `needs` its tools from .ci/install.
for tool in registries nacos caddy compose kubernetes; do
    PATH="$PATH:$PWD/target/$tool/bin"
done
export PYTHONPATH=$PWD/target/nacos/sdk ALL_CASES=1
# cluster/release.sh packs only such a program.
export BUILD_PORTABLE=1
optimised=(--locked --profile long)
export PROGRAM=$PWD/target/long/raftgate
# A future version, with the known bugs and the crash points.
next=target/long/raftgate-next
# The previous release, from which the upgrades start.
previous=target/previous/bin/raftgate
# The fault-injection suite.
suite=target/long/raftgate-jepsen
# Followed by filters, these commands run the tests whose reason starts with "slow".
slow_units=(.ci/cargo-test --locked --lib -- --ignored)
slow_processes=(.ci/cargo-test "${optimised[@]}" --test processes -- --ignored)

# The words of which the steps consist. A failed check does not end its step, so that one run finds all failures.
after() { [ "$mode" != --plan ] || echo "after $*"; }
needs() { must .ci/install "$@"; }
must() { if [ "$mode" = --plan ]; then echo "$*"; else show "$@"; fi; }
check() { must "$@" || { echo "== FAILED: $*" && status=1; }; }

# ---- builds

step_debug() { must cargo test --locked --no-run; }
step_libraries() { must cargo build "${optimised[@]}" -p raftgate-features; }

step_build() {
    after libraries
    must cargo build "${optimised[@]}" --workspace --bins
}

step_build-tests() {
    after build
    must cargo test "${optimised[@]}" --no-run --test processes --test in_process --test simulation
}

step_build-next() {
    after build
    must cargo build "${optimised[@]}" --workspace --bin raftgate --features next-format,known-bugs,crash-points
    must cp "$PROGRAM" "$next"
    must cargo build "${optimised[@]}" --workspace --bins
}

step_release() { must cargo build --locked --release -p raftgate -p raftgate-load; }

step_build-previous() {
    must cargo install --locked --debug --git "file://$PWD" --rev "$(<.ci/previous-release)" --root target/previous --target-dir target/old raftgate
}

# ---- the sources, and the tests in Rust

# .ci/run lints the default features.
step_lint() { check cargo clippy --locked --features known-bugs,crash-points --target-dir target/clippy --workspace --all-targets -- -D warnings; }

repeat() {
    after debug
    for condition; do check env -u ALL_CASES tests/repeat "$condition"; done
}
step_paused-tests() { repeat pauses few-files; }
step_busy-tests() { repeat busy; }
step_slowed-tests() { repeat slow; }

step_large-inputs() {
    after debug
    check "${slow_units[@]}" tests::configuration:: tests::waiting:: apply::tests:: pages::tests:: tests::staging:: \
        tests::http2_floods:: tests::divergence:: tests::learners::
}

step_fuzz() {
    after debug build-tests
    check env RAFTGATE_FUZZ_SECONDS=120 .ci/cargo-test "${optimised[@]}" --test in_process fuzz
    check env RAFTGATE_FUZZ_SECONDS=120 .ci/cargo-test --locked -p raftgate-upstream http1::tests::fuzz
    check env RAFTGATE_TRANSACTIONS=10000 .ci/cargo-test "${optimised[@]}" --test in_process agreement
}

step_schemathesis() {
    after build-tests
    needs schemathesis
    check env RAFTGATE_FUZZ_SECONDS=120 "${slow_processes[@]}" --nocapture openapi::schemathesis
}

step_simulation() {
    after build-tests
    check env RAFTGATE_SIMULATION_SECONDS=300 .ci/cargo-test "${optimised[@]}" --test simulation lasting
    check env RAFTGATE_SIMULATION_SEEDS=0..400 .ci/cargo-test "${optimised[@]}" --test simulation
}

# Usage: seeds VARIABLE=SEEDS CRATE FILTER...
seeds() {
    after build
    check env "RAFTGATE_$1" .ci/cargo-test "${optimised[@]}" -p "raftgate-$2" --lib -- "${@:3}"
}

step_table-seeds() {
    seeds TABLE_SEEDS=0..1000 table tests::random::the_table_agrees
    seeds TABLE_SEEDS=0..150 table --skip policy::
}

step_guard-seeds() {
    seeds GUARD_SEEDS=100..500 kubernetes an_invalid an_unknown a_missing
    seeds OUTCOME_SEEDS=0..1000 kubernetes tests::outcomes
}

step_verdict-seeds() {
    seeds TRIAL_SEEDS=2000 checks judge::trials::tests::harmless
    seeds JUDGE_SEEDS=10000 admin tests::judge::harmless
}

step_outcome-seeds() { seeds OUTCOME_SEEDS=0..1500 proxy tests::outcomes; }
step_link-seeds() { seeds LINK_SEEDS=0..200 raft random_links; }
step_voter-seeds() { seeds VOTER_SEEDS=0..100 raft random_partitions; }
step_acme-seeds() { seeds ACME_SEEDS=0..200 controllers acme; }

step_processes() {
    after build-tests
    check "${slow_processes[@]}" balancer:: docker:: impact:: overview::
    check "${slow_processes[@]}" trials::bad_changes_harm_few upkeep::
    check env RAFTGATE_FLOOD_ROUNDS=5 "${slow_processes[@]}" floods::
}

step_nacos() { needs nacos; }
step_neighbours() { needs neighbours; }

step_registries() {
    after build-tests nacos neighbours
    needs registries etcd dns haproxy
    # The SDK of Nacos does not start without an address outside 127.0.0.0/8.
    check env CARGO_NET_OFFLINE=true unshare --net sh -c 'ip link set lo up && ip address add 192.0.2.1 dev lo && exec "$@"' sh \
        "${slow_processes[@]}" --nocapture registries::
    check env PATH="$PWD/target/neighbours/bin:$PATH" "${slow_processes[@]}" etcd
}

# ---- scenarios

step_console() {
    after build build-previous
    needs browser wrk nginx-light
    check tests/run console faults signing-in lists views
    check env KEYS=100000 tests/run console applications
    check env PICTURE="$PWD/target/logs/overview.png" tests/run console pictures
    check env OTHER="$previous" tests/run console costs
}

acme() {
    after build
    needs acme new-pebble caddy faketime nginx-light
    check env PATH="$PWD/target/new-pebble:$PATH" MOTO="$PWD/target/moto" tests/run acme "$@"
}
step_acme() { acme challenges renewals leader_dies back_off history many_hosts domains cdn renewal_info second_ca client_certificates; }

step_acme-providers() {
    needs moto browser libnss3-tools
    acme browser next_to_caddy providers route53 coverage limits slow_orders listeners
}

step_keycloak() {
    after build
    needs browser keycloak
    check env PROVIDER=keycloak PAUSE_SECONDS=65 tests/run middleware company callers
}

step_middleware() {
    after build
    needs browser provider firewall cache-tests nginx-light
    check env ROUNDS=1000 NGINX=1 tests/run middleware revocation scripts firewall purges cache-suite
}

step_verdicts() {
    after build
    needs browser
    check tests/run middleware catalogue busy-judge frontend busy-frontend
    RATE=1 check tests/run middleware catalogue
}

step_quotas() {
    after build
    needs clients
    for count in 3 30; do check env NODES=$count tests/run middleware quotas; done
}

step_moving-in() {
    after build
    needs clients eureka nginx-light caddy traefik
    check env DEFAULTS=1 LOG_LINES=10000000 tests/run middleware eureka ports
}

# The soak itself needs 30 minutes to judge growth.
declare -A minutes=([soak]=40)
step_soak() {
    after build
    needs clients provider quic-go ngtcp2-client
    check tests/run middleware soak
}

step_http3() {
    after build
    needs browser ngtcp2-client aioquic quic-go caddy envoy ethtool
    check env MIB=100 ROUNDS=100 tests/run http3 clients changes floods next_to_peers
}

step_memory() {
    after build
    needs quic-go
    check tests/run http3 memory
}

step_telemetry() {
    after build
    needs telemetry jaeger
    check tests/run telemetry jaeger frozen
}

step_buffering() {
    after build
    needs deploys nginx-light ngtcp2-client
    check tests/run buffering workers budgets
}

step_upgrades() {
    after build-tests build-next build-previous
    needs haproxy acme deploys
    check tests/run deploys failures waiting
    check env OLD="$previous" tests/run upgrade rolling
    check env OLD="$previous" tests/run acme upgrade
    check "${slow_processes[@]}" versions::
    check "$suite" test --workload traffic --nemesis rolling-upgrade --time 30 --seed 1 --binary "$previous" --other-binary "$PROGRAM"
}

step_packages() {
    after build build-previous
    needs dpkg-dev compose kubernetes debootstrap systemd-container acme
    check tests/scenarios/packages/installed.sh "$PROGRAM"
    check tests/scenarios/packages/manifests.sh "$PROGRAM"
    check tests/scenarios/packages/service.sh "$PROGRAM"
    check tests/scenarios/packages/debian.sh "$PROGRAM" "$previous"
}

step_containers() {
    after build
    needs guest qemu-system-x86
    check tests/scenarios/packages/containers.sh "$PROGRAM" target/guest
    check tests/scenarios/packages/containers.sh "$PROGRAM" target/guest labels.sh
    check tests/scenarios/packages/containers.sh "$PROGRAM" target/guest engines.sh
}

# ---- Kubernetes

step_control-plane() { needs kubernetes conformance; }

kubernetes() {
    after build control-plane
    check tests/run kubernetes "$@"
}
step_conformance() { kubernetes conformance; }
step_kubernetes-policies() { kubernetes policies policy_fields policy_faults policy_reports; }
step_kubernetes-faults() { kubernetes rollouts outages registry drain; }

step_kubernetes-guides() {
    needs acme ngtcp2-client
    kubernetes manual http3 migration acme
    for families in 6 6,4; do check env FAMILIES=$families tests/run kubernetes families; done
}

step_kubernetes-scale() {
    needs traefik
    kubernetes next_to_traefik large many_ingresses
}

step_kubernetes-chart() {
    after neighbours build-previous
    needs helm3 lua5.4 lua-dkjson acme
    kubernetes switches gitops cert_manager buffering
    check env OLD="$previous" tests/run kubernetes upgrade
}

# ---- faults

before_faults() {
    after build-next
    needs faketime
    # Unwritten files of earlier steps would delay the nodes' syncs.
    must sync
}

matrix() {
    before_faults
    # In less time a test may have a single fault, and too few operations during it to be judged.
    check "$suite" matrix --nodes 3 --time 15 --part "$1" --parts 4 --binary "$PROGRAM" --other-binary "$next"
}
step_matrix-1() { matrix 1; }
step_matrix-2() { matrix 2; }
step_matrix-3() { matrix 3; }
step_matrix-4() { matrix 4; }

step_faults() {
    before_faults
    for nemesis in partition-leader-minority kill-leader; do
        check "$suite" test --workload listeners --nemesis $nemesis --time 20 --seed 1
        check "$suite" test --workload cache --nemesis $nemesis --time 20 --seed 1
    done
    check "$suite" test --workload deploys --nemesis kill-leader,pause-follower,partition-leader-minority --time 60 --seed 1
    check "$suite" test --workload trials --nemesis kill-leader,kill-follower,partition-leader-minority,clock-jump --time 60 --seed 1
    check "$suite" test --workload register --nemesis crash-point --time 120 --seed 1 --binary "$next"
}

# The parts include every bug that the suite has.
bugs() {
    before_faults
    check "$suite" bugs --time 15 --part "$1" --parts 3 --binary "$next"
}
step_bugs-1() { bugs 1; }
step_bugs-2() { bugs 2; }
step_bugs-3() { bugs 3; }

# These bugs crash a node, and are not in the suite.
step_known-bugs() {
    after debug
    check .ci/cargo-test --locked --features known-bugs --test processes trials::held::a_change_that_crashes
}

# The limit on elections applies to five minutes, which is longer than a test of the matrix.
step_slow-machines() {
    after build
    needs etcd strace
    check tests/scenarios/stress/slow_machines.py "$PROGRAM"
}

step_bad-links() {
    after build
    needs etcd
    check tests/scenarios/stress/bad_links.py "$PROGRAM"
}

step_slow-links() {
    after build
    needs nginx-light
    check tests/run listeners slow_links
}

step_restarts() {
    before_faults
    check "$suite" test --workload traffic --nemesis in-place --time 40 --seed 1
    check "$suite" test --workload register --nemesis in-place,lasting-delay --time 30 --seed 1
    for workload in traffic register; do check "$suite" test --workload $workload --nemesis in-place,kill-in-place --time 60 --seed 1; done
}

# ---- speed

step_peers() {
    after build
    needs haproxy nginx-light libnginx-mod-stream caddy wrk nghttp2-client ngtcp2-client
    check tests/run listeners udp_flood udp_next_to_nginx
    check benches/features.py "$PROGRAM" 1
    check benches/delay.py "$PROGRAM"
    check tests/scenarios/stress/scale.py "$PROGRAM" churn --nodes 8 --seconds 30 --ephemeral-timeout 10
    check env PATH="$PATH:$PWD/target/long" benches/compare.py "$PROGRAM" --peers HAProxy nginx Caddy floor --rounds 1 --seconds 1
}

# The fixed rates keep the timers' share the same on a busy machine.
step_instructions() {
    after release
    needs valgrind nginx-light nghttp2-client
    local real=(env PATH="$PATH:$PWD/target/release" benches/real_instructions.py target/release/raftgate)
    check "${real[@]}" browser --recorded 96045
    check "${real[@]}" http2-both-sides --recorded 134721
    check env RECORDED=34283 RATE=250 benches/instructions.sh target/release/raftgate
    check env RECORDED=559138 RATE=20 WRITES=1 benches/instructions.sh target/release/raftgate
}
