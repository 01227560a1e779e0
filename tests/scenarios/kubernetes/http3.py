"""`helm upgrade` switches HTTP/3 on and off for a Gateway, for Ingresses, and for the routes from the admin API."""

from chart import address, command_line, echo, install, start_cluster
from checks import certificate, exchange, run, within
from objects import gateway, get, ingress, listener, put, route, rule, secret

kube = start_cluster()
install(kube, "ingress.enabled=true")
put(kube, *echo("default/web"), secret("default/tls", certificate("localhost")), gateway("default/edge", listener("https", 443, secret="tls")))
put(kube, route("default/web", rule("/", "web")), ingress("web", "localhost", {"/": "web"}, of_class="raftgate", tls="tls"))
command_line(kube, "certificate", "set", "own", "--cert", "localhost.crt", "--key", "localhost.key", "--wait")
balancers = [get(kube, "Service", f"gateway/{it}")["status"]["loadBalancer"]["ingress"][0]["ip"] for it in ("raftgate-ingress", "raftgate-proxies")]
addresses = [address(kube, "default/edge"), *balancers]


def over_quic(own):
    output = run("sh", "-c", f"gtlsclient --exit-on-all-streams-close --handshake-timeout=1s --no-quic-dump {own} 443 https://localhost/ 2>&1")
    return output.partition("[:status: ")[2][:3]


def offer(own):
    return exchange(own, port=443, host="localhost", ca="localhost.crt")[1]["alt-svc"]


install(kube, "ingress.enabled=true", "http3=true")
within(60, lambda: [over_quic(it) for it in addresses], ["200", "200", "404"], pause=0.5)
within(30, lambda: {offer(it) for it in addresses}, {'h3=":443"; ma=3600'})
install(kube, "ingress.enabled=true")
within(60, lambda: {offer(it) for it in addresses}, {None})
assert "UDP" not in kube.kubectl("get", "services", "-A")
