"""Measures how soon new routes and their status follow, next to Traefik. It needs an optimised build."""

import subprocess
import time

from checks import fetch, percentiles, result, within
from nodes import NUMBERS, Nodes, start_backend, start_control_plane
from objects import (
    await_condition,
    backend,
    gateway,
    get,
    listener,
    new,
    put,
    route,
    rule,
)

ROUTES, COUNTED, SECONDS_MAX = 3000, 1000, 120


def await_live(addresses, path, port):
    """Returns the time until all addresses serve the route, and the number of responses other than 404 and 200."""
    start, errors = time.monotonic(), 0
    for address in addresses:
        while (status := fetch(address, path, port)[0]) != 200:
            errors += status != 404
            assert time.monotonic() < start + 60, f"{path}: {status}"
            time.sleep(0.001)
    return time.monotonic() - start, errors


def create_routes(kube, addresses, port=80, count=ROUTES):
    """Creates routes one by one, half of them with a new backend. Returns a description of the delays, and the number of errors."""
    end, samples = time.monotonic() + SECONDS_MAX, []
    while len(samples) < count and time.monotonic() < end:
        number = len(samples)
        if number % 2 == 0:
            put(kube, *backend(f"default/new{number // 2}", "10.1.0.1"))
        put(kube, route(f"default/new{number}", rule(f"/new{number}", f"new{number // 2}")))
        samples.append(await_live(addresses, f"/new{number}", port))
    errors = sum(errors for _, errors in samples)
    return f"{len(samples)} routes, live after a {percentiles([seconds for seconds, _ in samples])}; {errors} errors", errors


def status_writes(kube):
    lines = kube.call("GET", "/metrics")[1].splitlines()
    return sum(
        float(it.split()[-1])
        for it in lines
        if it.startswith("apiserver_request_total") and 'subresource="status"' in it and 'group="gateway' in it
    )


def count_routes(kube, name):
    put(kube, *backend("default/web", "10.1.0.1"))
    for number in range(COUNTED):
        put(kube, route(f"default/r{number}", rule(f"/r{number}", "web")))
    seconds = within(300, lambda: get(kube, "Gateway", "default/edge")["status"]["listeners"][0]["attachedRoutes"], COUNTED)
    await_condition(kube, "HTTPRoute", f"default/r{COUNTED - 1}", "Accepted", seconds=300)
    time.sleep(5)
    before = status_writes(kube)
    time.sleep(25)
    writes = status_writes(kube) - before
    result(f"{name}: `attachedRoutes` is {COUNTED} after {seconds:.2f} s; {writes:.0f} writes in 25 s at rest")
    return writes


def with_raftgate(measure):
    kube = start_control_plane(f"raftgate-{measure.__name__}")
    nodes = Nodes(kube.kubeconfig)
    nodes.control(kube)
    assert measure(kube, "raftgate", [f"127.0.1.{it}" for it in NUMBERS], 80) == 0
    nodes.remove()
    kube.__exit__()


def with_traefik(measure):
    kube = start_control_plane(f"traefik-{measure.__name__}")
    put(kube, new("GatewayClass", "traefik", spec={"controllerName": "traefik.io/gateway-controller"}))
    put(kube, gateway("default/edge", listener(port=8000), of_class="traefik"))
    flags = [
        "global.checkNewVersion=false",
        "global.sendAnonymousUsage=false",
        "entryPoints.web.address=127.0.0.1:8000",
        "providers.providersThrottleDuration=10ms",
        "providers.kubernetesGateway.statusAddress.ip=127.0.0.1",
    ]
    with open("traefik.out", "ab") as log:
        traefik = subprocess.Popen(
            ["env", f"KUBECONFIG={kube.kubeconfig}", "traefik", *(f"--{it}" for it in flags)], stdout=log, stderr=log
        )
    await_condition(kube, "Gateway", "default/edge", "Programmed")
    measure(kube, "Traefik", ["127.0.0.1"], 8000)
    traefik.kill()
    kube.__exit__()


def delays(kube, name, addresses, port):
    text, errors = create_routes(kube, addresses, port)
    result(f"{name}: {text}")
    return errors


def counts(kube, name, *_):
    return count_routes(kube, name)


if __name__ == "__main__":
    start_backend()
    for measure in (delays, counts):
        with_raftgate(measure)
        with_traefik(measure)
