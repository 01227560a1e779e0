"""A listener's certificate from Pebble, next to a redirect to HTTPS and to the route with which cert-manager solves a challenge."""

import pebble
from checks import run, within
from nodes import Nodes, apply, start_backend, start_control_plane
from objects import await_condition, backend, get, listener, put, reference, route, rule

kube = start_control_plane()
start_backend()
nodes = Nodes(kube.kubeconfig)
ca = pebble.start("127.0.1.2")

https = listener("https", 443, protocol="HTTPS", hostname="shop.test", tls={"options": {"raftgate.internal/acme-issuer": "pebble"}})
nodes.control(kube, listener(), https)
redirect = {"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]}
put(kube, *backend("default/web", "10.1.0.1"), route("default/web", rule("/", "web"), parentRefs=[reference("edge", sectionName="https")]))
put(kube, route("default/redirect", redirect, parentRefs=[reference("edge", sectionName="http")]))
issuer = {"server": "https://localhost:14000/dir", "agreeToTerms": True, "tls": {"caCertificates": ca}}
apply("ACMEIssuer", "pebble", issuer)
assert "offeredTo" in str(get(kube, "Gateway", "default/edge")["status"]["listeners"][1])
assert "k8s_default" not in run("raftgate", "get", "certificates")
apply("ACMEIssuer", "pebble", {**issuer, "offeredTo": ["default"]})
within(60, lambda: nodes.responses(host="shop.test", port=443, ca="root.pem"), {(200, "10.1.0.1")})

CHALLENGE = "/.well-known/acme-challenge/of-cert-manager"
put(
    kube, *backend("default/solver", "10.1.0.7"), route("default/solver", rule(CHALLENGE, "solver", kind="Exact"), hostnames=["other.test"])
)
await_condition(kube, "HTTPRoute", "default/solver", "Accepted")
assert nodes.responses(CHALLENGE, host="other.test") == {(200, "10.1.0.7")}
assert nodes.statuses(host="other.test") == {302}
