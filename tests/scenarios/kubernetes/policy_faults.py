"""Named guards are created, broken and deleted in random orders, while watches stall and leaders die. No anonymous request may pass."""

import collections
import os
import random
import signal
import time

from chart import pods, read
from checks import Traffic, result, run, within
from installation import BY_KEY, Installation, naming
from objects import (
    await_condition,
    delete,
    gateway,
    get,
    labelled_secret,
    named_policy,
    new,
    path,
    put,
    route,
    rule,
)
from responder import Server, served_by

ORDERS, TOGETHER, STEPS = int(os.environ.get("ORDERS", "200")), 20, 8
site = Installation()
kube, server, seen, current = site.kube, Server(), collections.Counter(), [0]


def steps(number, draw):
    """Returns the steps of one order. Its route, its rule or its Service names the guard."""
    name = f"a/g{number}"
    service, *slices = served_by(name, server)
    way = number % 3
    guarded = route(name, rule(f"/g{number}", f"g{number}", *[named_policy(f"g{number}")] * (way == 0)))
    if way:
        (guarded if way == 1 else service)["metadata"] |= naming(f"g{number}")
    shared = {"issuer": "shop", "audiences": ["shop"], "algorithms": ["HS256"], "secret": {"secretKeyRef": {"name": f"g{number}", "key": "k"}}}
    valid = new("RequestPolicy", name, spec={"authentication": {"jwt": [shared]} if number % 2 else {"apiKey": {}}, "addresses": {"deny": ["192.0.2.1"]}})
    broken = valid | {"spec": valid["spec"] | {"addresses": {"deny": ["no network"]}}}
    key = labelled_secret(name, k="k" * 40)
    writes = [lambda it=it: put(kube, it) for it in (guarded, service, *slices, valid, key)]
    deletions = [lambda it=it: kube.call("DELETE", path(it)) for it in (guarded, service, valid, valid, key)]
    changes = [*writes, *deletions, lambda: put(kube, broken)]
    order = writes + draw.choices(changes, k=STEPS)
    draw.shuffle(order)
    return order


def stall(draw):
    """Drops the API server's packets to half of the voters' ports, so that some of their watches fall behind."""
    voters = ", ".join(it.address for it in pods(kube, "gateway", "raftgate-") if it.object["metadata"]["name"][-2:] in ("-1", "-2", "-3"))
    chain = "add table ip stall; add chain ip stall out { type filter hook output priority 0; }"
    run("nft", f"{chain}; add rule ip stall out tcp sport 6443 ip daddr {{ {voters} }} tcp dport & 2 == {draw.choice((0, 2))} counter drop")


def resume():
    seen["stalled watches"] += "packets 0 " not in run("nft", "list table ip stall")
    run("nft", "delete table ip stall")


def voter(number):
    return kube.kubelet.pod("gateway", f"raftgate-{number}").process


def kill_leader():
    within(60, lambda: all(it["reachable"] for it in read(kube, "cluster", "status")["members"]), pause=0.5)
    voter(read(kube, "cluster", "status")["leader"]).kill()
    seen["killed leaders"] += 1


def anonymous(count):
    number = current[0] + count % TOGETHER
    seen.update(site.statuses(f"/g{number}"))


def random_orders():
    draw = random.Random(1)
    with Traffic(anonymous), Traffic(anonymous):
        for batch, first in enumerate(range(0, ORDERS, TOGETHER)):
            current[0] = first
            orders = [steps(first + it, draw) for it in range(TOGETHER)]
            for index, column in enumerate(zip(*orders)):
                if index == 3:
                    stall(draw)
                if index == 6 and batch % 2:
                    kill_leader()
                if index == 8:
                    resume()
                for step in column:
                    step()
                time.sleep(0.3)
            site.ready("RequestPolicy", "a/barrier", {"respond": {"body": str(batch)}})
    assert not server.requests, server.paths()[:5]
    assert all(seen[it] for it in (401, 404, 500, "stalled watches", "killed leaders")), seen
    result(f"no request passed in {ORDERS} orders: {dict(seen)}")


def lost_quorum():
    """Without a quorum, the stored guard stays, and a change of it is not reported as ready."""
    site.guarded("a/kept", "kept")
    site.ready("RequestPolicy", "a/kept", BY_KEY)
    leader = read(kube, "cluster", "status")["leader"]
    followers = [voter(it) for it in (1, 2, 3) if it != leader]
    for process in followers:
        process.send_signal(signal.SIGSTOP)
    put(kube, new("RequestPolicy", "a/kept", spec={"addresses": {"allow": ["192.0.2.1"]}}))
    for _ in range(20):
        reported = get(kube, "RequestPolicy", "a/kept")["status"]["conditions"][0]
        assert (reported["status"], reported["observedGeneration"]) != ("True", 2) and site.statuses("/a/kept") == {401}, reported
        time.sleep(0.4)
    for process in followers:
        process.send_signal(signal.SIGCONT)
    await_condition(kube, "RequestPolicy", "a/kept", "Ready", seconds=60)
    assert site.statuses("/a/kept") == {403}


def source_ranges():
    """Neither a deleted ConfigMap, nor a broken one, nor a new leader opens a Gateway's Service to further networks."""
    shaped = gateway("a/shaped")
    shaped["spec"]["infrastructure"] = {"parametersRef": {"group": "", "kind": "ConfigMap", "name": "shaped"}}
    put(kube, shaped)
    await_condition(kube, "Gateway", "a/shaped", "Accepted", "False", "InvalidParameters")
    assert get(kube, "Service", "a/shaped-raftgate")["code"] == 404

    def ranges():
        return get(kube, "Service", "a/shaped-raftgate")["spec"].get("loadBalancerSourceRanges")

    def write(text):
        put(kube, new("ConfigMap", "a/shaped", data={"service": text}))

    write("{type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24]}")
    await_condition(kube, "Gateway", "a/shaped", "Programmed")
    assert ranges() == ["192.0.2.0/24"]
    with Traffic(lambda _: (200,) if ranges() == ["192.0.2.0/24"] else (ranges(),)):
        write("{loadBalancerSourceRange: [192.0.2.0/24]}")
        await_condition(kube, "Gateway", "a/shaped", "Accepted", "False", "InvalidParameters")
        delete(kube, "ConfigMap", "a/shaped")
        within(10, lambda: "does not exist" in str(get(kube, "Gateway", "a/shaped")["status"]))
        kill_leader()
        put(kube, gateway("a/shaped", *shaped["spec"]["listeners"], {"name": "more", "port": 81, "protocol": "HTTP"}))
        await_condition(kube, "Gateway", "a/shaped", "Accepted", "False", "InvalidParameters", seconds=60)
    write("{loadBalancerSourceRanges: [198.51.100.0/24]}")
    within(20, ranges, ["198.51.100.0/24"])


with site.traffic():
    for check in (random_orders, lost_quorum, source_ranges):
        check()
        print("passed:", check.__name__, flush=True)
