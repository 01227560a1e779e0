"""Runs the commands of docs/guides/kubernetes.md, up to the first heading after the example. Then moves its Gateway between two releases."""

import json
import pathlib
import re

from chart import CHART, address, echo, read
from checks import CRDS, TOP, fetch, run, within
from objects import put
from provider import Provider
from rig import Cluster

kube = Cluster("kube", {"raftgate": "raftgate", "echo-basic": "echo-basic"}).__enter__()
put(kube, *echo("default/shop"))
run("helm", "package", CHART)
pathlib.Path("standard-install.yaml").write_text("\n---\n".join(it.read_text() for it in sorted((CRDS / "standard").glob("gateway*.yaml"))))
page = (TOP / "docs/guides/kubernetes.md").read_text().partition("\n## The chart")[0]
commands = "".join(re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
# The provider is on the node, and has its own CA.
provider = Provider()
commands = commands.replace("https://login.example.com", f"{provider.url}\n      tls: {json.dumps(provider.tls)}")
commands = commands.replace("Host/login.example.com", f"Host/{provider.host}")
output = run("env", "CLIENT_SECRET=a-secret", "bash", "-euo", "pipefail", "-c", commands)
assert output.count('"pod": "shop-1"') == 2 and f"location: {provider.url}/authorize?" in output and "ratelimit" in output, output
assert fetch(address(kube, "default/edge"), "/", 443, "shop.example.com", "shop.crt")[0] == 401
assert "port-forward service/raftgate-peers 9081" in output, output
assert "HTTPRoute default/shop" in str(read(kube, "history"))
before = kube.kubectl("-n", "gateway", "get", "secrets", "-o=jsonpath={.items[*].metadata.resourceVersion}")
kube.kubectl("-n", "gateway", "create", "job", "again", "--from=cronjob/raftgate-certs")
kube.kubectl("-n", "gateway", "wait", "--for=condition=Complete", "job/again")
assert kube.kubectl("-n", "gateway", "get", "secrets", "-o=jsonpath={.items[*].metadata.resourceVersion}") == before


def move(name):
    kube.kubectl("patch", "gateway", "edge", "--type=merge", "--patch", f"spec: {{gatewayClassName: {name}}}")
    within(30, lambda: fetch(address(kube, "default/edge"), "/", 443, "shop.example.com", "shop.crt")[0], 200)


kube.kubectl("annotate", "httproute", "shop", "raftgate.internal/policies-")
kube.kubectl("delete", "requestpolicy", "callers")
values = "proxies.enabled=false,voters.minReadySeconds=0,policies.enabled=true,crds.enabled=false"
run("helm", "install", "second", CHART, "-n", "gateway", f"--set={values}", "--wait")
for name in ("second", "raftgate", "second", "raftgate", "second"):
    move(name)
kube.kubectl("-n", "gateway", "delete", "statefulset", "second", "--cascade=foreground")
move("raftgate")
