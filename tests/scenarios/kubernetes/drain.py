"""Evicts each voter as soon as the disruption budget allows it, while names keep their former addresses for 15 s."""

import base64
import itertools
import time

from chart import install, start_cluster
from checks import FAILURES, Traffic, result, run, within
from objects import get

kube = start_cluster()
install(kube)
kube.kubelet.name_seconds = 15
VOTERS = ("raftgate-1", "raftgate-2", "raftgate-3")
token = base64.b64decode(get(kube, "Secret", "gateway/raftgate-admin")["data"]["token"]).decode()
written_at = [time.monotonic()]


def write(number):
    """Sends a change to the next voter, which may be down."""
    try:
        url = f"https://{kube.kubelet.pod('gateway', VOTERS[number % 3]).address}:9081/v1/routes/r"
        headers = ["-H", f"Authorization: Bearer {token}", "-H", "Content-Type: application/json"]
        body = f'{{"hostnames": ["r{number}.test"]}}'
        if run("curl", "-skm1", "-XPUT", *headers, "-d", body, "-o/dev/null", "-w%{http_code}", url, check=False) in ("200", "201"):
            written_at.append(time.monotonic())
    except (*FAILURES, StopIteration):
        pass


def evict(name):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    return kube.call("POST", f"/api/v1/namespaces/gateway/pods/{name}/eviction", eviction)[0]


with Traffic(write):
    for name in VOTERS:
        within(90, lambda name=name: evict(name), 201, pause=0.2)
    evicted_at = time.monotonic()
    within(90, lambda: time.monotonic() > evicted_at + 10 and "3/3" in kube.kubectl("-n", "gateway", "get", "statefulset"), pause=0.5)
gap = max(after - before for before, after in itertools.pairwise([*written_at, time.monotonic()]))
result(f"{len(written_at)} writes during the drain, with at most {gap:.1f} s between two")
assert gap < kube.kubelet.name_seconds / 2
