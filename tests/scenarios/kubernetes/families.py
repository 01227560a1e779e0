"""The chart in a cluster with the IP versions in $FAMILIES, as a user that OpenShift might assign."""

import ipaddress
import json

from chart import address, echo, install, start_cluster
from checks import fetch, result, within
from objects import await_condition, gateway, get, put, route, rule
from rig.networks import NETWORKS, networks_of

kube = start_cluster()
users = [f"{group}.podSecurityContext.{field}=1000680000" for group in ("voters", "proxies") for field in ("runAsUser", "fsGroup")]
install(kube, "openshift=true", *users, *["ipFamilyPolicy=PreferDualStack"] * (len(NETWORKS) > 1))
put(kube, *echo("default/web"), gateway("default/edge"), route("default/web", rule("/", "web"), rule("/missing", "lost")))
address(kube, "default/edge")
await_condition(kube, "HTTPRoute", "default/web", "Accepted")
within(30, lambda: len(get(kube, "Gateway", "default/edge")["status"]["addresses"]), len(NETWORKS))
for own in [it["value"] for it in get(kube, "Gateway", "default/edge")["status"]["addresses"]]:
    within(30, lambda own=own: fetch(own, host="shop.test")[0], 200)
    [client] = json.loads(fetch(own, host="shop.test")[1])["headers"]["X-Forwarded-For"]
    assert ipaddress.ip_address(client) in networks_of(ipaddress.ip_address(own)).pods, client
    status, body = fetch(own, "/missing", host="shop.test")
    assert status == 500 and "lost" not in body and "default" not in body, body
    # These are the fields that the load balancers of k3s, GKE and AWS need.
    endpoints = get(kube, "EndpointSlice", f"default/edge-raftgate-ipv{ipaddress.ip_address(own).version}")["endpoints"]
    facts = [(it["targetRef"]["kind"], it["targetRef"]["namespace"], it["nodeName"], it["conditions"]["ready"]) for it in endpoints]
    assert facts == [("Pod", "gateway", "node", True)] * 2, endpoints
    result(f"the Gateway serves at {own}")
