"""RequestPolicies, BackendPolicies and Consumers through kubectl alone, with the chart's pods and rights."""

import json
import os
import pathlib
import signal
import time

from chart import CHART, read
from checks import exchange, fetch, percentiles, result, run, within
from installation import BY_KEY, Installation, from_secret
from objects import (
    await_condition,
    condition,
    delete,
    get,
    labelled_secret,
    named_policy,
    new,
    put,
    route,
    rule,
)
from provider import Provider
from responder import Server, served_by

TRIES, MANY = int(os.environ.get("TRIES", "500")), int(os.environ.get("MANY", "1000"))
KEY, OTHER_KEY = "Zr8sLq2vXw9pKd4nTy7b", "Hn3cVb6mQa1sWe8rUy5t"
site = Installation(a=f"Scripts,Host/{Provider.host}")
kube, edge, statuses, ready, guarded = site.kube, site.edge, site.statuses, site.ready, site.guarded


def consumer(secret="keys"):
    return {"groups": ["staff"], "apiKeys": [{"name": "ci", "key": from_secret(secret, "acme")}]}


def explain(path):
    return read(kube, "explain", f"http://shop.test{path}", "--listener", "k8s_default_edge_http")


def two_namespaces():
    limit = {"rateLimit": {"requests": 20, "per": "1h", "by": ["consumer"]}, "access": {"allow": [{"groups": ["staff"]}]}}
    for namespace, key in (("a", KEY), ("b", OTHER_KEY)):
        put(kube, labelled_secret(f"{namespace}/keys", acme=key + "\n"))
        ready("Consumer", f"{namespace}/acme", consumer())
        ready("RequestPolicy", f"{namespace}/key", BY_KEY | limit)
        guarded(f"{namespace}/keyed", "key")
    within(30, lambda: statuses("/b/keyed", OTHER_KEY), {200})
    assert statuses("/a/keyed", KEY) == {200}
    assert statuses("/a/keyed") == statuses("/a/keyed", OTHER_KEY) == statuses("/b/keyed", KEY) == {401}
    within(20, lambda: statuses("/b/keyed", OTHER_KEY), {429})
    put(kube, labelled_secret("a/keys", acme=OTHER_KEY))
    seconds = within(10, lambda: statuses("/a/keyed", KEY), {401}, pause=0.002)
    assert statuses("/a/keyed", OTHER_KEY) == {200}, "an equal key in another namespace has its own bucket"
    result(f"a rotated key acted after {1000 * seconds:.0f} ms")
    assert "RequestPolicy a/key" in str(read(kube, "history"))
    assert "RequestPolicy a/key" in str(explain("/a/keyed"))


def misspelt_fields():
    policy = new("RequestPolicy", "a/key", spec=BY_KEY | {"acess": {}, "rateLimit": {"requests": 1, "per": "1s", "bye": []}})
    command = ("kubectl", "patch", "-n", "a", "requestpolicy/key", "--type=merge", "--patch", json.dumps(policy))
    refusal = run(*command, check=False)
    # CEL visits the keys of a map in any order.
    assert sorted(refusal.partition("fields:")[2].partition(";")[0].split()) == ["spec.acess", "spec.rateLimit.bye"], refusal
    empty = json.dumps(new("RequestPolicy", "a/empty", spec={"addresses": {"allow": None}}))
    assert "empty fields: spec.addresses.allow;" in run("kubectl", "create", "-f", "-", input=empty, check=False)
    delete_binding = ("delete", "validatingadmissionpolicybinding", "requestpolicies.raftgate.internal")
    kube.kubectl(*delete_binding)
    within(20, lambda: "patched" in run(*command, check=False))
    await_condition(kube, "RequestPolicy", "a/key", "Ready", "False", "Invalid")
    within(5, lambda: statuses("/a/keyed", OTHER_KEY), {500})
    within(10, lambda: "RequestPolicy a/key is not ready" in str(read(kube, "status")))
    assert "describe requestpolicy key" in str(explain("/a/keyed")) and ") invalid" in read(kube, "history")["items"][0]["message"]
    delete(kube, "RequestPolicy", "a/key")
    assert statuses("/a/keyed") == {500}


def sections():
    script = 'function envoy_on_request(h) h:headers():add("x-called", h:httpCall("web:80", {[":method"] = "GET", [":path"] = "/"})[":status"]) end'
    spec = {
        "targetRefs": [{"kind": "HTTPRoute", "name": "all"}],
        "addresses": {"deny": ["192.0.2.0/24"]},
        "externalAuth": {"backendRef": {"name": "web:80"}},
        "script": {"source": script, "services": ["web:80"]},
        "cache": {},
        "cors": {"allowOrigins": ["https://app.test"]},
        "securityHeaders": {},
        "compression": {"minSize": 10},
        "errorPages": [{"statusCodes": [413, "500-599"], "body": "too large"}],
        "requestHeaderModifier": {"set": [{"name": "x-in", "value": "1"}]},
        "responseHeaderModifier": {"set": [{"name": "x-out", "value": "1"}]},
        "limits": {"maxRequestBody": "1KiB"},
    }
    guarded("a/all")
    ready("RequestPolicy", "a/all", spec)
    _, headers, body = exchange(edge, "/a/all", headers={"Origin": "https://app.test"})
    assert [json.loads(body)["headers"][it] for it in ("X-Called", "X-In")] == [["200"], ["1"]], body
    assert all(it in headers for it in ("x-out", "cache-status", "access-control-allow-origin", "x-content-type-options")), headers
    within(1, lambda: fetch(edge, "/a/all", method="POST", headers={"Accept": "text/html"}, body="x" * 2000), (413, "too large"))
    columns = kube.kubectl("get", "raftgate", "-n", "a")
    assert "READY" in columns and "HTTPRoute/all" in columns, columns
    assert "all nodes share" in kube.kubectl("explain", "requestpolicy.spec.rateLimit")


def backends():
    guarded("b/checked")
    spec = {"targetRefs": [{"kind": "Service", "name": "web"}], "loadBalancing": {"policy": "LeastRequest"}, "breaker": {"errorPercent": 50}}
    ready("BackendPolicy", "b/web", spec | {"healthCheck": {"active": {"path": "/health"}}, "limits": {"maxRequests": 200}})
    assert read(kube, "get", "service", "k8s_b_web_80")["spec"]["breaker"] == {"errorPercent": 50}
    assert all("BackendPolicy b/web" in str(it) for it in (explain("/b/checked"), read(kube, "history")["items"][0]))
    within(10, lambda: statuses("/b/checked"), {200})
    ready("BackendPolicy", "b/web", spec | {"protocol": "https"})
    assert statuses("/b/checked") == {500}, "the pods have no CA certificates"
    delete(kube, "BackendPolicy", "b/web")


def grants():
    put(kube, new("Secret", "b/plain", stringData={"acme": KEY}))
    message = ready("Consumer", "b/late", consumer("plain"), "False", "SecretNotFound")
    run("sh", "-c", next(part for part in message.split("`") if part.startswith("kubectl ")))
    await_condition(kube, "Consumer", "b/late", "Ready")
    provider = Provider(keys_host="10.250.9.9")
    jwt = provider.jwt()
    assert f"use: [Host/{provider.host}]" in ready("RequestPolicy", "b/jwt", jwt, "False", "NotPermitted")
    assert not provider.requests
    assert "use: [Host/10.250.9.9]" in ready("RequestPolicy", "a/jwt", jwt, "False", "NotPermitted")
    provider = Provider(moved_to="10.250.9.8")
    jwt = provider.jwt()
    run("nft", "add table ip seen; add chain ip seen sent { type filter hook prerouting priority -300; }; add rule ip seen sent ip daddr 10.250.9.8 counter")
    assert "use: [Host/10.250.9.8]" in ready("RequestPolicy", "a/jwt", jwt, "False", "NotPermitted")
    assert "/keys" in provider.paths() and "packets 0 " in run("nft", "list table ip seen")
    provider = Provider()
    keys, provider.keys = provider.keys, []
    jwt = provider.jwt()
    assert "0 keys" in ready("RequestPolicy", "a/jwt", jwt, "False", "IssuerUnavailable")
    provider.keys = keys
    await_condition(kube, "RequestPolicy", "a/jwt", "Ready")
    assert "use: [Scripts]" in ready("RequestPolicy", "b/lua", {"script": {"source": "return"}}, "False", "NotPermitted")
    ready("RequestPolicy", "b/auth", {"externalAuth": {"backendRef": {"name": "a/web:80"}}}, "False", "RefNotPermitted")
    logs = "".join(it.read_text(errors="replace") for it in pathlib.Path("kube/pods").glob("*/log"))
    texts = logs + kube.kubectl("get", "raftgate", "-A", "-o=json")
    assert "k8s" in logs and KEY not in texts and OTHER_KEY not in texts


def standard_filter():
    def by(path):
        auth = {"protocol": "HTTP", "backendRef": {"name": "web", "port": 80}, "http": {"path": path}}
        return {"type": "ExternalAuth", "externalAuth": auth}

    put(kube, route("a/auth", rule("/200", "web", by("/status")), rule("/204", "web", by("/status"))))
    await_condition(kube, "HTTPRoute", "a/auth", "Accepted")
    assert [statuses("/200"), statuses("/204")] == [{200}, {403}]

    def decide(request):
        return 200, {"X-User": "ada", "Host": "other.test"}, "allowed"

    server = Server(decide)
    filtered = by("/check")
    filtered["externalAuth"]["backendRef"]["name"] = "auth"
    put(kube, *served_by("a/auth", server), route("a/defaults", rule("/defaults", "web", filtered)))
    within(10, lambda: statuses("/defaults"), {200})
    received = json.loads(fetch(edge, "/defaults", headers={"Authorization": "Basic e30=", "Cookie": "a=b"})[1])
    sent = server.requests[-1]
    assert (sent.path, sent.headers["Authorization"], sent.headers["Cookie"]) == ("/check/defaults", "Basic e30=", None), sent.headers
    assert (received["headers"]["X-User"], received["host"]) == (["ada"], edge), received


def readiness():
    put(kube, route("a/r", *(rule(f"/r{it}", "web", named_policy(f"r{it}")) for it in range(16))))
    for number in range(TRIES):
        # Each policy stays below the rate at which its changes are delayed.
        name, status = f"r{number % 16}", 400 + number % 199
        put(kube, new("RequestPolicy", f"a/{name}", spec={"respond": {"statusCode": status}}))
        within(30, lambda name=name: condition(get(kube, "RequestPolicy", f"a/{name}"), "Ready")[0], "True", pause=0.002)
        assert statuses(f"/{name}") == {status}, number
    result(f"every proxy enforced the policy once it was ready, in {TRIES} tries")


def paused_proxy():
    paused = site.proxies()[0]
    paused.is_frozen = True
    time.sleep(1)
    paused.process.send_signal(signal.SIGSTOP)
    assert paused.object["metadata"]["name"] in ready("RequestPolicy", "a/r0", {"respond": {"body": "late"}}, "Unknown", "Pending")
    paused.process.send_signal(signal.SIGCONT)
    paused.is_frozen = False
    await_condition(kube, "RequestPolicy", "a/r0", "Ready")


def many():
    put(kube, labelled_secret("b/passwords", all=KEY))
    password = from_secret("passwords", "all")
    for it in range(MANY):
        put(kube, new("RequestPolicy", f"b/p{it}", spec={"authentication": {"basic": {}}}))
        put(kube, new("Consumer", f"b/u{it}", spec={"passwords": [{"username": f"u{it}", "password": password}]}))
    delays = []
    for it in range(50):
        put(kube, route(f"a/n{it}", rule(f"/n{it}", "web")))
        delays.append(within(30, lambda it=it: statuses(f"/n{it}"), {200}, pause=0.002))
    result(f"next to {MANY} new policies and passwords, a route was served after: {percentiles(delays)}")
    listed = "/apis/raftgate.internal/v1/namespaces/b/consumers"
    within(600, lambda: {condition(it, "Ready")[0] for it in kube.call("GET", listed)[1]["items"]}, {"True"}, pause=2)


def new_leader():
    before, former = read(kube, "history")["items"][0]["revision"], read(kube, "cluster", "status")
    pod = kube.kubelet.pod("gateway", f"raftgate-{former['leader']}")
    # A leader that returns immediately could be elected again.
    pod.next_start = time.monotonic() + 8
    pod.process.kill()
    within(30, lambda: read(kube, "cluster", "status")["leader"] not in (former["leader"], None), pause=1)
    ready("RequestPolicy", "a/after", BY_KEY)
    time.sleep(5)
    assert read(kube, "history")["items"][0]["revision"] == before + 1


with site.traffic():
    for check in (two_namespaces, misspelt_fields, sections, backends, grants, standard_filter, readiness, many, new_leader):
        check()
        print("passed:", check.__name__, flush=True)
paused_proxy()
assert "delete them first" in run("helm", "upgrade", "raftgate", CHART, "-n", "gateway", "--set=policies.enabled=false", check=False).lower()
run("helm", "uninstall", "raftgate", "-n", "gateway")
assert get(kube, "RequestPolicy", "a/all")["kind"] == "RequestPolicy"
