"""The chart's pods under traffic: status, changes of routes, rolling updates, scaling, an upgrade, and a lost quorum."""

import os
import signal
import time

from chart import address, await_rollout, echo, install, pods, read, start_cluster
from checks import Traffic, certificate, fetch, result, run, within
from objects import (
    await_condition,
    condition,
    gateway,
    get,
    listener,
    new,
    put,
    route,
    rule,
    secret,
)

TRIES = int(os.environ.get("TRIES", "1000"))
kube = start_cluster()
put(kube, new("Namespace", "shop"))
install(kube, "discovery.namespaces={default,shop}")
assert "no" in run(
    "kubectl", "auth", "can-i", "list", "secrets", "-n", "kube-system", "--as=system:serviceaccount:gateway:raftgate", check=False
)
put(kube, *echo("default/web", 2), *echo("shop/web"), *echo("default/other"))
for namespace in ("default", "shop"):
    put(
        kube,
        secret(f"{namespace}/tls", certificate(f"{namespace}.test")),
        gateway(f"{namespace}/edge", listener(), listener("https", 443, secret="tls")),
    )
    put(kube, route(f"{namespace}/web", rule(f"/{namespace}", "web"), parent=f"{namespace}/edge"))
addresses = {it: address(kube, f"{it}/edge") for it in ("default", "shop")}
for own, other in (("default", "shop"), ("shop", "default")):
    within(30, lambda own=own: fetch(addresses[own], f"/{own}", 443, f"{own}.test", f"{own}.test.crt")[0], 200)
    assert fetch(addresses[own], f"/{other}")[0] == 404
    assert f"{other}.test" not in run(
        "openssl", "s_client", "-connect", f"{addresses[own]}:443", "-servername", f"{other}.test", input="", check=False
    )


def proxies():
    return pods(kube, "gateway", "raftgate-proxies")


def revision():
    return read(kube, "history")["items"][0]["revision"]


port = get(kube, "Service", "default/edge-raftgate")["spec"]["ports"][0]["targetPort"]
with Traffic(lambda _: fetch(addresses["default"], "/default")) as traffic:
    # Each route stays below the rate at which its changes are delayed.
    for number in range(TRIES):
        name = f"default/r{number % 50}"
        put(kube, route(name, rule(f"/v{number}", "web")), route("default/web", rule("/default", ("web", "other")[number % 2])))
        within(30, lambda name=name: condition(get(kube, "HTTPRoute", name), "Accepted")[0], "True", pause=0.002)
        assert {fetch(it.address, f"/v{number}", port)[0] for it in proxies()} == {200}, number
    put(kube, route("default/web", rule("/default", "web")))
    await_condition(kube, "HTTPRoute", "default/web", "Accepted")
result(f"every proxy served the change once the status was true, in {TRIES} tries")

paused = proxies()[0]
paused.is_frozen = True
time.sleep(1)
paused.process.send_signal(signal.SIGSTOP)
put(kube, route("default/late", rule("/late", "web")))
await_condition(kube, "HTTPRoute", "default/late", "Accepted", "Unknown", "Pending")
assert paused.object["metadata"]["name"] in str(get(kube, "HTTPRoute", "default/late")["status"])
paused.process.send_signal(signal.SIGCONT)
paused.is_frozen = False
await_condition(kube, "HTTPRoute", "default/late", "Accepted")

with Traffic(lambda _: fetch(addresses["default"], "/default")) as traffic:
    before = revision()
    for version in ("1", "2"):
        put(kube, echo("default/web", 20, version)[0])
        await_rollout(kube, "default/web", 20)
    put(kube, echo("default/web", 2, "2")[0])
    for replicas in (10, 2):
        kube.kubectl("-n", "gateway", "scale", "deployment/raftgate-proxies", f"--replicas={replicas}")
        await_rollout(kube, "gateway/raftgate-proxies", replicas)
    assert revision() == before
    old = {it.address for it in proxies()}
    install(kube, "discovery.namespaces={default,shop}", "proxies.workers=1", "voters.workers=1")
    kube.kubectl("-n", "gateway", "rollout", "status", "statefulset/raftgate")
    await_rollout(kube, "gateway/raftgate-proxies", 2)
    assert not old & {it.address for it in proxies()} and revision() == before
result(f"a rolling update of 20 pods, scaling and `helm upgrade`: {traffic.count} requests, of which none failed")

install(kube, "discovery.namespaces={default,shop}", "proxies.enabled=false", "voters.workers=1")
within(90, proxies, [])
within(30, lambda: fetch(addresses["default"], "/default")[0], 200)
kube.kubectl("-n", "gateway", "scale", "statefulset/raftgate", "--replicas=1")
within(90, lambda: pods(kube, "gateway", ("raftgate-2", "raftgate-3")), [])
old = kube.kubelet.pod("gateway", "raftgate-1").address
kube.kubectl("-n", "gateway", "delete", "pod", "raftgate-1")
within(30, lambda: kube.kubelet.pod("gateway", "raftgate-1").alive() and kube.kubelet.pod("gateway", "raftgate-1").address != old)
seconds = within(
    90, lambda: run("curl", "-sm1", "-o/dev/null", "-w%{http_code}", f"http://{addresses['default']}/default", check=False), "200"
)
result(f"without a quorum, a Gateway reaches its voter at a new address after {seconds:.0f} s")
