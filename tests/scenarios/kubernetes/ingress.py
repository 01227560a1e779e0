"""Ingresses with a real API server: Kubernetes's own cases, each annotation of ingress-nginx, cert-manager's solver, and `ingress check`."""

import base64
import http.server
import json
import pathlib
import ssl
import threading

from checks import certificate, exchange, fetch, run, within
from nodes import Nodes, apply, start_control_plane
from objects import backend, delete, get, ingress, new, put, secret
from pages import commands, follow

NODE, TOKEN = "127.0.1.2", "/.well-known/acme-challenge/Ab-1_c"


class Backend(http.server.BaseHTTPRequestHandler):
    """Describes the request. For a path with /auth, it is a login service."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_login = "/auth" in self.path
        if self.path == "/slow":
            return threading.Event().wait(3)
        self.send_response(int(self.headers.get("X-Verdict", 401)) if is_login else 200)
        self.send_header("X-User", f"{self.headers['X-Original-Method']} {self.headers['X-Original-URL']}")
        for name in ("Remote-User", "X-authentik-username"):
            self.send_header(name, self.headers.get("X-Forwarded-Host", ""))
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.dumps({"pod": self.connection.getsockname()[0], "path": self.path, **headers}).encode()
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


kube = start_control_plane(crds=None)
run("ip", "address", "add", "10.1.0.1/16", "dev", "lo")
certificate("pod.test")
for port in (9001, 9443):
    server = http.server.ThreadingHTTPServer(("", port), Backend)
    if port == 9443:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("pod.test.crt", "pod.test.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
nodes = Nodes(kube.kubeconfig)
PODS = {"a": "10.1.0.1", "b": "10.1.0.2", "c": "10.1.0.3"}
for name, address in PODS.items():
    put(kube, *backend(f"default/{name}", address))
put(kube, *backend("default/secure", "10.1.0.4", port=9443), *backend("default/two", "10.1.0.5", "10.1.0.6"))


def control(**settings):
    apply(
        "Discovery",
        "k8s",
        {"type": "Kubernetes", "connection": "k8s", "ingress": {"class": "nginx", "addresses": ["192.0.2.1"], **settings}},
    )


def serve(*items):
    """Writes Ingresses, and waits until the last has its address."""
    stored = put(kube, *items)
    within(
        10,
        lambda: get(kube, "Ingress", f"default/{stored['metadata']['name']}")["status"]["loadBalancer"],
        {"ingress": [{"ip": "192.0.2.1"}]},
    )


def send(host, path="/", tls=False, **options):
    return exchange(NODE, path, 443 if tls else 80, host, f"{host}.crt" if tls else None, **options)


def outcome(host, path="/", **options):
    """Returns the name of the Service that responds, or else the status."""
    status, _, body = send(host, path, **options)
    return {address: name for name, address in PODS.items()}[json.loads(body)["pod"]] if status == 200 else status


def seen(host, path="/", **options):
    return json.loads(send(host, path, **options)[2])


def await_event(name, text):
    def messages():
        events = kube.call("GET", f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}")[1]["items"]
        return text in str([it["message"] for it in events]) or events

    within(10, messages)


def classes():
    put(kube, new("IngressClass", "nginx", spec={"controller": "k8s.io/ingress-nginx"}), ingress("next", "next.test", {"/": "a"}))
    put(
        kube,
        ingress("classless", "classless.test", {"/": "a"}, of_class=None),
        ingress("foreign", "foreign.test", {"/": "a"}, of_class="other"),
    )
    control()
    within(10, lambda: outcome("next.test"), "a")
    put(kube, ingress("unknown", "unknown.test", {"/": "a"}, {"custom-http-errors": "404"}))
    await_event("unknown", "`custom-http-errors` is not supported")
    assert get(kube, "Ingress", "default/next")["status"] == {"loadBalancer": {}}
    assert [outcome("classless.test"), outcome("foreign.test")] == [404, 404]
    delete(kube, "IngressClass", "nginx")
    default = {"annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}
    put(kube, new("IngressClass", "nginx", metadata=default, spec={"controller": "raftgate.internal/raftgate"}))
    serve(ingress("next", "next.test", {"/": "a"}))
    within(10, lambda: outcome("classless.test"), "a")
    assert "Ingress default/next" in run("raftgate", "explain", "http://next.test/")


def documented_cases():
    """The tables for path types and wildcards in Kubernetes's documentation of Ingress. Where that has a match, nginx may add a slash."""
    cases = [
        ({"/": "a"}, {"/": "a", "/any": "a"}),
        ({"=/foo": "a"}, {"/foo": "a", "/bar": 404, "/foo/": 404}),
        ({"=/foo/": "a"}, {"/foo": 301}),
        ({"/foo": "a"}, {"/foo": "a", "/foo/": "a"}),
        ({"/foo/": "a"}, {"/foo": 301, "/foo/": "a"}),
        ({"/aaa/bb": "a"}, {"/aaa/bbb": 404}),
        ({"/aaa/bbb": "a"}, {"/aaa/bbb": "a", "/aaa/bbb/": "a", "/aaa/bbb/ccc": "a", "/aaa/bbbxyz": 404}),
        ({"/aaa/bbb/": "a"}, {"/aaa/bbb": 301}),
        ({"/": "a", "/aaa": "b", "/aaa/bbb": "c"}, {"/aaa/ccc": "b", "/aaa/bbb": "c", "/ccc": "a"}),
        ({"/foo": "a", "=/foo": "b"}, {"/foo": "b", "/foo/x": "a"}),
        ({"/": "a", "~/admin": "b", "/admin/open": "c"}, {"/admin.php": "a", "/admin/open/x": "c", "/admin/opened": "b", "/x": "a"}),
    ]
    for number, (paths, expected) in enumerate(cases):
        serve(ingress(f"case{number}", f"case{number}.test", paths))
        assert {path: outcome(f"case{number}.test", path) for path in expected} == expected, paths
    serve(ingress("wildcard", "*.foo.test", {"/": "a"}))
    assert [outcome(it) for it in ("bar.foo.test", "baz.bar.foo.test", "foo.test")] == ["a", 404, 404]
    assert PODS["a"] in run("curl", "-s", "--http2-prior-knowledge", "-H", "Host: BAR.foo.test:80", f"http://{NODE}/")
    fallback = {"service": {"name": "c", "port": {"name": "http"}}}
    serve(ingress("fallback", "fallback.test", {"/a": "a"}, defaultBackend=fallback))
    assert [outcome("fallback.test", "/a"), outcome("fallback.test", "/b"), outcome("any.test")] == ["a", "c", 404]
    serve(new("Ingress", "default/all", spec={"defaultBackend": fallback}))
    assert outcome("any.test") == "c"
    delete(kube, "Ingress", "default/all")
    # Within one second, the smaller name is younger.
    serve(ingress("added", "fallback.test", {"/a": "b", "/b": "b"}))
    assert [outcome("fallback.test", "/a"), outcome("fallback.test", "/b")] == ["a", "b"]
    await_event("added", "the older Ingress default/fallback")


def traffic():
    serve(
        ingress("plain", "regex.test", {"/": "c", "/Docs": "b"}),
        ingress("rewrite", "regex.test", {"~/api(/|$)(.*)": "a"}, {"rewrite-target": "/v2/$2"}),
    )
    assert (
        seen("regex.test", "/API/x?y=1")["path"] == "/v2/x?y=1"
        and outcome("regex.test", "/docsx") == "b"
        and outcome("regex.test", "/apis") == "c"
    )
    serve(
        ingress("limits", "limits.test", {"/": "a"}, {"proxy-body-size": "1k", "proxy-read-timeout": "1", "upstream-vhost": "inner.test"})
    )
    assert [outcome("limits.test", method="POST", body="x" * size) for size in (1000, 1100)] == ["a", 413] and outcome(
        "limits.test", "/slow"
    ) == 504
    assert (
        seen("limits.test")["host"] == "inner.test" and seen("limits.test", headers={"X-Real-IP": "192.0.2.9"})["x-real-ip"] == "127.0.0.1"
    )
    serve(ingress("secure", "secure.test", {"/": "secure"}, {"backend-protocol": "HTTPS", "app-root": "/app"}))
    assert seen("secure.test", "/app")["pod"] == "10.1.0.4" and send("secure.test")[1]["Location"] == "http://secure.test/app"
    serve(ingress("sticky", "sticky.test", {"/": "two"}, {"affinity": "cookie", "session-cookie-name": "route"}))
    cookie = send("sticky.test")[1]["Set-Cookie"].partition(";")[0]
    assert cookie.startswith("route=") and len({seen("sticky.test", headers={"Cookie": cookie})["pod"] for _ in range(10)}) == 1
    serve(ingress("cors", "cors.test", {"/": "a"}, {"enable-cors": "true"}))
    status, headers, _ = send("cors.test", method="OPTIONS", headers={"Origin": "https://app.test", "Access-Control-Request-Method": "PUT"})
    assert (status, headers["Access-Control-Allow-Origin"], headers["Access-Control-Allow-Credentials"]) == (204, "*", None)
    serve(ingress("moved", "moved.test", {"/": "a"}, {"permanent-redirect": "https://new.test$request_uri"}))
    assert send("moved.test", "/x?y")[1]["Location"] == "https://new.test/x?y"
    serve(ingress("passed", "pod.test", {"/": "secure"}, {"ssl-passthrough": "true"}))
    assert "x-forwarded-for" not in seen("pod.test", tls=True)
    canary = {"canary": "true", "canary-by-header": "X-Canary", "canary-by-cookie": "beta", "canary-weight": "50"}
    serve(ingress("main", "canary.test", {"/": "a"}), ingress("canary", "canary.test", {"/": "b"}, canary))
    for headers, expected in (
        ({}, "ab"),
        ({"X-Canary": "always"}, "b"),
        ({"X-Canary": "never", "Cookie": "beta=always"}, "a"),
        ({"Cookie": "a=1; beta=always"}, "b"),
    ):
        assert {outcome("canary.test", headers=headers) for _ in range(40)} == set(expected), headers
    # It covers all paths of the main Service, until its last pod is gone.
    assert outcome("next.test", headers={"X-Canary": "always"}) == "b"
    put(kube, *backend("default/b"))
    within(10, lambda: outcome("next.test", headers={"X-Canary": "always"}), "a")
    delete(kube, "Ingress", "default/canary")
    put(kube, *backend("default/b", PODS["b"]))
    within(10, lambda: outcome("regex.test", "/docs"), "b")


def login(user, password):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def users(name, password, flag="-B"):
    return new("Secret", f"default/{name}", stringData={"auth": run("htpasswd", "-nb", flag, "admin", password)})


def guards():
    serve(
        ingress("office", "office.test", {"/": "a"}, {"whitelist-source-range": "192.0.2.0/24"}),
        ingress("rate", "rate.test", {"/": "a"}, {"limit-rpm": "1"}),
    )
    assert outcome("office.test") == 403 and [outcome("rate.test") for _ in range(7)][::6] == ["a", 429]
    for name in ("one", "two"):
        put(kube, users(name, name))
        serve(ingress(name, f"{name}.test", {"/": "a"}, {"auth-type": "basic", "auth-secret": name}))
    for host, password, expected in (("one", "one", "a"), ("two", "two", "a"), ("one", "two", 401), ("two", "one", 401)):
        assert outcome(f"{host}.test", headers=login("admin", password)) == expected, (host, password)
    # The users of a Secret pass no other policy.
    apply("Policy", "all", {"listeners": ["*"], "authentication": {"basic": {}}})
    assert outcome("next.test", headers=login("admin", "one")) == 401
    run("raftgate", "delete", "policy", "all", "--yes")
    for flag in ("-2", "-5", "-m"):
        put(kube, users("one", flag[1], flag))
        within(10, lambda flag=flag: outcome("one.test", headers=login("admin", flag[1])), "a")
    await_event("one", "which are weak")
    put(kube, users("one", "one", "-s"))
    await_event("one", "has no usable hash")
    within(10, lambda: outcome("one.test", headers=login("admin", "one")), 500)

    external = {"auth-url": "https://$host/oauth2/auth", "auth-signin": "https://$host/oauth2/start", "auth-response-headers": "X-User"}
    serve(ingress("proxy", "wiki.test", {"/oauth2": "b"}), ingress("wiki", "wiki.test", {"/": "a"}, external))
    assert send("wiki.test", "/a?b&c")[1]["Location"] == "https://wiki.test/oauth2/start?rd=http://wiki.test%2Fa%3Fb%26c"
    assert seen("wiki.test", "/a?b", headers={"X-Verdict": "202", "X-User": "forged"})["x-user"] == "GET http://wiki.test/a?b"
    assert [send("wiki.test", headers={"X-Verdict": it})[0] for it in ("403", "404")] == [403, 503] and outcome(
        "wiki.test", "/oauth2/start"
    ) == "b"
    serve(ingress("inner", "inner.test", {"/": "a"}, {"auth-url": "http://b.default.svc.cluster.local/oauth2/auth"}))
    assert send("inner.test")[::2] == (401, "") and outcome("inner.test", headers={"X-Verdict": "200"}) == "a"

    put(
        kube,
        secret("default/mutual", certificate("mutual.test")),
        new("Secret", "default/ca", stringData={"ca.crt": (kube.folder / "ca.crt").read_text()}),
    )
    mutual = {"auth-tls-secret": "default/ca", "ssl-redirect": "false"}
    serve(
        ingress("sibling", "mutual.test", {"/b": "b"}, {"ssl-redirect": "false"}),
        ingress("mutual", "mutual.test", {"/": "a"}, mutual, tls="mutual"),
    )
    curl = [
        "curl",
        "-sS",
        "--cacert",
        "mutual.test.crt",
        "--connect-to",
        f"::{NODE}:",
        "https://mutual.test/b",
        "-H",
        "ssl-client-verify: SUCCESS",
    ]
    assert "pod" not in run(*curl, check=False) and outcome("mutual.test", "/b") == 403
    described = json.loads(run(*curl, "--cert", kube.folder / "server.crt", "--key", kube.folder / "server.key"))
    assert "kube-apiserver" in described["x-forwarded-client-cert"] and "ssl-client-verify" not in described
    put(kube, new("Secret", "default/ca", stringData={"ca.crt": (kube.folder / "ca.crt").read_text(), "ca.crl": "any"}))
    await_event("mutual", "revocation lists are not supported")
    delete(kube, "Ingress", "default/mutual")

    serve(ingress("aliased", "aliased.test", {"/": "a"}, {"server-alias": "www.aliased.test"}))
    serve(ingress("behind", "aliased.test", {"/admin": "a"}, {"whitelist-source-range": "192.0.2.0/24"}))
    assert [outcome("www.aliased.test", path) for path in ("/", "/admin")] == ["a", 403]


def unknown_guards():
    snippet = {"configuration-snippet": "deny all;"}
    serve(ingress("open", "snippet.test", {"/": "a"}), ingress("snippet", "snippet.test", {"/admin": "a"}, snippet))
    await_event("snippet", "`configuration-snippet` has the directive")
    assert [outcome("snippet.test", it) for it in ("/admin/x", "/")] == [500, "a"]
    within(10, lambda: "is refused" in run("raftgate", "status", check=False))
    serve(ingress("server", "snippet.test", {"/other": "a"}, {"server-snippet": "deny all;"}))
    assert outcome("snippet.test") == 500
    delete(kube, "Ingress", "default/server")
    control(ignoreAnnotations=["default/snippet:configuration-snippet"])
    within(10, lambda: outcome("snippet.test", "/admin/x"), "a")


def solver():
    """cert-manager creates its own Ingress, or with `http01-edit-in-place` adds a path."""
    annotations = {"auth-type": "basic", "auth-secret": "two", "rewrite-target": "/$1"}
    serve(ingress("shop", "shop.test", {"~/(.*)": "a"}, annotations, tls="shop"))
    await_event("shop", "the Secret shop does not exist")
    status, headers, _ = send("shop.test", "/x?y")
    assert (status, headers["Location"]) == (308, "https://shop.test/x?y")
    for number, mark in enumerate("=~"):
        serve(
            ingress(
                f"cm-acme-http-solver-{number}", "shop.test", {f"{mark}{TOKEN}{number}": "b"}, {"whitelist-source-range": "0.0.0.0/0,::/0"}
            )
        )
        assert outcome("shop.test", f"{TOKEN}{number}") == "b"
    put(
        kube,
        ingress("shop", "shop.test", {f"={TOKEN}": "c", "~/(.*)": "a"}, annotations, tls="shop"),
        secret("default/shop", certificate("shop.test")),
    )
    within(10, lambda: outcome("shop.test", TOKEN), "c")
    assert seen("shop.test", TOKEN)["path"] == TOKEN
    within(10, lambda: outcome("shop.test", tls=True), 401)
    assert outcome("shop.test", tls=True, headers=login("admin", "two")) == "a" and outcome("shop.test", TOKEN + "x", tls=True) == 401
    await_event("shop", "served as written")


def certificates():
    for host in ("one.apps.test", "own.apps.test"):
        pathlib.Path(f"{host}.crt").symlink_to("*.apps.test.crt")
    put(kube, secret("default/fallback", certificate("*.apps.test")))
    serve(ingress("apps", "*.apps.test", {"/": "a"}, {"affinity": "cookie"}, tls="absent"), ingress("own", "own.apps.test", {"/": "b"}))
    assert outcome("one.apps.test") == 308 and outcome("own.apps.test") == "b"
    control(defaultCertificate="default/fallback")
    within(10, lambda: [outcome(it, tls=True) for it in ("one.apps.test", "own.apps.test")], ["a", "b"])
    assert send("one.apps.test", tls=True)[1]["Set-Cookie"].startswith("INGRESSCOOKIE=")


def published():
    """The annotations in the manuals of Authelia, authentik and Longhorn, and in the chart of the Kubernetes dashboard."""
    authelia = {
        "auth-method": "GET",
        "auth-url": "http://b.default.svc.cluster.local/api/authz/auth-request",
        "auth-signin": "https://auth.example.com?rm=$request_method",
        "auth-response-headers": "Remote-User,Remote-Name,Remote-Groups,Remote-Email",
    }
    authentik = {
        "auth-url": "http://b.default.svc.cluster.local:80/outpost.goauthentik.io/auth/nginx",
        "auth-signin": "https://authentik.test/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri",
        "auth-response-headers": "Set-Cookie,X-authentik-username,X-authentik-groups,X-authentik-email,X-authentik-name,X-authentik-uid",
        "auth-snippet": "proxy_set_header X-Forwarded-Host $http_host;\n",
    }
    for name, annotations, start, header in (
        ("authelia", authelia, "https://auth.example.com/?rm=GET&rd=", "remote-user"),
        ("authentik", authentik, "https://authentik.test/outpost.goauthentik.io/start?rd=", "x-authentik-username"),
    ):
        host = f"{name}.test"
        serve(ingress(name, host, {"/": "a"}, annotations))
        assert send(host, "/a")[1]["Location"] == f"{start}http://{host}%2Fa"
        described = seen(host, headers={"X-Verdict": "200", header: "forged", "Proxy": "forged", "X-Scheme": "forged"})
        assert (described[header], described["x-scheme"]) == (host, "http") and "forged" not in str(described)

    put(kube, new("Secret", "default/basic-auth", stringData={"auth": "admin:" + run("openssl", "passwd", "-apr1", "pw")}))
    longhorn = {
        "auth-type": "basic",
        "ssl-redirect": "false",
        "auth-secret": "basic-auth",
        "auth-realm": "Authentication Required ",
        "proxy-body-size": "10000m",
    }
    serve(ingress("longhorn", "", {"/": "a"}, longhorn))
    assert [outcome("any.test"), outcome("any.test", headers=login("admin", "pw"))] == [401, "a"]
    delete(kube, "Ingress", "default/longhorn")

    control(sslPassthrough=False)
    put(kube, secret("default/dashboard", certificate("dashboard.test")))
    dashboard = {"backend-protocol": "HTTPS", "ssl-passthrough": "true", "ssl-redirect": "true"}
    serve(ingress("dashboard", "dashboard.test", {"~/": "secure"}, dashboard, tls="dashboard"))
    within(10, lambda: seen("dashboard.test", tls=True)["pod"], "10.1.0.4")


def check():
    pathlib.Path("all.yaml").write_text(kube.kubectl("get", "ingress,ingressclass,service,secret", "-A", "-o", "yaml"))
    report = json.loads(run("sh", "-c", "raftgate ingress check -f all.yaml -o json --class nginx; test $? = 3"))
    verdicts = {it["name"]: it["verdict"] for it in report["items"]}
    assert [verdicts.get(it) for it in ("wiki", "rate", "snippet", "added", "foreign")] == [
        "unchanged",
        "differs",
        "refused",
        "refused",
        None,
    ]
    one = kube.kubectl("get", "ingress", "snippet", "-o", "json")
    assert "works unchanged" in run("raftgate", "ingress", "check", "-f", "-", "--ignore-annotation=configuration-snippet", input=one)
    assert "has no Ingress" in run("raftgate", "ingress", "check", "-f", "-", input="", check=False)


def first_step_of_the_manual():
    put(kube, new("Namespace", "ingress-nginx"), new("ConfigMap", "ingress-nginx/ingress-nginx-controller", data={"use-gzip": "true"}))
    step = commands("ingress.md", "The steps")[0]
    # The earlier steps have left Ingresses that raftgate refuses, so the documented exit status is 3.
    report = follow(kube, "status=0\n", step.rstrip() + " || status=$?\n", "echo $status   # 3\n")
    assert all(it in report for it in ("default/wiki", "default/rate", "default/snippet", "use-gzip")), report


def shared_listeners():
    apply("Listener", "shared", {"port": 8080})
    control(listeners=["shared"], hostnames=["*.test"])
    put(kube, ingress("outside", "outside.example", {"/": "a"}))
    await_event("outside", "not in `ingress.hostnames`")
    within(10, lambda: [fetch(NODE, "/", 8080, it)[0] for it in ("next.test", "outside.example")], [200, 404])


for step in (
    classes,
    documented_cases,
    traffic,
    guards,
    unknown_guards,
    solver,
    certificates,
    published,
    check,
    first_step_of_the_manual,
    shared_listeners,
):
    step()
