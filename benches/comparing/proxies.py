"""The proxies. The keyword arguments of each are what a case adds to its configuration."""

import contextlib
import http.client
import json
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from ports import reserve_ports

from comparing.common import (
    AUTH,
    NONE,
    STREAM_MODULE,
    Headers,
    Json,
    await_port,
    number,
    run,
)

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


class Proxy:
    # The size of the body that this proxy sends in the current case.
    size = 0
    requests = 0
    # Writes the configuration, and returns the command.
    build: Callable[..., list[str]]

    def __init__(self, label: str = "", cores: str = "0", **options: Any) -> None:
        self.name, self.cores, self.options = type(self).__name__.lower() + label, cores, options

    @contextlib.contextmanager
    def running(self, tls: bool, backend: int) -> Iterator[None]:
        self.folder, self.tls, self.backend = Path(tempfile.mkdtemp(dir=Path.cwd())), tls, backend
        self.port, self.admin, self.peer = reserve_ports(3)
        # HAProxy can write its access log only to the standard output.
        with open(self.folder / "access.log", "a") as output, open(self.folder / "errors", "w") as errors:
            self.process = subprocess.Popen(["taskset", "-c", self.cores, *self.build(**self.options)], cwd=self.folder, stdout=output, stderr=errors)
        try:
            await_port(self.port)
            self.complete()
            yield
        finally:
            if self.process.poll() is not None:
                print((self.folder / "errors").read_text()[-2000:], file=sys.stderr)
            self.process.kill()
            self.process.wait()
            shutil.rmtree(self.folder)

    def complete(self) -> None:
        """Finishes the configuration after the start."""

    def change(self, name: str) -> str:
        """Returns the bytes that add a route through the admin port."""
        raise NotImplementedError

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def connect(self, protocol: str = "http/1.1") -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=20)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not self.tls:
            return connection
        TLS.set_alpn_protocols([protocol])
        return TLS.wrap_socket(connection, server_hostname="localhost")

    def request(self, path: str, headers: Headers = NONE, body: bytes | None = None) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Returns the status, the headers and the body of one response."""
        with contextlib.closing(http.client.HTTPConnection("localhost", self.port)) as client:
            client.sock = self.connect()
            client.request("POST" if body else "GET", path, body, headers)
            response = client.getresponse()
            return response.status, response.headers, response.read()

    def thread_times(self) -> dict[str, int]:
        times = {}
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                times[task.name] = int((task / "schedstat").read_text().split()[0])
        return times

    def cpu_microseconds(self, work: Callable[[], object]) -> float:
        before = self.thread_times()
        work()
        return sum(now - before.get(thread, 0) for thread, now in self.thread_times().items()) / 1000

    def anonymous_kib(self) -> int:
        return number(r"Anonymous:\s+(\d+)", Path(f"/proc/{self.process.pid}/smaps_rollup").read_text())


class Raftgate(Proxy):
    program = "raftgate"

    def build(
        self,
        workers: int = 1,
        node: str = "",
        tcp: bool = False,
        service: Json = NONE,
        policy: Json = NONE,
        rule: Json = NONE,
        routes: Sequence[Json] = (),
        consumers: Sequence[str] = (),
        blocked: str = "",
    ) -> list[str]:
        self.write(
            "node.toml",
            f"""node_id = 1\ndata_dir = "data"\nworkers = {workers}\nfiles.roots.www = "{Path.cwd()}/www"\n{node}
[cluster]\npeer_address = "127.0.0.1:{self.peer}"\ninitial_members = {{ 1 = "127.0.0.1:{self.peer}" }}\n[admin]\naddress = "127.0.0.1:{self.admin}"
[[listener]]\naddress = "127.0.0.1:{self.port}"\nprotocol = "{"tcp" if tcp else "https" if self.tls else "http"}"\n""",
        )

        def at(port: int) -> Json:
            return {"endpoints": [{"address": f"127.0.0.1:{port}"}]}

        resources: list[tuple[str, str, Json]] = [
            ("Service", "backend", service if "files" in service else {**at(self.backend), **service}),
            ("Service", "auth", at(AUTH)),
        ]
        resources += [("Policy", "feature", policy)] if policy else []
        resources += [("Consumer", f"c-{index}", {"apiKeys": [{"name": "a", "key": key}]}) for index, key in enumerate(consumers)]
        self.write("blocked.txt", blocked)
        for index, conditions in enumerate(routes or [rule]):
            route = {"listeners": ["default"], "policies": ["feature"] if policy else [], "rules": [{"backendRefs": [{"name": "backend"}], **conditions}]}
            resources.append(("TCPRoute" if tcp else "Route", f"route-{index}", route))
        self.write("resources.yaml", "---\n".join(f"kind: {kind}\nname: {name}\nspec: {json.dumps(spec)}\n" for kind, name, spec in resources))
        return [self.program, "serve", "--config", "node.toml"]

    def complete(self) -> None:
        await_port(self.admin)
        client = [self.program, "--server", f"127.0.0.1:{self.admin}", "--timeout", "30s"]
        if self.tls:
            run(*client, "certificate", "set", "c", "--cert", "c.pem", "--key", "c.pem.key")
        run(*client, "apply", "-f", self.folder / "resources.yaml", "--wait")
        if "blocked" in self.options:
            run(*client, "block", "--file", self.folder / "blocked.txt", "--wait")

    def change(self, name: str) -> str:
        body = json.dumps({"rules": [{"matches": [{"path": {"value": f"/api/{name}"}}], "backendRefs": [{"name": "backend"}]}]})
        return f"PUT /v1/routes/{name} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}"


class Nginx(Proxy):
    def build(
        self, tcp: str = "", listen: str = "", http: str = "", server: str = "", location: str = "proxy_pass http://backend;", connection: str = ""
    ) -> list[str]:
        top = "daemon off; master_process off; pid nginx.pid; pcre_jit on; events { worker_connections 11000; }\n"
        temporary = " ".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        upstreams = " ".join(
            f"upstream {name} {{ server 127.0.0.1:{port}; keepalive 256; keepalive_requests 100000000; }}"
            for name, port in [("backend", self.backend), ("auth", AUTH)]
        )
        if tcp:
            self.write(
                "nginx.conf",
                f"load_module {STREAM_MODULE}; {top} stream {{ server {{ listen 127.0.0.1:{self.port}; proxy_pass 127.0.0.1:{self.backend}; {tcp} }} }}",
            )
        else:
            self.write(
                "nginx.conf",
                f"""{top} http {{ {temporary} {upstreams} {http}
 access_log off; keepalive_requests 100000000; sendfile on; client_max_body_size 0; proxy_http_version 1.1;
 proxy_set_header Host $http_host; proxy_set_header Connection "{connection}"; proxy_set_header Upgrade $http_upgrade; proxy_set_header X-Request-Id $request_id;
 proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $http_host;
 server {{ listen 127.0.0.1:{self.port} {"ssl http2" if self.tls else listen}; ssl_protocols TLSv1.3; ssl_certificate {Path.cwd()}/c.pem; ssl_certificate_key {Path.cwd()}/c.pem.key;
  {server} location / {{ {location} }} }} }}""",
            )
        return ["nginx", "-p", str(self.folder), "-c", "nginx.conf"]


class Haproxy(Proxy):
    def build(self, tcp: bool = False, top: str = "", rules: str = "", files: Headers = NONE, server: str = "") -> list[str]:
        for name, text in files.items():
            self.write(name, text)
        forwarding = """mode http\n http-reuse always\n option forwardfor\n unique-id-format %[uuid()]\n unique-id-header X-Request-Id
 http-request set-header X-Forwarded-Proto https\n http-request set-header X-Forwarded-Host %[req.hdr(host)]"""
        self.write(
            "haproxy.cfg",
            f"""global\n nbthread 1\n maxconn 5500\n maxpipes 100\n stats socket 127.0.0.1:{self.admin} level admin\n {top}
listen proxy\n bind 127.0.0.1:{self.port} {f"ssl crt {Path.cwd()}/c.pem alpn h2,http/1.1" if self.tls else ""}
 timeout connect 5s\n timeout client 300s\n timeout server 300s\n {"mode tcp" if tcp else forwarding}\n {rules}\n server backend 127.0.0.1:{self.backend} {server}\n""",
        )
        return ["haproxy", "-db", "-f", "haproxy.cfg"]

    def change(self, name: str) -> str:
        return f"add map routes.map /api/{name}/ backend\n"


def typed(kind: str, **fields: object) -> Json:
    return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}}


class Envoy(Proxy):
    def build(
        self, tcp: bool = False, manager: Json = NONE, filters: Sequence[Json] = (), matches: Sequence[Json] = ({"prefix": "/"},), action: Json = NONE
    ) -> list[str]:
        def at(port: int) -> Json:
            return {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}}

        forwarding = {"append_x_forwarded_host": True, "cluster": "backend"}
        routes = {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [{"match": match, "route": {**forwarding, **action}} for match in matches]}]}
        chain: dict[str, object] = {
            "filters": [
                typed("filters.network.tcp_proxy.v3.TcpProxy", stat_prefix="tcp", cluster="backend")
                if tcp
                else typed(
                    "filters.network.http_connection_manager.v3.HttpConnectionManager",
                    stat_prefix="http",
                    use_remote_address=True,
                    route_config=routes,
                    http_filters=[*filters, typed("filters.http.router.v3.Router")],
                    **manager,
                )
            ]
        }
        if self.tls:
            certificate = {"certificate_chain": {"filename": f"{Path.cwd()}/c.pem"}, "private_key": {"filename": f"{Path.cwd()}/c.pem.key"}}
            chain["transport_socket"] = typed(
                "transport_sockets.tls.v3.DownstreamTlsContext", common_tls_context={"tls_certificates": [certificate], "alpn_protocols": ["h2", "http/1.1"]}
            )
        clusters = [
            {
                "name": name,
                "circuit_breakers": {"thresholds": [{"max_connections": 10000, "max_requests": 10000}]},
                "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": at(port)}]}]},
            }
            for name, port in [("backend", self.backend), ("auth", AUTH)]
        ]
        self.write("envoy.json", json.dumps({"static_resources": {"listeners": [{**at(self.port), "filter_chains": [chain]}], "clusters": clusters}}))
        return ["envoy", "-c", "envoy.json", "--concurrency", "1", "--disable-hot-restart", "--log-level", "error"]
