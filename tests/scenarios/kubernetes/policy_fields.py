"""The design's example, each kind of target and each section of a BackendPolicy, by their effect on requests."""

import base64
import collections
import concurrent.futures
import json
import pathlib
import socket
import time
import urllib.parse

from chart import address, command_line
from checks import FAILURES, certificate, exchange, fetch, within
from installation import BY_KEY, Installation, from_secret, naming
from objects import (
    await_condition,
    backend,
    delete,
    gateway,
    get,
    ingress,
    labelled_secret,
    listener,
    named_policy,
    new,
    put,
    route,
    rule,
    secret,
)
from provider import Provider
from responder import HOST, Server, served_by

KEY = "Zr8sLq2vXw9pKd4nTy7b"
site = Installation("ingress.enabled=true", a=f"Host/{HOST},Host/raftgate-outside.a.svc", b=f"Host/{HOST}")
kube, edge, statuses, ready, guarded = site.kube, site.edge, site.statuses, site.ready, site.guarded
provider = Provider()


def cookies(headers):
    return "; ".join(pair for it in headers.get_all("set-cookie") if not (pair := it.partition(";")[0]).endswith("="))


def example():
    tls = certificate("shop.test")
    put(kube, labelled_secret("a/shop", login="a-secret", acme=KEY, ada="engine-room-1843"), secret("a/shop-tls", tls))
    put(kube, gateway("a/own", listener("https", 443, secret="shop-tls")))
    https = {"port": 443, "host": "shop.test", "ca": "shop.test.crt"}
    target = [{"kind": "HTTPRoute", "name": "shop", "sectionName": "admin"}]
    shop = route("a/shop", rule("/admin", "web") | {"name": "admin"}, rule("/", "web", named_policy("partners")), parent="own")
    shop["metadata"] |= naming("staff")
    put(kube, shop)
    own = address(kube, "a/own")
    staff = provider.login(clientSecret=from_secret("shop", "login")) | {"access": {"allow": [{"groups": ["staff"]}]}}
    ready("RequestPolicy", "a/staff", staff | {"targetRefs": target})
    methods = {"apiKey": {}, "basic": {}}
    ready("RequestPolicy", "a/partners", {"authentication": methods, "rateLimit": {"requests": 100, "per": "1m", "by": ["consumer"]}})
    password = {"username": "ada", "password": from_secret("shop", "ada")}
    ready("Consumer", "a/acme", {"apiKeys": [{"name": "ci", "key": from_secret("shop", "acme")}], "passwords": [password]})
    within(10, lambda: fetch(own, "/", headers={"X-Api-Key": KEY}, **https)[0], 200)
    basic = {"Authorization": "Basic " + base64.b64encode(b"ada:engine-room-1843").decode()}
    assert [fetch(own, "/", headers=it, **https)[0] for it in (basic, {})] == [200, 401]

    def log_in():
        _, headers, _ = exchange(own, "/admin", headers={"Accept": "text/html"}, **https)
        query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(headers["location"]).query))
        callback = f"/.raftgate/callback?state={query['state']}&code={query['nonce']}"
        _, headers, _ = exchange(own, callback, headers={"Cookie": cookies(headers)}, **https)
        return {"Cookie": cookies(headers)}

    session = log_in()
    assert [fetch(own, it, headers=session, **https)[0] for it in ("/admin", "/")] == [200, 401]
    assert fetch(own, "/admin", headers={"X-Api-Key": KEY}, **https)[0] == 401


def namespaces():
    """Both namespaces have the same issuer, policies and names. An administrator's `access` trusts neither."""
    servers = {it: Server(lambda _, it=it: (200, {"Cache-Control": "s-maxage=600"}, it)) for it in "ab"}
    for namespace, server in servers.items():
        put(kube, *served_by(f"{namespace}/cached", server))
        limit = {"rateLimit": {"requests": 40, "per": "1h", "by": ["consumer"]}}
        ready("RequestPolicy", f"{namespace}/token", provider.jwt() | limit | {"offeredTo": ["*"]})
        ready("RequestPolicy", f"{namespace}/members", {"access": {"allow": [{"groups": ["staff"]}]}, "offeredTo": ["*"]})
        ready("RequestPolicy", f"{namespace}/cache", {"cache": {}})
        guarded(f"{namespace}/token", "token", "members")
    token = provider.token(groups=["staff"])
    within(10, lambda: statuses("/a/token", token=token) | statuses("/b/token", token=token), {200})
    within(20, lambda: statuses("/a/token", token=token), {429})
    assert statuses("/b/token", token=token) == {200}

    guarded("b/borrowed", "token", "a/members")
    assert statuses("/b/borrowed", token=token) == {403}
    access = {"kind": "Policy", "name": "admins", "spec": {"access": {"allow": [{"groups": ["staff"]}]}, "offeredTo": ["*"]}}
    command_line(kube, "apply", "--wait", "-f", "-", input=json.dumps(access))
    put(kube, route("b/admin", rule("/b/admin", "web", named_policy("token"), named_policy("admins", "Policy"))))
    within(10, lambda: statuses("/b/admin", token=token), {403})

    # The same URL moves from one namespace to the other.
    for namespace in servers:
        put(kube, route(f"{namespace}/page", rule("/page", "cached", named_policy("cache"))))
        await_condition(kube, "HTTPRoute", f"{namespace}/page", "Accepted")
        within(10, lambda: statuses("/page", host="shop.test"), {200})
        assert {fetch(edge, "/page", host="shop.test")[1] for _ in range(10)} == {namespace}
        within(10, lambda: "hit" in (it := exchange(edge, "/page", host="shop.test")[1])["cache-status"] or str(it))
        # A cached response does not outlive a new guard, or a broken one.
        put(kube, new("RequestPolicy", f"{namespace}/late", spec=BY_KEY | {"targetRefs": [{"kind": "HTTPRoute", "name": "page"}]}))
        within(10, lambda: statuses("/page", host="shop.test"), {401})
        ready("RequestPolicy", f"{namespace}/late", {"addresses": {"allow": ["no network"]}}, "False", "Invalid")
        within(10, lambda: statuses("/page", host="shop.test"), {500})
        delete(kube, "HTTPRoute", f"{namespace}/page")


def targets():
    plain, encrypted = Server(), Server(certificate="shop.test")
    passthrough = listener("tls", 8443) | {"protocol": "TLS", "hostname": "shop.test", "tls": {"mode": "Passthrough"}}
    mixed = gateway("default/mixed", listener(), listener("other", 81), listener("tcp", 9000) | {"protocol": "TCP"}, passthrough)
    mixed["spec"]["allowedListeners"] = {"namespaces": {"from": "Same"}}
    put(kube, mixed, *served_by("default/plain", plain), *served_by("default/encrypted", encrypted))
    put(kube, new("ListenerSet", "default/more", spec={"parentRef": {"name": "mixed"}, "listeners": [listener("more", 82)]}))
    web = route("default/web", rule("/", "plain") | {"name": "all"})
    web["spec"]["parentRefs"] = [{"name": "mixed"}, {"kind": "ListenerSet", "name": "more"}]

    def other(kind, section, service, **spec):
        rules = [{"backendRefs": [{"name": service, "port": 80}]}]
        return new(kind, "default/web", spec={"parentRefs": [{"name": "mixed", "sectionName": section}], "rules": rules, **spec})

    put(kube, web, other("TCPRoute", "tcp", "plain"), other("TLSRoute", "tls", "encrypted", hostnames=["shop.test"]))
    put(kube, other("GRPCRoute", "http", "plain", hostnames=["calls.test"]), ingress("web", "old.test", {"/": "plain"}, of_class="raftgate"))
    own = address(kube, "default/mixed")
    of_ingress = get(kube, "Service", "gateway/raftgate-ingress")["status"]["loadBalancer"]["ingress"][0]["ip"]
    requests = {
        "http": {},
        "other": {"port": 81},
        "more": {"port": 82},
        "tcp": {"port": 9000},
        "tls": {"port": 8443, "host": "shop.test", "ca": "shop.test.crt"},
        "grpc": {"host": "calls.test", "path": "/a.B/C", "method": "POST", "headers": {"Content-Type": "application/grpc"}},
        "ingress": {"address": of_ingress, "host": "old.test"},
    }

    def is_refused(options):
        try:
            status, headers, _ = exchange(**{"address": own} | options)
        except FAILURES:
            return True
        return status == 403 or headers["grpc-status"] == "7"

    def refused():
        return {name for name, options in requests.items() if is_refused(options)}

    within(30, refused, set())
    for kind, name, section, expected in [
        ("Gateway", "mixed", None, {"http", "other", "more", "tcp", "tls", "grpc"}),
        ("Gateway", "mixed", "other", {"other"}),
        ("ListenerSet", "more", None, {"more"}),
        ("HTTPRoute", "web", "all", {"http", "other", "more"}),
        ("GRPCRoute", "web", None, {"grpc"}),
        ("TCPRoute", "web", None, {"tcp"}),
        ("TLSRoute", "web", None, {"tls"}),
        ("Ingress", "web", None, {"ingress"}),
        ("Service", "plain", "http", set(requests) - {"tls"}),
    ]:
        target = {"kind": kind, "name": name, **({"sectionName": section} if section else {})}
        ready("RequestPolicy", "default/closed", {"targetRefs": [target], "addresses": {"allow": ["192.0.2.0/24"]}})
        assert refused() == expected, (target, refused())


def tuned(name, *servers, **spec):
    """Serves /a/NAME from these servers, with a BackendPolicy."""
    put(kube, *served_by(f"a/{name}", *servers))
    guarded(f"a/{name}", service=name)
    ready("BackendPolicy", f"a/{name}", spec | {"targetRefs": [{"kind": "Service", "name": name}]})
    return f"/a/{name}"


def named(name, status=200):
    return Server(lambda _: (status, {}, name))


def backend_sections():
    path = tuned("hashed", named("1"), named("2"), loadBalancing={"policy": "ConsistentHash", "hashOn": "query:user"})
    within(10, lambda: {fetch(edge, f"{path}?user={it}")[1] for it in range(30)}, {"1", "2"})
    assert len({fetch(edge, f"{path}?user=ada")[1] for _ in range(20)}) == 1
    server = Server()
    path = tuned("host", server, hostHeader="Endpoint")
    within(10, lambda: statuses(path), {200})
    assert server.requests[-1].headers["Host"] == f"{HOST}:{server.port}"

    sick = Server(lambda it: (503 if it.path == "/healthz" else 200, {}, "sick"))
    path = tuned("checked", named("well"), sick, healthCheck={"active": {"path": "/healthz", "interval": "200ms"}})
    within(10, lambda: {fetch(edge, path)[1] for _ in range(20)}, {"well"})
    path = tuned("ejected", named("well"), named("bad", 503), healthCheck={"passive": {"consecutiveErrors": 1}})
    within(10, lambda: {fetch(edge, path)[1] for _ in range(20)}, {"well"})
    path = tuned("broken", named("bad", 500), breaker={"errorPercent": 50, "minRequests": 5})
    within(10, lambda: statuses(path), {503})

    slow = Server(lambda _: time.sleep(1.5) or (200, {}, ""))
    path = tuned("limited", slow, limits={"maxRequests": 1}, connectTimeout="100ms")
    within(10, lambda: statuses(path), {200})
    proxy = site.proxies()[0].address
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        assert collections.Counter(pool.map(lambda _: fetch(proxy, path, site.port)[0], range(3))) == {200: 1, 503: 2}

    client = certificate("client.test")
    labelled = secret("a/client", client)
    labelled["metadata"]["labels"] = {"raftgate.internal/secret": "true"}
    put(kube, labelled)
    tls = {"hostname": "shop.test", "caCertificates": pathlib.Path("shop.test.crt").read_text(), "clientCertificate": "client"}
    path = tuned("mutual", Server(certificate="shop.test", client_ca="client.test.crt"), protocol="https", tls=tls)
    within(10, lambda: statuses(path), {200})

    put(kube, new("Service", "a/raftgate-outside", spec={"ports": [{"name": "http", "port": 80, "targetPort": 3000}], "selector": {"app": "web"}}))
    put(kube, new("Service", "a/pay", spec={"type": "ExternalName", "externalName": "raftgate-outside.a.svc", "ports": [{"port": 80}]}))
    guarded("a/pay", service="pay")
    within(20, lambda: statuses("/a/pay"), {200})


def stream_sections():
    with socket.create_server((HOST, 0)) as server:
        server.settimeout(10)
        put(kube, *backend("default/raw", HOST, port=server.getsockname()[1]))
        rules = [{"backendRefs": [{"name": "raw", "port": 80}]}]
        put(kube, new("TCPRoute", "default/web", spec={"parentRefs": [{"name": "mixed", "sectionName": "tcp"}], "rules": rules}))
        spec = {"targetRefs": [{"kind": "Service", "name": "raw"}], "protocol": "tcp", "proxyProtocol": "v1", "closeWhenDown": True}
        ready("BackendPolicy", "default/raw", spec)
        with socket.create_connection((address(kube, "default/mixed"), 9000), timeout=10) as client, server.accept()[0] as accepted:
            assert accepted.recv(100).startswith(b"PROXY TCP4 ")
            delete(kube, "EndpointSlice", "default/raw")
            within(10, lambda: client.recv(1), repr(ConnectionResetError(104, "Connection reset by peer")))


with site.traffic():
    for check in (example, namespaces, targets, backend_sections, stream_sections):
        check()
        print("passed:", check.__name__, flush=True)
