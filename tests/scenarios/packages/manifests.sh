#!/usr/bin/env bash
# compose.yaml as Compose reads it; kubernetes*.yaml at a real API server; and the containers' configurations as a node reads them.
# Needs root, docker-compose, etcd, jq, kube-apiserver and kubectl. It runs in a network namespace of its own.
# Usage: tests/scenarios/packages/manifests.sh PROGRAM
set -euo pipefail
[ -n "${ISOLATED:-}" ] || ISOLATED=1 exec unshare --net "$0" "$@"
program=$(realpath "$1")
top=$(cd "$(dirname "$0")/../../.." && pwd)
. "$top/tests/scenarios/packages/processes.sh"
cd "$work"
ip link set lo up
docker-compose -f "$top/cluster/compose.yaml" --profile cli config --format json >compose.json

# The second run of the init container must keep the files of the first.
mkdir -p bin setup/{node{1,2,3},proxy}
ln -s "$program" bin/raftgate
jq -r '.services.init.command[0]' compose.json | sed "s|/setup|$work/setup|g" >init.sh
PATH=$work/bin:$PATH sh -e init.sh
sha256sum setup/*/* >setup.sha256
PATH=$work/bin:$PATH sh -e init.sh
sha256sum --quiet -c setup.sha256
for service in node1 proxy; do
    sed "s|/etc/raftgate|setup/$service|g" "setup/$service/node.toml" >"compose-$service.toml"
    "$program" check "compose-$service.toml"
done

"$program" init --host raftgate-1.raftgate-peers,raftgate-2.raftgate-peers,raftgate-3.raftgate-peers >/dev/null
openssl genrsa -out accounts.pem 2048 2>/dev/null
echo 'test,admin,1,system:masters' >tokens
etcd >etcd.log 2>&1 & pids+=($!)
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
    --tls-cert-file certs/node1.pem --tls-private-key-file certs/node1-key.pem --token-auth-file tokens --service-cluster-ip-range 10.79.0.0/24 \
    --service-account-issuer test --service-account-key-file accounts.pem --service-account-signing-key-file accounts.pem >api.log 2>&1 & pids+=($!)
kubectl() {
    command kubectl --kubeconfig /dev/null --cache-dir cache --server https://127.0.0.1:6443 --certificate-authority certs/ca.pem --token test "$@"
}
within 60 kubectl get namespace default
kubectl label namespace default pod-security.kubernetes.io/warn=restricted
kubectl create secret generic raftgate-certs --from-file=certs/{ca,node{1,2,3}{,-key}}.pem
kubectl apply --validate=strict --warnings-as-errors -f "$top/cluster/kubernetes.yaml"

as_pod_2() { sed "s|/etc/raftgate|certs|; s/\$(RAFTGATE_NODE_ID)/2/; s/NODE_ID=$/&2/"; }
kubectl get configmap raftgate -o 'jsonpath={.data.node\.toml}' | as_pod_2 >pod.toml
mapfile -t variables < <(kubectl get statefulset raftgate -o 'jsonpath={range ..env[*]}{.name}={.value}{"\n"}{end}' | as_pod_2)
env "${variables[@]}" "$program" check pod.toml

"$program" certs proxy >/dev/null
kubectl create secret generic raftgate-proxy-certs --from-file=certs/{ca,proxy,proxy-key}.pem
kubectl apply --validate=strict --warnings-as-errors -f "$top/cluster/kubernetes-proxies.yaml"
kubectl get configmap raftgate-proxies -o 'jsonpath={.data.node\.toml}' | sed 's|/etc/raftgate|certs|g' >proxy-pod.toml
"$program" check proxy-pod.toml
# The objects of the voters must not select a proxy, and the proxies' own objects must.
labels=$(kubectl get deployment raftgate-proxies -o 'jsonpath={.spec.template.metadata.labels}')
kubectl get service,poddisruptionbudget,statefulset -o json | jq -e --argjson labels "$labels" '
    [.items[] | select(.spec.selector | .matchLabels // . | values | to_entries | all($labels[.key] == .value)) | .metadata.name]
    == ["raftgate-proxies", "raftgate-proxies"]' >/dev/null
# The API server does not end without its etcd.
kill "${pids[1]}"
wait "${pids[1]}" || true
