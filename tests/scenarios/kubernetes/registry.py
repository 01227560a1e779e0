"""Nodes outside two clusters. They reach one through a kubeconfig, and the other with a token."""

import json

from checks import Traffic, fetch, percentiles, result, run, within
from nodes import Nodes, apply, revision, start_backend, start_control_plane
from objects import backend, endpoints, put

east = start_control_plane("east", crds=None)
west = start_control_plane("west", 7443, crds=None)
start_backend()
nodes = Nodes(east.kubeconfig)
apply("Discovery", "east", {"type": "Kubernetes", "connection": "k8s"})
tls = {"caCertificates": (west.folder / "ca.crt").read_text()}
apply(
    "Discovery",
    "west",
    {"type": "Kubernetes", "addresses": ["https://127.0.0.1:7443"], "token": west.token, "tls": tls, "allowedNetworks": ["10.1.2.0/24"]},
)
assert west.token not in run("raftgate", "get", "discovery", "west", "-o", "json")
apply("Listener", "http", {"port": 80, "protocol": "HTTP"})
clusters = {"east": (east, "10.1.1"), "west": (west, "10.1.2")}
for name, (kube, network) in clusters.items():
    put(kube, *backend("default/web", f"{network}.1"))
    apply("Service", name, {"discovery": {"source": name, "service": "default/web:http"}})
    apply("Route", name, {"rules": [{"matches": [{"path": {"value": f"/{name}"}}], "backendRefs": [{"name": name}]}]})
    within(10, lambda name=name: nodes.responses(f"/{name}"), {(200, f"{network}.1")})
apply("Route", "both", {"rules": [{"backendRefs": [{"name": it} for it in clusters]}]})


def move(name, host):
    kube, network = clusters[name]
    put(kube, endpoints("default/web", f"{network}.{host}"))
    return within(35, lambda: nodes.responses(f"/{name}"), {(200, f"{network}.{host}")}, pause=0.002)


before = revision()
with Traffic(lambda count: fetch(f"127.0.1.{count % 3 + 1}")):
    for name in clusters:
        result(f"{name}: an endpoint is live on all nodes after a {percentiles([move(name, it) for it in range(2, 202)])}")
    for lost, other in (("west", "east"), ("east", "west")):
        clusters[lost][0].stop("kube-apiserver")
        within(30, lambda: "cannot read" in run("raftgate", "status", check=False), pause=0.2)
        move(other, 210)
        clusters[lost][0].start_api_server()
        move(lost, 211)
assert revision() == before
put(west, endpoints("default/web", "10.1.1.1"))
within(10, lambda: nodes.statuses("/west"), {503})
within(10, lambda: "allowedNetworks" in json.dumps(fetch("127.0.1.1", "/readyz", 9081)) + run("raftgate", "status", check=False))
