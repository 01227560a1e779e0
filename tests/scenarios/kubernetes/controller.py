"""The controller with a real API server: status, invalid objects, endpoints, grants, policies, and the rights of other writers."""

import glob
import json
import pathlib

from checks import OLD_CRDS, certificate, fetch, result, run, within
from nodes import Nodes, apply, read, revision, start_backend, start_control_plane
from objects import (
    GATEWAY_API,
    await_condition,
    backend,
    delete,
    endpoints,
    gateway,
    get,
    listener,
    new,
    path,
    put,
    reference,
    route,
    rule,
    secret,
)

kube = start_control_plane(crds=OLD_CRDS / "standard")
start_backend()
nodes = Nodes(kube.kubeconfig)
HOST = {"host": "shop.test", "port": 443, "ca": "shop.test.crt"}


def accepted(name, *more, **fields):
    await_condition(kube, "HTTPRoute", name, "Accepted", *more, **fields)


def unresolved(name, reason):
    await_condition(kube, "HTTPRoute", name, "ResolvedRefs", "False", reason)


def parents(name):
    return [(it["parentRef"]["name"], it["controllerName"]) for it in get(kube, "HTTPRoute", name)["status"]["parents"]]


def first_route():
    # HTTP works while the HTTPS listener lacks its Secret, which cert-manager needs.
    nodes.control(kube, listener(), listener("https", 443, secret="shop"))
    put(kube, new("Namespace", "shop"), new("Namespace", "other"), *backend("shop/web", "10.1.0.1"), *backend("other/api", "10.1.0.9"))
    put(kube, route("shop/web", rule("/", "web")))
    accepted("shop/web")
    assert nodes.responses() == {(200, "10.1.0.1")}
    put(kube, secret("default/shop", ["no certificate", "no key"]))
    within(10, lambda: "tls.crt" in json.dumps(get(kube, "Gateway", "default/edge")["status"]["listeners"][1]))
    put(kube, secret("default/shop", certificate("shop.test")))
    within(10, lambda: nodes.responses(**HOST), {(200, "10.1.0.1")})


def pods():
    before = revision()
    put(kube, endpoints("shop/web", "10.1.0.2"))
    within(10, nodes.responses, {(200, "10.1.0.2")})
    put(kube, endpoints("shop/web", "10.1.0.3", conditions={"ready": False, "serving": True, "terminating": True}))
    within(10, nodes.responses, {(200, "10.1.0.3")})
    put(kube, endpoints("shop/web"))
    within(10, nodes.statuses, {503})
    put(kube, endpoints("shop/web", "10.1.0.1"))
    within(10, nodes.responses, {(200, "10.1.0.1")})
    assert revision() == before
    mirror = {"type": "RequestMirror", "requestMirror": {"backendRef": reference("copy", port=80)}}
    put(kube, *backend("shop/copy", "10.1.0.4"), route("shop/mirror", rule("/mirror", "web", mirror)), endpoints("shop/copy", "10.1.0.5"))
    within(10, lambda: "10.1.0.5" in run("raftgate", "endpoint", "list", "k8s_shop_copy_80"))


def harmful_revision():
    put(kube, route("shop/busy", rule("/", "web"), hostnames=["busy.test"]))
    accepted("shop/busy")

    def has_notice():
        nodes.statuses("/orders", host="busy.test")
        return "RaftgateChangeHarmful" in run("raftgate", "status", "-o", "json")

    for _ in range(15):
        assert not has_notice()
    put(kube, route("shop/busy", rule("/", "missing"), hostnames=["busy.test"]))
    within(30, has_notice)
    report = run("raftgate", "status")
    assert "of the requests to busy.test get 500" in run("raftgate", "status", "-o", "json")
    assert report.count("HTTPRoute shop/busy (generation 2)") == 1, report
    assert "raftgate undo" not in report, report
    within(15, lambda: "httproute/busy" in kube.kubectl("get", "events", "-n", "shop", "--field-selector", "reason=ChangeHarmful"))
    delete(kube, "HTTPRoute", "shop/busy")
    within(30, has_notice, False)
    # The deletion is the repair, and gets no notice of its own.
    for _ in range(15):
        assert not has_notice()


def status():
    ours = "raftgate.internal/raftgate"
    put(kube, gateway("default/second", listener(port=8080)))
    put(kube, route("shop/both", rule("/both", "web"), parentRefs=[reference(f"default/{it}") for it in ("edge", "second", "foreign")]))
    within(10, lambda: parents("shop/both"), [("edge", ours), ("second", ours)])
    # Another controller replaces the whole list.
    condition = {"type": "Accepted", "status": "True", "reason": "Accepted", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}
    foreign = {"parentRef": reference("default/foreign"), "controllerName": "other.test/controller", "conditions": [condition]}
    assert kube.call("PATCH", path(new("HTTPRoute", "shop/both")) + "/status", {"status": {"parents": [foreign]}})[0] == 200
    theirs = ("foreign", foreign["controllerName"])
    within(10, lambda: parents("shop/both"), [theirs, ("edge", ours), ("second", ours)])
    put(kube, route("shop/both", rule("/both", "web"), parentRefs=[reference("default/foreign"), reference("default/missing")]))
    within(10, lambda: parents("shop/both"), [theirs])
    assert get(kube, "HTTPRoute", "shop/both")["status"]["parents"][0]["conditions"] == [condition]
    within(10, lambda: get(kube, "Gateway", "default/second")["status"]["listeners"][0]["attachedRoutes"], 0)
    put(kube, gateway("default/third"))
    await_condition(kube, "Gateway", "default/third", "Accepted", "False", "ListenersNotValid")


def invalid_objects():
    put(kube, route("shop/pattern", rule("/(", "web", kind="RegularExpression")))
    accepted("shop/pattern", "False", "UnsupportedValue")
    length = {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "Content-Length", "value": "1"}]}}
    literal = {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "X-Token", "value": "{client}"}]}}
    put(kube, route("shop/partly", rule("/bad", "web", length), rule("/good", "web", literal), rule("/absent", "absent")))
    await_condition(kube, "HTTPRoute", "shop/partly", "PartiallyInvalid", reason="UnsupportedValue")
    unresolved("shop/partly", "BackendNotFound")
    assert [nodes.statuses(it) for it in ("/bad", "/absent", "/")] == [{500}, {500}, {200}]
    assert nodes.responses("/good") == {(200, "10.1.0.1{client}")}


def grants():
    put(kube, route("shop/foreign", rule("/api", "other/api")))
    unresolved("shop/foreign", "RefNotPermitted")
    grant = {"from": [{"group": GATEWAY_API, "kind": "HTTPRoute", "namespace": "shop"}], "to": [{"group": "", "kind": "Service"}]}
    put(kube, new("ReferenceGrant", "other/shop", spec=grant))
    within(10, lambda: nodes.responses("/api"), {(200, "10.1.0.9")})
    delete(kube, "ReferenceGrant", "other/shop")
    result(f"a revoked grant acts after {1000 * within(10, lambda: nodes.statuses('/api'), {500}):.0f} ms")


def policies():
    def uses(name):
        return {"type": "ExtensionRef", "extensionRef": {"group": "raftgate.internal", "kind": "Policy", "name": name}}

    def is_refused():
        unresolved("shop/guarded", "RefNotPermitted")
        within(10, lambda: nodes.statuses("/guarded"), {500})
        return get(kube, "HTTPRoute", "shop/guarded")["status"]["parents"][0]["conditions"][1]["message"]

    login = {"authentication": {"apiKey": {}}}
    put(kube, route("shop/guarded", rule("/guarded", "web", uses("login"))))
    missing = is_refused()
    assert "unresolved_login" in run("raftgate", "explain", "http://shop.test/guarded") and nodes.statuses("//GUARDED") == {400}
    for offer in ({}, {"offeredTo": ["other"]}):
        apply("Policy", "login", login | offer)
        assert is_refused() == missing
    assert "credentials" not in apply("Policy", "login", login | {"offeredTo": ["shop"]})
    await_condition(kube, "HTTPRoute", "shop/guarded", "ResolvedRefs")
    assert nodes.statuses("/guarded") == {401}
    key = run("raftgate", "consumer", "key", "partner").split()[-1]
    within(10, lambda: nodes.statuses("/guarded", headers={"X-API-Key": key}), {200})
    apply("Policy", "login", login)
    assert is_refused() == missing
    assert "can pass credentials" in apply("Policy", "login", {"authentication": {"apiKey": {"forward": True}}, "offeredTo": ["shop"]})
    # An offered policy neither replaces nor switches off the one on the listener.
    apply("Policy", "closed", {"listeners": ["k8s_default_edge_http"], "addresses": {"allow": ["192.0.2.0/24"]}})
    apply("Policy", "open", {"addresses": {"allow": ["0.0.0.0/0"]}, "offeredTo": ["*"]})
    put(kube, route("shop/guarded", rule("/guarded", "web", uses("open"))))
    accepted("shop/guarded")
    assert nodes.statuses("/guarded") == {403}
    assert "cannot be combined" in apply("Policy", "open", {"respond": {"status": 200}, "offeredTo": ["*"]}, check=False)
    run("raftgate", "delete", "policy", "closed", "open", "--yes")
    is_refused()


def other_writers():
    put(kube, route("shop/web", rule("/", "web"), rule("/new", "web")))
    accepted("shop/web")
    assert "HTTPRoute shop/web" in run("raftgate", "history")
    assert "HTTPRoute shop/web" in run("raftgate", "explain", "http://shop.test/new")
    spec = read("get", "route", "k8s_shop_web")["spec"]
    edited = {**spec, "rules": [{"backendRefs": [{"name": "k8s_shop_copy_80"}]}]}
    for method, body in (("PUT", edited), ("DELETE", None)):
        code, text = fetch(
            "127.0.1.2", "/v1/routes/k8s_shop_web", 9081, method=method, headers={"Content-Type": "application/json"}, body=body
        )
        assert code == 409 and "HTTPRoute shop/web" in text, text
    before = revision()
    run("raftgate", "undo", before, check=False)
    assert revision() == before
    discovery = read("get", "discovery", "k8s")["spec"]
    apply("Discovery", "k8s", {**discovery, "paused": True})
    apply("Route", "k8s_shop_web", edited)
    within(10, lambda: "it is paused" in run("raftgate", "status", check=False))
    put(kube, endpoints("shop/copy", "10.1.0.6"))
    within(10, nodes.responses, {(200, "10.1.0.6")})
    apply("Discovery", "k8s", discovery)
    within(10, nodes.responses, {(200, "10.1.0.1")})


def deleted_class():
    delete(kube, "GatewayClass", "raftgate")
    await_condition(kube, "Gateway", "default/edge", "Programmed", "False", "Pending")
    put(kube, new("GatewayClass", "raftgate", spec={"controllerName": "raftgate.internal/raftgate"}))
    await_condition(kube, "Gateway", "default/edge", "Programmed")


def scopes_and_keys():
    admin = ["--token", run("raftgate", "access", "init").split()[-1]]
    run("raftgate", *admin, "account", "set", "shop", "--role=editor", "--prefix=shop-", "--host=shop.test", "--use=Discovery/k8s/shop/*")
    team = ["--token", run("raftgate", *admin, "token", "create", "shop").split()[-1]]
    apply("Service", "shop-own", {"discovery": {"source": "k8s", "service": "shop/web:http"}}, *team)
    for kind, spec in (
        ("Service", {"discovery": {"source": "k8s", "service": "other/api:http"}}),
        ("Route", {"hostnames": ["shop.test"], "rules": [{"backendRefs": [{"name": "k8s_shop_web_80"}]}]}),
        ("Policy", {"compression": {}, "offeredTo": ["shop"]}),
    ):
        assert "scope" in apply(kind, "shop-refused", spec, *team, check=False), kind
    run("raftgate", *admin, "backup", "all.backup")
    line = pathlib.Path("shop.test.key").read_bytes().splitlines()[1]
    files = [
        it for it in map(pathlib.Path, ["all.backup", *glob.glob("node*.log"), *glob.glob("data*/**", recursive=True)]) if it.is_file()
    ]
    assert len(files) > 6 and not [it for it in files if line in it.read_bytes()]


for step in (first_route, pods, harmful_revision, status, invalid_objects, grants, policies, other_writers, deleted_class, scopes_and_keys):
    step()
