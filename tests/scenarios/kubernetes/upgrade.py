"""`helm upgrade` from the chart of the previous release under traffic. $OLD names the program of that release."""

import os

from chart import (
    address,
    await_rollout,
    command_line,
    echo,
    install,
    previous_chart,
    start_cluster,
)
from checks import OLD_CRDS, Traffic, certificate, fetch, result, within
from objects import await_condition, gateway, get, listener, put, route, rule, secret

kube = start_cluster(OLD_CRDS / "standard", released=os.environ["OLD"])
install(kube, "image=released", chart=previous_chart())
put(kube, *echo("default/web", 2), secret("default/tls", certificate("shop.test")), route("default/web", rule("/", "web")))
put(kube, gateway("default/edge", listener(), listener("https", 443, secret="tls")))
own = address(kube, "default/edge")


def request(number):
    return fetch(own, "/", 443, "shop.test", "shop.test.crt") if number % 2 else fetch(own)


within(30, lambda: {request(it)[0] for it in range(20)}, {200})
service = get(kube, "Service", "default/edge-raftgate")
with Traffic(request) as traffic:
    install(kube)
    kube.kubectl("-n", "gateway", "rollout", "status", "statefulset/raftgate")
    await_rollout(kube, "gateway/raftgate-proxies", 2)
    # This command fails until all members run the new program.
    within(30, lambda: "feature level" in command_line(kube, "cluster", "raise-feature-level"))
    put(kube, route("default/new", rule("/new", "web")))
    await_condition(kube, "HTTPRoute", "default/new", "Accepted")
after = get(kube, "Service", "default/edge-raftgate")
assert address(kube, "default/edge") == own and (after["metadata"]["uid"], after["spec"]) == (service["metadata"]["uid"], service["spec"])
result(f"{traffic.count} requests during the upgrade, of which none failed")
