"""cert-manager obtains and renews a certificate from Pebble, through a Gateway with a guard."""

import base64
import socket
import ssl
import subprocess

import pebble
from chart import address, echo, install, start_cluster
from checks import TOP, fetch, result, run, within
from installation import BY_KEY
from objects import await_condition, gateway, get, listener, new, path, put, route, rule

NEIGHBOURS = TOP / "target/neighbours"
kube = start_cluster(**{"cert-manager": NEIGHBOURS / "bin/cert-manager"})
module = run("go", "-C", TOP / "tests/scenarios/kubernetes/support/neighbours", "list", "-m", "-f", "{{.Dir}}", "github.com/cert-manager/cert-manager").strip()
kube.kubectl("create", "-f", f"{module}/deploy/crds")
install(kube, "policies.enabled=true", "proxies.enabled=false")
put(kube, *echo("default/web"), route("default/web", rule("/", "web")))
put(kube, gateway("default/edge", listener(), listener("https", 443, "shop", hostname="shop.test")))
put(kube, new("RequestPolicy", "default/key", spec={"targetRefs": [{"kind": "Gateway", "name": "edge"}], **BY_KEY}))
await_condition(kube, "RequestPolicy", "default/key", "Ready")
edge = address(kube, "default/edge")
bundle = base64.b64encode(pebble.start(edge).encode()).decode()
with open("cert-manager.log", "w") as log:
    subprocess.Popen([NEIGHBOURS / "bin/cert-manager", "--nameserver=127.0.0.1:53"], stderr=log)
solver = {"http01": {"gatewayHTTPRoute": {"parentRefs": [{"name": "edge"}]}}}
acme = {"server": "https://localhost:14000/dir", "caBundle": bundle, "privateKeySecretRef": {"name": "account"}, "solvers": [solver]}
put(kube, new("Issuer", "default/pebble", spec={"acme": acme}))
kube.kubectl("annotate", "gateway", "edge", "cert-manager.io/issuer=pebble")

await_condition(kube, "RequestPolicy", "default/key", "Ready", "False", "RouteBlocked", seconds=60)
result(get(kube, "RequestPolicy", "default/key")["status"]["conditions"][0]["message"])
put(kube, new("RequestPolicy", "default/key", spec={"appliesTo": {"exceptPaths": ["/.well-known/acme-challenge"]}}))
within(90, lambda: fetch(edge, port=443, host="shop.test", ca="root.pem")[0], 401, pause=0.5)
await_condition(kube, "RequestPolicy", "default/key", "Ready")


def serial():
    context = ssl.create_default_context(cafile="root.pem")
    with context.wrap_socket(socket.create_connection((edge, 443), 5), server_hostname="shop.test") as connection:
        return connection.getpeercert()["serialNumber"]


# This condition is how `cmctl renew` starts a renewal.
first = serial()
issuing = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "lastTransitionTime": run("date", "-u", "+%FT%TZ").strip()}
assert kube.call("PATCH", path(new("Certificate", "default/shop")) + "/status", {"status": {"conditions": [issuing]}})[0] == 200
within(90, lambda: serial() != first, pause=0.5)
