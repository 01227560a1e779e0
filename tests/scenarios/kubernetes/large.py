"""Measures the memory for 5,000 routes and Services, and the delay of further routes. It needs an optimised build."""

from concurrent.futures import ThreadPoolExecutor

from checks import result, within
from next_to_traefik import create_routes
from nodes import NUMBERS, Nodes, leader, start_backend, start_control_plane
from objects import await_condition, backend, put, route, rule

COUNT = 5000
kube = start_control_plane()
start_backend()
with ThreadPoolExecutor(8) as pool:
    list(
        pool.map(
            lambda it: put(kube, *backend(f"default/s{it}", "10.1.0.1", "10.1.0.2"), route(f"default/r{it}", rule(f"/r{it}", f"s{it}"))),
            range(COUNT),
        )
    )
nodes = Nodes(kube.kubeconfig)
nodes.control(kube)
within(60, lambda: nodes.statuses("/r999"), {200})
await_condition(kube, "HTTPRoute", "default/r999", "Accepted", seconds=600)
followers = max(nodes.megabytes(it) for it in NUMBERS if it != leader())
result(f"the leader needs {nodes.megabytes(leader())} MB, and a follower {followers} MB")
text, errors = create_routes(kube, [f"127.0.1.{it}" for it in NUMBERS], count=500)
result(text)
assert errors == 0
