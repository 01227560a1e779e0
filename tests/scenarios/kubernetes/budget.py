"""A namespace with too many expressions takes neither the room of another one's guards, nor its routes' status."""

from checks import run, within
from nodes import Nodes, apply, leader, read, start_backend, start_control_plane
from objects import await_condition, backend, get, named_policy, new, put, route, rule

kube = start_control_plane()
start_backend()
nodes = Nodes(kube.kubeconfig)
nodes.control(kube)
LOGIN = named_policy("login", "Policy")
EXPRESSION = {"kind": "RegularExpression"}
apply("Policy", "login", {"authentication": {"apiKey": {}}, "offeredTo": ["shop"]})
put(kube, new("Namespace", "shop"), new("Namespace", "dev"), *backend("shop/web", "10.1.0.1"))
put(kube, route("shop/all", rule("/.*", "web", **EXPRESSION)), route("shop/admin", rule("/admin/[a-z]+", "web", LOGIN, **EXPRESSION)))

matches = [{"path": {"type": "RegularExpression", "value": "/dev/[0-9]+"}}] * 50
oldest = get(kube, "HTTPRoute", "shop/admin")["metadata"]["creationTimestamp"]
within(5, lambda: run("date", "-u", "+%FT%TZ").strip() > oldest)
put(kube, *(route(f"dev/r{number:03}", {"matches": matches}, hostnames=[f"h{number}.test"]) for number in range(100)))
await_condition(kube, "HTTPRoute", "dev/r099", "Accepted", "False", "UnsupportedValue", seconds=90)
await_condition(kube, "HTTPRoute", "dev/r079", "Accepted", seconds=90)
before = read("get", "routes")
former = leader()
nodes.kill(former)
put(kube, route("shop/young", rule("/young/[a-z]+", "web", LOGIN, **EXPRESSION)))
within(90, lambda: nodes.statuses("/young/x"), {401})
assert nodes.statuses("/admin/x") == {401}
assert [it for it in read("get", "routes")["items"] if it["name"] != "k8s_shop_young"] == before["items"]
nodes.start(former)
kube.kubectl("delete", "httproutes", "--all", "--namespace=dev", "--wait=false")
put(kube, route("shop/later", rule("/later", "web", kind="Exact")))
await_condition(kube, "HTTPRoute", "shop/later", "Accepted")
assert nodes.statuses("/later") == {200}
