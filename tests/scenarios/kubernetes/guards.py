"""No guard is lost with the experimental definitions of Gateway API 1.7: invalid expressions and unknown fields.

Also runs the first route of docs/guides/kubernetes.md, and the example of docs/guides/kubernetes-policies.md."""

import json

from checks import TOP, run, within
from nodes import Nodes, apply, read, start_backend, start_control_plane
from objects import (
    GATEWAY_API,
    await_condition,
    backend,
    delete,
    gateway,
    get,
    listener,
    named_policy,
    new,
    put,
    route,
    rule,
)
from pages import commands, follow

kube = start_control_plane(crds="experimental")
start_backend()
nodes = Nodes(kube.kubeconfig)
nodes.control(kube)
LOGIN = named_policy("login", "Policy")
EXPRESSION = {"kind": "RegularExpression"}
apply("Policy", "login", {"authentication": {"apiKey": {}}, "offeredTo": ["shop"]})
put(kube, new("Namespace", "shop"), *backend("shop/web", "10.1.0.1"))
put(kube, route("shop/all", rule("/.*", "web", **EXPRESSION)))


def status():
    return run("raftgate", "status", check=False)


def change_discovery(**fields):
    spec = read("get", "discovery", "k8s")["spec"] | fields
    apply("Discovery", "k8s", {name: value for name, value in spec.items() if value is not None})


def expressions():
    put(kube, route("shop/admin", rule("/admin/(?!public).*", "web", LOGIN, **EXPRESSION)))
    within(10, lambda: [nodes.statuses(it) for it in ("/admin/x", "//admin/x", "/other")], [{500}, {400}, {200}])
    within(10, lambda: "HTTPRoute shop/admin has a rule that is not served" in status())
    put(kube, route("shop/admin", rule(r"/admin/[\w-.]+", "web", LOGIN, **EXPRESSION)))
    within(10, lambda: nodes.statuses("/admin/x"), {401})


def listener_filters():
    auth = {"type": "ExternalAuth", "externalAuth": {"protocol": "HTTP", "http": {}, "backendRef": {"name": "auth", "port": 80}}}
    put(kube, gateway("default/edge", listener(), listener("admin", hostname="admin.test", filters={"requests": [auth]})))
    within(60, lambda: [nodes.statuses(host=it) for it in ("admin.test", "shop.test")], [{404}, {200}])
    within(10, lambda: "`spec.listeners[1].filters` is not supported" in json.dumps(get(kube, "Gateway", "default/edge")["status"]))
    within(10, lambda: "Gateway.spec.listeners.filters" in (text := status()) or text)
    change_discovery(ignoreFields=["Gateway.spec.listeners.filters"])
    within(20, lambda: nodes.statuses(host="admin.test"), {200})


def later_default():
    name = f"httproutes.{GATEWAY_API}"
    field = {"op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/later"}
    kube.kubectl("patch", "crd", name, "--type=json", "--patch", json.dumps([field | {"value": {"type": "string", "default": "Off"}}]))
    within(20, lambda: put(kube, route("shop/later", rule("/later", "web", kind="Exact")))["spec"].get("later"), "Off")
    await_condition(kube, "HTTPRoute", "shop/later", "Accepted")
    assert nodes.statuses("/later") == nodes.statuses("/other") == {200}
    put(kube, route("shop/later", rule("/later", "web", kind="Exact"), later="On"))
    within(10, lambda: [nodes.statuses(it) for it in ("/later", "/other")], [{500}, {200}])
    delete(kube, "HTTPRoute", "shop/later")


def request_policy():
    kube.kubectl("apply", "-f", TOP / "cluster/chart/definitions")
    kube.kubectl("wait", "--for=condition=Established", "crd/requestpolicies.raftgate.internal")
    change_discovery(policies={})
    put(kube, route("shop/keyed", rule("/keyed", "web", named_policy("key"), kind="Exact")))
    within(20, lambda: nodes.statuses("/keyed"), {500})
    put(kube, new("RequestPolicy", "shop/key", spec={"authentication": {"apiKey": {}}}))
    await_condition(kube, "RequestPolicy", "shop/key", "Ready")
    assert nodes.statuses("/keyed") == {401}
    misspelt = json.dumps(new("RequestPolicy", "shop/key", spec={"access": {"allow": [{"group": ["a"]}]}}))
    command = ("kubectl", "--kubeconfig", kube.kubeconfig, "apply", "--dry-run=server", "--validate=false", "-f", "-")
    within(20, lambda: "fields: spec.access.allow.group;" in run(*command, input=misspelt, check=False))
    stray = new("RequestPolicy", "shop/key", spec={"authentication": {"apiKey": {}}}) | {"access": {"allow": [{"groups": ["a"]}]}}
    emptied = new("RequestPolicy", "shop/office", spec={"addresses": {"allow": None}})
    for document, field in ((stray, "access"), (emptied, "spec.addresses")):
        output = run(*command, input=json.dumps(document), check=False)
        assert f"fields: {field}" in output, output


def unread_policy():
    put(kube, route("shop/aimed", rule("/aimed", "web", kind="Exact")))
    spec = {"targetRefs": [{"kind": "HTTPRoute", "name": "aimed"}], "authentication": {"apiKey": {}}}
    put(kube, new("RequestPolicy", "shop/aimed", spec=spec))
    within(20, lambda: nodes.statuses("/aimed"), {401})
    change_discovery(policies=None)
    within(20, lambda: nodes.statuses("/aimed"), {500})
    within(20, lambda: "raftgate delete policy" in status())
    change_discovery(policies={})
    within(20, lambda: nodes.statuses("/aimed"), {401})


def examples_of_the_manual():
    kube.kubectl("wait", "--for=condition=Established", "crd/consumers.raftgate.internal")
    # The manual creates its own Gateway with this name.
    delete(kube, "Gateway", "default/edge")
    put(kube, *backend("default/shop", "10.1.0.2"))
    (first_route,) = commands("kubernetes.md", "A first route")
    (password,) = commands("kubernetes-policies.md", "Protect a route with a password")
    assert "   # " in password, "the example shows no output"
    output = follow(kube, first_route, password)
    assert "10.1.0.2" in output, output


def routability():
    change_discovery(gateway={"pods": "shop/web", "ports": "8000-8999"})
    inner = gateway("default/inner")
    inner["spec"]["addresses"] = [{"type": "IPAddress", "routability": "Cluster"}]
    put(kube, inner)
    await_condition(kube, "Gateway", "default/inner", "Accepted", "False", "UnsupportedAddress")
    within(10, lambda: get(kube, "Service", "default/edge-raftgate")["kind"], "Service")
    assert "routability" in json.dumps(get(kube, "Gateway", "default/inner")["status"]["conditions"])
    assert get(kube, "Service", "default/inner-raftgate")["reason"] == "NotFound"


for check in (expressions, listener_filters, later_default, request_policy, unread_policy, examples_of_the_manual, routability):
    check()
    print("passed:", check.__name__, flush=True)
