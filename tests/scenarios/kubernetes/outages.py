"""Faults of the API server and of the leader. Each ends with the resources that Kubernetes describes, and fails no request."""

import json
import pathlib
import shutil
import signal
import time

from checks import Traffic, certificate, fetch, result, run, within
from nodes import (
    NUMBERS,
    Nodes,
    leader,
    read,
    revision,
    start_backend,
    start_control_plane,
)
from objects import backend, delete, listener, put, route, rule, secret

kube = start_control_plane(flags=["--watch-cache=false", "--etcd-compaction-interval=2s"])
start_backend()
kube.kubectl("create", "clusterrole", "gateway", "--verb=*", "--resource=*.*")
GRANT = ("create", "clusterrolebinding", "gateway", "--clusterrole=gateway", "--serviceaccount=default:gateway")
kube.kubectl(*GRANT)


def rotate_token():
    """Replaces the account, which invalidates its tokens."""
    kube.kubectl("delete", "serviceaccount", "gateway", "--ignore-not-found")
    kube.kubectl("create", "serviceaccount", "gateway")
    pathlib.Path("token").write_text(kube.kubectl("create", "token", "gateway"))


rotate_token()
config = json.loads(kube.kubeconfig.read_text())
config["users"][0]["user"] = {"tokenFile": str(pathlib.Path("token").resolve())}
pathlib.Path("kubeconfig").write_text(json.dumps(config))
nodes = Nodes("kubeconfig")
put(kube, secret("default/shop", certificate("shop.test")), *backend("default/web", "10.1.0.1"), route("default/web", rule("/", "web")))
put(kube, route("default/invalid", rule("/(", "web", kind="RegularExpression")))
nodes.control(kube, listener(), listener("https", 443, secret="shop"))
HTTPS = {"host": "shop.test", "port": 443, "ca": "shop.test.crt"}
running = set(NUMBERS)
changes = 0


def change(count=1):
    global changes
    for _ in range(count):
        changes += 1
        put(kube, route(f"default/r{changes % 20}", rule(f"/v{changes}", "web")))


def stored():
    return {it["name"]: it["spec"]["rules"][0]["matches"][0]["path"]["value"] for it in read("get", "routes")["items"]}


def await_current(seconds=35):
    routes = kube.call("GET", "/apis/gateway.networking.k8s.io/v1/httproutes")[1]["items"]
    wanted = {f"k8s_default_{it['metadata']['name']}": it["spec"]["rules"][0]["matches"][0]["path"]["value"] for it in routes}
    del wanted["k8s_default_invalid"]
    return within(seconds, stored, wanted, pause=0.2)


def await_problem(text):
    within(45, lambda: text in run("raftgate", "status", check=False), pause=0.5)


def request(count):
    number = NUMBERS[count % 3]
    return number in running and fetch(f"127.0.1.{number}")


def stop_leader(stop):
    number = leader()
    running.remove(number)
    time.sleep(0.3)
    change(30)
    stop(number)
    change(30)
    within(30, lambda: json.loads(fetch(f"127.0.1.{min(running)}", "/v1/cluster", 9081)[1])["leader"] in running)
    return number


change(20)
await_current()
kube.stop("kube-apiserver")
for number in NUMBERS:
    nodes.kill(number)
for number in NUMBERS:
    nodes.start(number)
seconds = within(20, lambda: nodes.responses() | nodes.responses(**HTTPS), {(200, "10.1.0.1")})
result(f"without the API server, restarted nodes serve after {seconds:.1f} s")
with Traffic(request) as traffic:
    await_problem("cannot read")
    assert fetch("127.0.1.1", "/readyz", 9081)[0] == 200
    kube.start_api_server()
    change()
    result(f"they are current {await_current():.1f} s after its return")

    # The versions of the paused leader's watches are compacted, which gives 410.
    number = stop_leader(lambda it: nodes.processes[it].send_signal(signal.SIGSTOP))
    time.sleep(5)
    nodes.processes[number].send_signal(signal.SIGCONT)
    running.add(number)
    await_current()

    number = stop_leader(nodes.kill)
    await_current()
    nodes.start(number)
    within(30, nodes.statuses, {200})
    running.add(number)

    rotate_token()
    time.sleep(35)
    change()
    await_current()

    kube.kubectl("delete", "clusterrolebinding", "gateway")
    await_problem("403")
    before = revision()
    change(5)
    delete(kube, "HTTPRoute", "default/r1")
    assert revision() == before
    kube.kubectl(*GRANT)
    await_current()

    generations = {}
    for number in range(2, revision() + 1):
        record = json.loads(fetch("127.0.1.1", f"/v1/revisions/{number}", 9081)[1])
        assert record["changes"], record
        for item in record["changes"]:
            owner = (item.get("after") or {}).get("managedBy", {})
            assert owner.get("generation", 10**9) >= generations.get(item["name"], 0), f"an old spec has returned: {record}"
            generations[item["name"]] = owner.get("generation", 0)
    assert max(generations.values()) > 5, generations

    def with_etcd_stopped(source, target):
        kube.stop("kube-apiserver")
        kube.stop("etcd")
        shutil.rmtree(kube.folder / target, ignore_errors=True)
        shutil.copytree(kube.folder / source, kube.folder / target)
        kube.start_etcd()
        kube.start_api_server()

    with_etcd_stopped("etcd", "backup")
    change(25)
    await_current()
    with_etcd_stopped("backup", "etcd")
    await_current()
result(f"{traffic.count} requests, of which none failed")
