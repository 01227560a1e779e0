"""The situations of public bug reports about the policies of Envoy Gateway and kgateway, with default settings."""

import json

from chart import address
from checks import Traffic, exchange, fetch, within
from installation import BY_KEY, Installation, from_secret, naming
from objects import (
    await_condition,
    gateway,
    get,
    labelled_secret,
    listener,
    new,
    put,
    route,
    rule,
)
from provider import Provider
from responder import HOST, Server, served_by

site = Installation(a=f"Host/{HOST}")
kube, edge, statuses, ready, guarded = site.kube, site.edge, site.statuses, site.ready, site.guarded
provider, BROWSER = Provider(), {"Accept": "text/html"}


def of(kind, name):
    return {"targetRefs": [{"kind": kind, "name": name}]}


def envoy_2837_and_kgateway_14047():
    """A login whose issuer fails must not open its route, and must recover by itself."""
    failing = Provider()
    failing.respond = lambda _: (503, {}, "")
    guarded("a/login")
    ready("RequestPolicy", "a/login", failing.login() | of("HTTPRoute", "login"), "False", "IssuerUnavailable")
    within(5, lambda: statuses("/a/login") <= {401, 503})
    failing.respond = failing.serve
    await_condition(kube, "RequestPolicy", "a/login", "Ready", seconds=60)


def envoy_5581_and_8034():
    """A password hash in a wrong format must not affect other routes or consumers."""
    put(kube, labelled_secret("a/users", short="{SHA}abc", good="engine-room-1843"))
    ready("Consumer", "a/good", {"passwords": [{"username": "ada", "password": from_secret("users", "good")}]})
    message = ready("Consumer", "a/bad", {"passwords": [{"username": "bob", "hash": from_secret("users", "short")}]}, "False", "Invalid")
    assert "hash" in message and "abc" not in message, message
    ready("RequestPolicy", "a/basic", {"authentication": {"basic": {}}})
    guarded("a/basic", "basic")
    assert fetch(edge, "/a/basic", headers={"Authorization": "Basic YWRhOmVuZ2luZS1yb29tLTE4NDM="})[0] == 200


def envoy_8781_and_9958():
    """A route's policy must not replace the token check of its Gateway."""
    put(kube, gateway("a/two", listener(), listener("other", 81)), route("a/inner", rule("/", "web"), parent="two"))
    ready("RequestPolicy", "a/outer", provider.jwt(claimHeaders={"X-User": "sub"}) | of("Gateway", "two"))
    ready("RequestPolicy", "a/inner", {"externalAuth": {"backendRef": {"name": "web:80"}}} | of("HTTPRoute", "inner"))
    own = address(kube, "a/two")
    within(10, lambda: fetch(own)[0], 401)
    assert json.loads(fetch(own, headers={"Authorization": f"Bearer {provider.token()}"})[1])["headers"]["X-User"] == ["ada"]
    put(kube, new("RequestPolicy", "a/inner", spec=provider.login()))
    await_condition(kube, "RequestPolicy", "a/inner", "Ready")
    assert fetch(own, headers={"Authorization": "Bearer malformed"})[0] == 401


def envoy_8707():
    """A Gateway's rate limit must cover all of its listeners."""
    ready("RequestPolicy", "a/all", {"rateLimit": {"requests": 2, "per": "1h", "by": []}} | of("Gateway", "two"))
    kube.kubectl("-n", "a", "delete", "requestpolicy", "inner", "outer")
    own = address(kube, "a/two")
    within(10, lambda: {fetch(own, port=it)[0] for it in (80, 81) * 4}, {429})


def envoy_7295():
    """Two routes must each get the issuer of their own policy."""
    second = Provider()
    for name, issuer in (("first", provider), ("second", second)):
        ready("RequestPolicy", f"a/{name}", issuer.jwt())
        guarded(f"a/{name}", name)
    within(10, lambda: statuses("/a/first", token=provider.token()) | statuses("/a/second", token=second.token()), {200})
    assert statuses("/a/second", token=provider.token()) == {401}


def envoy_2606():
    """A login must not appear on other routes, or replace a 404."""
    assert [exchange(edge, it, host="localhost", headers=BROWSER)[0] for it in ("/a/login", "/open", "/open/", "/none/")] == [302, 200, 200, 404]


def envoy_3079_and_6070():
    """A rate limit without a key must count all hostnames of its route together."""
    guarded("a/hosts", hostnames=["one.test", "two.test"])
    ready("RequestPolicy", "a/hosts", {"rateLimit": {"requests": 10, "per": "1h"}} | of("HTTPRoute", "hosts"))
    within(10, lambda: statuses("/a/hosts", host="one.test"), {429})
    assert statuses("/a/hosts", host="two.test") == {429}


def envoy_5664_and_8135():
    """One failed check must not remove an endpoint, but several must. The check must not use the route's hostname."""
    failures = [0]

    def respond(request):
        is_failing = request.path == "/livez" and request.client_address[0] == site.proxies()[0].address and failures[0] > 0
        failures[0] -= is_failing
        return 503 if is_failing else 200, {}, ""

    server = Server(respond)
    put(kube, *served_by("a/checked", server))
    guarded("a/checked", service="checked", hostnames=["shop.test"])
    ready("BackendPolicy", "a/checked", {"healthCheck": {"active": {"path": "/livez", "interval": "300ms"}}} | of("Service", "checked"))
    within(10, lambda: statuses("/a/checked", host="shop.test"), {200})
    with Traffic(lambda _: fetch(site.proxies()[0].address, "/a/checked", site.port, "shop.test")):
        failures[0] = 2
        within(10, lambda: failures[0], 0)
        count = len(server.requests)
        within(10, lambda: len(server.requests) > count + 30)
    failures[0] = 1000
    within(10, lambda: statuses("/a/checked", host="shop.test"), {200, 503})
    assert {it.headers["Host"] for it in server.requests if it.path == "/livez"} == {f"{HOST}:{server.port}"}


def kgateway_11402_and_11438():
    """A misspelt target must appear in the status, and must not open a route that names its guard."""
    named = route("a/typo", rule("/a/typo", "web"))
    named["metadata"] |= naming("typo")
    put(kube, named)
    ready("RequestPolicy", "a/typo", BY_KEY | of("HTTPRoute", "typo"))
    assert "a/typ0 does not exist" in ready("RequestPolicy", "a/typo", of("HTTPRoute", "typ0"), "False", "TargetNotFound")
    assert statuses("/a/typo") == {401}


def kgateway_11720():
    """The status must follow from one error to the next."""
    for name in ("absent", "missing"):
        assert name in ready("RequestPolicy", "a/stale", {"externalAuth": {"backendRef": {"name": f"{name}:80"}}}, "False", "BackendNotFound")
    assert "absent" not in str(get(kube, "RequestPolicy", "a/stale")["status"])


with site.traffic():
    for name, check in list(globals().items()):
        if name.startswith(("envoy_", "kgateway_")):
            check()
            print("passed:", name, flush=True)
