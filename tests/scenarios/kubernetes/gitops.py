"""Applies the rendered chart repeatedly, lets kstatus and Helm judge policies, and writes the routes of Flagger and Argo Rollouts."""

import json
import pathlib
import re
import signal

from chart import CHART, address, echo, pods, start_cluster
from checks import TOP, exchange, fetch, run, within
from installation import BY_KEY
from objects import await_condition, gateway, get, new, put, route, rule

kube = start_cluster()
put(kube, new("Namespace", "gateway"))


def sync(*values):
    values = ",".join(("gateway.createClass=true,policies.enabled=true,proxies.replicas=2", *values))
    rendered = run("helm", "template", "raftgate", CHART, "-n", "gateway", "--set", values)
    output = run("kubectl", "-n", "gateway", "apply", "-f", "-", input=rendered, check=False)
    kube.kubectl("-n", "gateway", "wait", "--for=condition=Complete", "--timeout=90s", "jobs", "--all")
    return output


def identities():
    items = json.loads(kube.kubectl("-n", "gateway", "get", "secrets,statefulsets,deployments", "-o", "json"))["items"]
    return [(item["metadata"]["uid"], item.get("data"), item.get("spec")) for item in items]


sync()
first = identities()
kube.kubectl("-n", "gateway", "delete", "jobs", "--all")
assert "rror" not in sync() and identities() == first
put(kube, *echo("default/primary"), *echo("default/canary"), gateway("default/edge"), route("default/web", rule("/", "primary")))
kube.kubectl("-n", "gateway", "rollout", "status", "deployment/raftgate-proxies")
edge = address(kube, "default/edge")


def verdicts(item):
    """Returns the verdict of kstatus, and that of the manual's check for Argo CD."""
    check = re.search(r"health\.lua: \|\n(.*?)```", (TOP / "docs/guides/gitops.md").read_text(), re.DOTALL)[1]
    script = f"local obj = require('dkjson').decode(io.read('a')) io.write((function() {check} end)().status)"
    return [run(*command, input=json.dumps(item)) for command in ([TOP / "target/neighbours/bin/kstatus"], ["lua5.4", "-e", script])]


for target, fields, expected in (
    ("wbe", BY_KEY, ["InProgress", "Degraded"]),
    ("web", BY_KEY, ["Current", "Healthy"]),
    ("web", {"addresses": {"allow": ["office"]}}, ["Failed", "Degraded"]),
    ("web", {"addresses": {"allow": ["10.0.0.0/8"]}, "enabled": False}, ["Current", "Healthy"]),
):
    stored = put(kube, new("RequestPolicy", "default/key", spec={"targetRefs": [{"kind": "HTTPRoute", "name": target}], **fields}))
    assert verdicts(stored) == ["InProgress", "Progressing"], stored
    within(20, lambda: verdicts(get(kube, "RequestPolicy", "default/key")), expected)

pathlib.Path("app/templates").mkdir(parents=True)
pathlib.Path("app/Chart.yaml").write_text("{apiVersion: v2, name: app, version: 1.0.0}")
for target, is_deployed in (("wbe", False), ("web", True), ("wbe", False)):
    policy = new("RequestPolicy", "default/app", spec={"targetRefs": [{"kind": "HTTPRoute", "name": target}], **BY_KEY})
    pathlib.Path("app/templates/policy.yaml").write_text(json.dumps(policy))
    output = run("helm", "upgrade", "--install", "app", "app", "--wait", f"--timeout={30 if is_deployed else 3}s", check=False)
    assert ("STATUS: deployed" in output) == is_deployed, output


def split(weight, *filters, header=None, **fields):
    """Returns a rule as Flagger writes it. Only the canary has the `filters`."""
    backends = [{"name": "primary", "weight": 100 - weight}, {"name": "canary", "weight": weight, "filters": filters}]
    matches = [{"path": {"type": "PathPrefix", "value": "/"}, "headers": [{"type": "RegularExpression", **header}] if header else []}]
    return {"matches": matches, "backendRefs": [{"group": "", "kind": "Service", "port": 80, **backend} for backend in backends], **fields}


def versions(*rules, **headers):
    put(kube, route("default/web", *rules))
    await_condition(kube, "HTTPRoute", "default/web", "Accepted")
    return {json.loads(fetch(edge, headers=headers)[1])["pod"][:-2] for _ in range(40)}


assert versions(split(0, timeouts={"request": "5s"})) == {"primary"} and versions(split(50)) == {"primary", "canary"}
mirror = {"type": "RequestMirror", "requestMirror": {"backendRef": {"group": "", "kind": "Service", "name": "canary", "port": 80}}}
assert versions(split(0) | {"filters": [mirror]}) == {"primary"}
cookie = {"type": "ResponseHeaderModifier", "responseHeaderModifier": {"add": [{"name": "Set-Cookie", "value": "flagger=abc; Max-Age=86400"}]}}
sticky = split(100, header={"name": "Cookie", "value": ".*flagger.*abc.*"})
assert versions(sticky, split(50, cookie), Cookie="a=b; flagger=abc") == {"canary"}
assert all(("canary" in body) == ("set-cookie" in headers) for _, headers, body in (exchange(edge) for _ in range(20)))
# Argo Rollouts appends a rule for `setHeaderRoute`.
by_header = split(0, header={"name": "Tester", "value": "ye.*"}) | {"backendRefs": [{"name": "canary", "port": 80}]}
assert versions(split(0), by_header, Tester="yes") == {"canary"}

# external-dns reads only the status of `Accepted`.
paused = pods(kube, "gateway", "raftgate-proxies")[0]
paused.is_frozen = True
paused.process.send_signal(signal.SIGSTOP)
put(kube, route("default/web", split(20)))
await_condition(kube, "HTTPRoute", "default/web", "raftgate.internal/Lagging", reason="Pending")
conditions = get(kube, "HTTPRoute", "default/web")["status"]["parents"][0]["conditions"]
assert ("Accepted", "True") in [(condition["type"], condition["status"]) for condition in conditions]
paused.process.send_signal(signal.SIGCONT)
assert "would remove TCP port 443" in sync("http3=true")
