"""Switches each boolean and enumerated value of the chart on and off, and upgrades from the previous release, with Helm 3 and Helm 4.

Each result must equal a fresh installation, or be a refusal that has changed nothing. ONLY selects values by a regular expression."""

import difflib
import json
import os
import re

from chart import CHART, previous_chart
from checks import TOP, result, run
from nodes import start_control_plane
from objects import get, new, put

kube = start_control_plane()
os.environ.update(KUBECONFIG=str(kube.kubeconfig), KUBECACHEDIR="cache", HELM_CACHE_HOME="helm")
PREVIOUS_CHART = previous_chart()
HELM_3, HELM_4 = TOP / "target/helm3/bin/helm", "helm"
KINDS = {
    "api/v1": "services configmaps serviceaccounts",
    "apis/apps/v1": "statefulsets deployments",
    "apis/batch/v1": "jobs cronjobs",
    "apis/policy/v1": "poddisruptionbudgets",
    "apis/autoscaling/v2": "horizontalpodautoscalers",
    "apis/rbac.authorization.k8s.io/v1": "roles rolebindings clusterroles clusterrolebindings",
    "apis/admissionregistration.k8s.io/v1": "validatingadmissionpolicies validatingadmissionpolicybindings",
    "apis/networking.k8s.io/v1": "ingressclasses",
    "apis/gateway.networking.k8s.io/v1": "gatewayclasses",
    "apis/monitoring.coreos.com/v1": "servicemonitors",
}
ASSIGNED = re.compile("status|.*uid|resourceVersion|generation|creationTimestamp|managedFields|clusterIPs?|nodePort|healthCheckNodePort")
# The values that have an effect only with another one.
BASES = {"ingress.": "ingress.enabled=true", "crds.": "policies.enabled=true", "service.": "http3=true"}
differences = []


def comparable(value):
    if isinstance(value, dict):
        return {key: comparable(inner) for key, inner in value.items() if not ASSIGNED.fullmatch(key)}
    return [comparable(inner) for inner in value] if isinstance(value, list) else value


def installed():
    lists = [f"/{group}/{kind}?labelSelector=app.kubernetes.io/managed-by=Helm" for group, kinds in KINDS.items() for kind in kinds.split()]
    items = {(url, item["metadata"]["name"]): comparable(item) for url in lists for item in kube.call("GET", url)[1]["items"]}
    return {key: item for key, item in items.items() if not key[1].endswith(".raftgate.internal")}


def upgrade(helm, values, *flags, chart=CHART):
    """Returns the error, if there is one."""
    flags = [*flags, *(f"--set={value}" for value in values), "--disable-openapi-validation", "--history-max=3"]
    return run(helm, "upgrade", "--install", "--reset-values", "raftgate", chart, *flags, check=False).partition("Error: ")[2]


def uninstall():
    run(HELM_3, "uninstall", "raftgate", "--ignore-not-found")


def fresh(values, **options):
    uninstall()
    return None if upgrade(HELM_3, values, **options) else installed()


def expect(label, wanted):
    found = installed()
    for key in found.keys() | wanted.keys():
        texts = [json.dumps(objects.get(key), indent=0, sort_keys=True).splitlines() for objects in (wanted, found)]
        if lines := list(difflib.unified_diff(*texts, n=1))[2:20]:
            differences.append(f"{label}: {key}: {lines}")


def switch(helm, values, *flags):
    before = installed()
    error = upgrade(helm, values, *flags)
    expect(f"{helm} {values} {error}", before if error else FRESH[values])
    if error:
        result(f"{'Helm 3' if helm == HELM_3 else 'Helm 4'} refuses {values}: {error.strip()}")
    return error


def switches(schema, defaults, prefix=""):
    for name, field in schema.get("properties", {}).items():
        field = SCHEMA["properties"]["service"] if name == "service" else field
        options = field.get("enum", [True, False] if "boolean" in field.get("type", "") else [])
        yield from (f"{prefix}{name}={json.dumps(option).strip(chr(34))}" for option in options if option != defaults.get(name))
        yield from switches(field, defaults.get(name), f"{prefix}{name}.")


monitors = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"}}
anything = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
monitors["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": anything}]
put(kube, new("CustomResourceDefinition", "servicemonitors.monitoring.coreos.com", apiVersion="apiextensions.k8s.io/v1", spec=monitors))
assert not upgrade(HELM_3, ["policies.enabled=true"])
kube.kubectl("wait", "--for=condition=Established", "crd/consumers.raftgate.internal")
claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
KEPT = {"Consumer": ("default/own", {"spec": {}}), "Secret": ("default/raftgate-ca", {}), "PersistentVolumeClaim": ("default/data-raftgate-1", {"spec": claim})}
kept = [put(kube, new(kind, name, **fields))["metadata"] for kind, (name, fields) in KEPT.items()]

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
defaults = json.loads(run(HELM_3, "get", "values", "--all", "-o", "json", "raftgate")) | {"policies": {"enabled": False}}
cases = {}
for value in filter(re.compile(os.environ.get("ONLY", "")).search, switches(SCHEMA, defaults)):
    base = tuple(needed for prefix, needed in BASES.items() if value.startswith(prefix) and value != needed)
    cases.setdefault(base, []).append((*base, value))
HTTP3 = ("http3=true",)
ALL = (*HTTP3, "ingress.enabled=true", "policies.enabled=true")
FRESH = {values: fresh(values) for values in {(), HTTP3, ALL, *cases, *(values for group in cases.values() for values in group)}}
RELEASED = fresh(ALL, chart=PREVIOUS_CHART)

for helm in (HELM_3, HELM_4):
    if helm == HELM_4:
        # Helm 3 still owns the definitions that it has left behind.
        uninstall()
        assert not upgrade(helm, ALL, "--force-conflicts")
    for base, group in cases.items():
        uninstall()
        assert not switch(helm, base)
        for values in group:
            assert switch(helm, values) or not switch(helm, base)
    uninstall()
    assert not upgrade(helm, ALL, chart=PREVIOUS_CHART) and not switch(helm, ALL)
    run(helm, "rollback", "raftgate")
    expect(f"{helm} rollback", RELEASED)

assert not differences, "\n".join(differences)

# The advice of each refusal works, in both directions.
for start, end in (((), HTTP3), (HTTP3, ())):
    fresh(start)
    assert "use Helm 4" in switch(HELM_3, end) and "server-side-true" in switch(HELM_4, end, "--server-side=false")
    assert not switch(HELM_4, end, "--server-side=true")
    assert switch(HELM_4, start, "--server-side=false")
    kube.kubectl("delete", "service", "raftgate-proxies")
    assert not switch(HELM_3, start)
    assert not switch(HELM_4, end, "--server-side=true")
    result(run(HELM_3, "rollback", "raftgate", check=False))
    assert (443, "TCP") in [(port["port"], port["protocol"]) for port in get(kube, "Service", "default/raftgate-proxies")["spec"]["ports"]]
assert not differences, "\n".join(differences)
assert kept == [get(kube, kind, name)["metadata"] for kind, (name, _) in KEPT.items()]
result(f"{sum(map(len, cases.values()))} values")
