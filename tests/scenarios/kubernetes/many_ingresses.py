"""Measures how soon a change of one of 5,000 Ingresses is live, while a connection stays open. It needs an optimised build."""

import http.client
from concurrent.futures import ThreadPoolExecutor

from checks import percentiles, result, within
from nodes import Nodes, apply, leader, start_backend, start_control_plane
from objects import backend, get, ingress, put

COUNT = 5000
kube = start_control_plane(crds=None)
start_backend()
put(kube, *backend("default/other", "10.1.0.2"))
with ThreadPoolExecutor(8) as pool:
    list(
        pool.map(
            lambda it: put(kube, *backend(f"default/s{it}", "10.1.0.1"), ingress(f"i{it}", f"h{it}.test", {"/": f"s{it}"})), range(COUNT)
        )
    )
nodes = Nodes(kube.kubeconfig)
apply(
    "Discovery",
    "k8s",
    {"type": "Kubernetes", "connection": "k8s", "ingress": {"class": "nginx", "status": "Always", "addresses": ["192.0.2.1"]}},
)
within(600, lambda: bool(get(kube, "Ingress", "default/i999")["status"]["loadBalancer"]), pause=0.5)
connection = http.client.HTTPConnection("127.0.1.1")
connection.connect()
connection.auto_open = False


def change(number):
    put(kube, ingress(f"i{number}", f"h{number}.test", {"/": "other"}, {"proxy-body-size": "8m"}))
    seconds = within(30, lambda: nodes.responses(host=f"h{number}.test"), {(200, "10.1.0.2")}, pause=0.001)
    connection.request("GET", "/", headers={"Host": f"h{number}.test"})
    assert connection.getresponse().read() == b"10.1.0.2"
    return seconds


result(
    f"a change is live on all nodes after a {percentiles([change(it) for it in range(1000)])}; the leader needs {nodes.megabytes(leader())} MB"
)
