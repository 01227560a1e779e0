"""An upload and a download of 30 MiB go through the disk of a proxy's pod, with the chart as it is shipped."""

import http.client
import os
import pathlib

from chart import address, install, pods
from checks import CRDS, fetch, result, run, within
from objects import await_condition, gateway, new, put, route, rule
from responder import Server, served_by
from rig import Cluster

BODY = os.urandom(15 << 20).hex()
kube = Cluster("kube", {"raftgate": "raftgate"}).__enter__()
kube.install_crds(CRDS / "standard")
# The pods get a disk of their own, because the machine's may be below the floor of free space.
run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1G", "pods", kube.folder / "pods")
install(kube, "policies.enabled=true")
uploads = []


def respond(request):
    if request.command == "POST":
        uploads.append(request.rfile.read(int(request.headers["Content-Length"])).decode())
    return 200, {}, BODY if request.path == "/download" else ""


def bytes_in_files():
    """Returns the size of the proxies' nameless files in their data directories."""
    links = [link for pod in pods(kube, "gateway", "raftgate-proxies") for link in pathlib.Path(f"/proc/{pod.process.pid}/fd").iterdir()]
    return sum(link.stat().st_size for link in links if os.readlink(link).endswith("(deleted)"))


def halves():
    yield BODY[: len(BODY) // 2].encode()
    within(30, lambda: bytes_in_files() > 10 << 20)
    assert all(request.command != "POST" for request in server.requests)
    yield BODY[len(BODY) // 2 :].encode()


server = Server(respond)
policy = new("BackendPolicy", "default/shop", spec={"targetRefs": [{"kind": "Service", "name": "shop"}], "buffering": {}})
put(kube, *served_by("default/shop", server), policy, gateway("default/edge"), route("default/shop", rule("/", "shop")))
await_condition(kube, "BackendPolicy", "default/shop", "Ready")
edge = address(kube, "default/edge")
within(30, lambda: fetch(edge)[0], 200)

connection = http.client.HTTPConnection(edge, timeout=60)
connection.request("POST", "/", halves())
assert connection.getresponse().read() == b"" and uploads == [BODY]
within(10, bytes_in_files, 0)
result("a chunked upload has waited in a pod's volume, and has arrived with its length")

connection.request("GET", "/download")
within(30, lambda: bytes_in_files() > 10 << 20)
assert connection.getresponse().read().decode() == BODY
result("a download has waited there for its client")
