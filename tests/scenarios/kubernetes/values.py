"""Renders the chart with its optional values, and lets an API server validate the result under the strictest pod security."""

import json
import pathlib

from chart import CHART
from checks import run
from nodes import start_control_plane
from objects import new, put

kube = start_control_plane()
put(kube, new("Namespace", "gateway", metadata={"labels": {"pod-security.kubernetes.io/warn": "restricted"}}))


def render(values, *flags, check=True):
    pathlib.Path("values.json").write_text(json.dumps(values))
    return run("helm", "template", "raftgate", CHART, "-n", "gateway", "-f", "values.json", *flags, check=check)


def objects(values, *flags):
    options = ["-n", "gateway", "--dry-run=server", "--warnings-as-errors", "-o", "json"]
    stored = json.loads(kube.kubectl("apply", "-f", "-", *options, input=render(values, *flags)))
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in stored["items"]}


plain = objects({})
pod = plain["StatefulSet/raftgate"]["spec"]["template"]["spec"]
assert ("topology.kubernetes.io/zone", "ScheduleAnyway") in [(it["topologyKey"], it["whenUnsatisfiable"]) for it in pod["topologySpreadConstraints"]]
assert pod["securityContext"]["runAsUser"] == 10001 and "GatewayClass/raftgate" not in plain and "restricted" not in json.dumps(plain)

# `restricted-v2` refuses a user or a group outside the namespace's range.
openshift = json.dumps(objects({}, "--api-versions=security.openshift.io/v1"))
assert "endpointslices/restricted" in openshift and "runAsUser" not in openshift and 'fsGroup"' not in openshift

term = {"weight": 1, "preference": {"matchExpressions": [{"key": "fast", "operator": "Exists"}]}}
group = {
    "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}},
    "topologySpreadConstraints": [{"maxSkew": 2, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"}],
    "priorityClassName": "high",
    "podLabels": {"team": "edge"},
    "podSecurityContext": {"runAsUser": 7, "fsGroup": None},
    "securityContext": {"readOnlyRootFilesystem": False},
    "env": [{"name": "A", "value": "1"}],
    "extraEnv": [{"name": "B", "value": "2"}],
    "extraEnvFrom": [{"secretRef": {"name": "more"}}],
    "extraVolumes": [{"name": "site", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "site", "mountPath": "/site"}],
    "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:role"}},
}
balancer = {"loadBalancerClass": "cloud.test/fast"}
found = objects({"voters": group, "proxies": group, "service": balancer, "gateway": {"createClass": True, **balancer}})
for kind, name in (("StatefulSet", "raftgate"), ("Deployment", "raftgate-proxies")):
    template = found[f"{kind}/{name}"]["spec"]["template"]
    pod, container, selector = template["spec"], template["spec"]["containers"][0], {"app.kubernetes.io/name": name}
    assert template["metadata"]["labels"] == {**selector, "team": "edge"}
    assert (pod["affinity"], pod["priorityClassName"], pod["volumes"][0]["name"]) == (group["affinity"], "high", "site")
    assert pod["topologySpreadConstraints"] == [{**group["topologySpreadConstraints"][0], "labelSelector": {"matchLabels": selector}}]
    assert pod["securityContext"]["runAsUser"] == 7 and "fsGroup" not in pod["securityContext"]
    assert container["securityContext"]["readOnlyRootFilesystem"] is False and container["envFrom"] == group["extraEnvFrom"]
    assert container["env"][-2:] == group["env"] + group["extraEnv"] and container["volumeMounts"][-1]["mountPath"] == "/site"
    assert found[f"ServiceAccount/{name}"]["metadata"]["annotations"]["eks.amazonaws.com/role-arn"] == "arn:role"
assert found["Service/raftgate-proxies"]["spec"]["loadBalancerClass"] == "cloud.test/fast" and "GatewayClass/raftgate" in found
assert "loadBalancerClass: cloud.test/fast" in found["ConfigMap/raftgate"]["data"]["discovery.yaml"]

dns = {"name": "dns", "port": 53, "targetPort": 5353, "protocol": "UDP"}
ports = objects({"service": {"extraPorts": [dns]}})["Service/raftgate-proxies"]["spec"]["ports"]
assert any(dns.items() <= port.items() for port in ports), ports

assert "raftgate.internal/file" in render({"voters": {"podAnnotations": None}})

for values, problem in (
    ({"voters": {"podAnnotations": {"scrape": True}}}, "scrape"),
    ({"voters": {"extraVolumes": [{"name": "data", "emptyDir": {}}]}}, "choose another name"),
    ({"proxies": {**group, "enabled": False}}, "needs proxies.enabled"),
    ({"service": {"type": "ClusterIP", **balancer}}, "needs the type LoadBalancer"),
    ({"gateway": {"serviceType": "NodePort", **balancer}}, "needs gateway.serviceType"),
    ({"voters": group, "discovery": {"enabled": False}}, "needs discovery.enabled"),
    ({"voters": {"podLabels": {"app.kubernetes.io/name": "other"}}}, "app.kubernetes.io/name"),
):
    output = render(values, check=False)
    assert "Error" in output and problem in output, output
