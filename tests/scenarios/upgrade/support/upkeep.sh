# shellcheck shell=bash
# Switches on renewal, automatic voters and backups in the upgraded cluster, with the manual's steps.
for n in "${NODES[@]}"; do
    mkdir "tls$n"
    cp certs/ca.pem "certs/node$n"{,-key}.pem "tls$n"
    ((n > 1)) || cp certs/ca-key.pem tls1
    sed -i "s|certs/|tls$n/|g; s|{ ca = |{ ca_key = 'tls$n/ca-key.pem', ca = |" "node$n.toml"
    upgrade_node "$n"
    within 30 cmp certs/ca-key.pem "tls$n/ca-key.pem"
    within 30 prints differ cmp "certs/node$n.pem" "tls$n/node$n.pem"
    printf '[backup]\ndir = "backups%s"\n' "$n" >> "node$n.toml"
    kill -HUP "${node_pids[n]}"
done
has_backup() { ./new check "$(find "backups$1" -name '*.backup' -print -quit)"; }
for n in "${NODES[@]}"; do within 90 has_backup "$n"; done
ctl new cluster voters 3
echo "result: all nodes have renewed their certificates and taken a backup"
