"""The configuration of each proxy.

Every proxy has one worker, path prefixes that lead to one backend over kept connections, and no access log. It responds with 404
to other paths, and uses its fastest way to match prefixes. HAProxy and nginx set the same headers as raftgate.
"""

import json
from pathlib import Path

from ports import reserve_ports

from .processes import LOAD_PROGRAM, BenchmarkError, Command, Process, output, status

KEYS = {"ecdsa": ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"], "rsa": ["rsa:2048"]}


def prefix(number: int) -> str:
    return f"/svc-{number:05}/"


def create_certificates(directory: Path) -> None:
    """Writes KEY.crt and KEY.crt.key for the host KEY.test."""
    for key, kind in KEYS.items():
        names = ["-subj", f"/CN={key}.test", "-addext", f"subjectAltName=DNS:{key}.test"]
        files: list[str | Path] = ["-keyout", directory / f"{key}.crt.key", "-out", directory / f"{key}.crt"]
        output(["openssl", "req", "-x509", "-nodes", "-newkey", *kind, *names, *files])


class Proxy:
    """One start of a proxy in `directory`, whose parent has the certificates."""

    program = ""
    has_tls = False
    # The protocols of backends for which this module can configure the proxy.
    to_http1 = True
    to_http2 = False

    def __init__(self, directory: Path, backend: int, routes: int, is_http2: bool = False) -> None:
        self.is_http2 = is_http2
        self.directory = directory
        self.backend = backend
        self.prefixes = [prefix(number) for number in range(1, routes + 1)]
        self.port, self.other_port, self.tls_port, self.admin_port = reserve_ports(4)
        self.http2_port = self.port

    def configure(self) -> Command:
        """Writes the configuration, and returns the command that runs the proxy."""
        raise NotImplementedError

    def complete(self, process: Process) -> None:
        """Adds what cannot be configured before the start."""

    def await_routes(self, process: Process) -> None:
        process.await_ok(self.port, self.prefixes[-1])
        if status(self.port, "/nowhere/") != 404:
            raise BenchmarkError(f"{self.program} does not respond with 404 to a path without a route")

    def write(self, name: str, content: object) -> Path:
        (self.directory / name).write_text(content if isinstance(content, str) else json.dumps(content))
        return self.directory / name


class Raftgate(Proxy):
    program = "raftgate"
    has_tls = True
    to_http2 = True

    def configure(self) -> Command:
        config = f"""
            node_id = 1
            data_dir = "{self.directory}/data"
            workers = 1
            cluster.peer_address = "127.0.0.1:{self.other_port}"
            cluster.initial_members.1 = "127.0.0.1:{self.other_port}"
            admin.address = "127.0.0.1:{self.admin_port}"
            listener = [
                {{ name = "plain", address = "127.0.0.1:{self.port}" }},
                {{ name = "secure", address = "127.0.0.1:{self.tls_port}", tls = true }},
            ]"""
        return [self.program, "serve", "--config", self.write("node.toml", config)]

    def complete(self, process: Process) -> None:
        process.await_ok(self.admin_port, "/readyz/control")
        # Certificates are refused until the node has created its key.
        process.await_true("a key", lambda: "share an encryption key" in process.log.read_text())
        service = {"endpoints": [f"127.0.0.1:{self.backend}"], "protocol": "h2c" if self.is_http2 else "http1"}
        resources = [{"kind": "Service", "name": "backend", "spec": service}]
        for path in self.prefixes:
            rule = {"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "backend"}]}
            resources.append({"kind": "Route", "name": path.strip("/"), "spec": {"rules": [rule]}})
        for key in KEYS:
            certificate, private_key = ((self.directory.parent / name).read_text() for name in (f"{key}.crt", f"{key}.crt.key"))
            spec = {"certificate": certificate, "privateKey": private_key, "default": key == "ecdsa"}
            resources.append({"kind": "Certificate", "name": key, "spec": spec})
        file = self.write("resources.yaml", "\n---\n".join(map(json.dumps, resources)))
        output([self.program, "--server", f"127.0.0.1:{self.admin_port}", "--timeout", "30s", "apply", "--wait", "-f", file])


class Haproxy(Proxy):
    program = "haproxy"
    has_tls = True
    to_http2 = True

    def configure(self) -> Command:
        self.http2_port = self.other_port
        routes = self.write("routes.map", "".join(f"{path} backend\n" for path in self.prefixes))
        config = f"""
            global
              nbthread 1
              maxconn 4096
            defaults
              mode http
              http-reuse always
              timeout connect 5s
              timeout client 60s
              timeout server 60s
            frontend gateway
              bind 127.0.0.1:{self.port}
              bind 127.0.0.1:{self.http2_port} proto h2
              bind 127.0.0.1:{self.tls_port} ssl crt ../ecdsa.crt crt ../rsa.crt alpn h2,http/1.1
              http-request set-header X-Forwarded-For %[src]
              http-request set-header X-Forwarded-Proto http
              http-request set-header X-Forwarded-Host %[req.hdr(host)]
              http-request add-header Via "%[req.ver] haproxy"
              http-request set-header X-Request-Id %[uuid()] unless {{ req.hdr(x-request-id) -m found }}
              use_backend %[path,map_beg({routes},nowhere)]
            backend backend
              server one 127.0.0.1:{self.backend} pool-max-conn 256 {"proto h2" * self.is_http2}
            backend nowhere
              http-request return status 404\n"""
        return [self.program, "-db", "-f", self.write("haproxy.cfg", config)]


class Nginx(Proxy):
    program = "nginx"
    has_tls = True
    to_http2 = True

    def configure(self) -> Command:
        self.http2_port = self.other_port
        action = "grpc_pass grpc://backend" if self.is_http2 else "proxy_pass http://backend"
        locations = "".join(f"location {path} {{ {action}; }}\n" for path in self.prefixes)
        config = f"""
            daemon off; master_process off; pid nginx.pid; error_log stderr;
            events {{ worker_connections 4096; }}
            http {{
              access_log off; keepalive_requests 1000000000; client_body_buffer_size 256k; ssl_protocols TLSv1.3;
              proxy_http_version 1.1; proxy_max_temp_file_size 0; proxy_buffers 8 64k;
              proxy_set_header Connection ""; proxy_set_header Via "1.1 nginx"; proxy_set_header X-Request-Id $request_id;
              proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $host;
              client_max_body_size 0; grpc_set_header Via "2 nginx"; grpc_set_header X-Request-Id $request_id;
              grpc_set_header X-Forwarded-For $remote_addr; grpc_set_header X-Forwarded-Proto $scheme; grpc_set_header X-Forwarded-Host $host;
              upstream backend {{ server 127.0.0.1:{self.backend}; keepalive 256; keepalive_requests 1000000000; }}
              server {{
                listen 127.0.0.1:{self.port}; listen 127.0.0.1:{self.http2_port} http2; listen 127.0.0.1:{self.tls_port} ssl http2 default_server;
                ssl_certificate ../ecdsa.crt; ssl_certificate_key ../ecdsa.crt.key;
                location / {{ return 404; }} {locations}
              }}
              server {{
                listen 127.0.0.1:{self.tls_port} ssl; server_name rsa.test; ssl_certificate ../rsa.crt; ssl_certificate_key ../rsa.crt.key;
                location / {{ proxy_pass http://backend; }}
              }}
            }}"""
        return [self.program, "-p", self.directory, "-c", self.write("nginx.conf", config)]


def envoy_extension(kind: str, **fields: object) -> dict[str, object]:
    return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.{kind}", **fields}}


def envoy_address(port: int) -> dict[str, object]:
    return {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}}


class Envoy(Proxy):
    program = "envoy"
    has_tls = True
    to_http2 = True

    def configure(self) -> Command:
        action = {"action": envoy_extension("config.route.v3.Route", match={"prefix": "/"}, route={"cluster": "backend"})}
        tree = {
            "input": envoy_extension("type.matcher.v3.HttpRequestHeaderMatchInput", header_name=":path"),
            "prefix_match_map": {"map": dict.fromkeys(self.prefixes, action)},
        }
        manager = envoy_extension(
            "extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix="gateway",
            use_remote_address=True,
            route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "matcher": {"matcher_tree": tree}}]},
            http_filters=[envoy_extension("extensions.filters.http.router.v3.Router", suppress_envoy_headers=True, dynamic_stats=False)],
        )
        endpoints = {"cluster_name": "backend", "endpoints": [{"lb_endpoints": [{"endpoint": envoy_address(self.backend)}]}]}
        certificates = [{"certificate_chain": {"filename": f"../{key}.crt"}, "private_key": {"filename": f"../{key}.crt.key"}} for key in KEYS]
        context = {"tls_certificates": certificates, "alpn_protocols": ["h2", "http/1.1"]}
        tls = envoy_extension("extensions.transport_sockets.tls.v3.DownstreamTlsContext", common_tls_context=context)
        protocol: dict[str, object] = {"http2_protocol_options": {}} if self.is_http2 else {}
        resources = {
            "listeners": [
                {**envoy_address(self.port), "filter_chains": [{"filters": [manager]}]},
                {**envoy_address(self.tls_port), "filter_chains": [{"filters": [manager], "transport_socket": tls}]},
            ],
            "clusters": [{"name": "backend", "load_assignment": endpoints, **protocol}],
        }
        config = self.write("envoy.json", {"static_resources": resources})
        return [self.program, "-c", config, "--concurrency", 1, "--disable-hot-restart", "--log-level", "error"]


class Traefik(Proxy):
    program = "traefik"

    def configure(self) -> Command:
        routes = {
            "routers": {path.strip("/"): {"rule": f"PathPrefix(`{path}`)", "service": "backend"} for path in self.prefixes},
            "services": {"backend": {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{self.backend}"}]}}},
        }
        config = {
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
            "entryPoints": {"web": {"address": f"127.0.0.1:{self.port}"}},
            "providers": {"file": {"filename": str(self.write("routes.yaml", {"http": routes}))}},
        }
        return [self.program, f"--configFile={self.write('traefik.yaml', config)}"]


class Caddy(Proxy):
    program = "caddy"

    def configure(self) -> Command:
        mappings = [{"input": path.strip("/"), "outputs": [f"127.0.0.1:{self.backend}"]} for path in self.prefixes]
        lookup = {"source": "{http.request.uri.path.0}", "destinations": ["{address}"], "mappings": mappings, "defaults": ["none"]}
        transport = {"protocol": "http", "keep_alive": {"max_idle_conns_per_host": 256}}
        routes = [
            {"handle": [{"handler": "map", **lookup}]},
            {"match": [{"vars": {"{address}": ["none"]}}], "handle": [{"handler": "static_response", "status_code": 404}]},
            {"handle": [{"handler": "reverse_proxy", "upstreams": [{"dial": "{address}"}], "transport": transport}]},
        ]
        server = {"listen": [f"127.0.0.1:{self.port}"], "protocols": ["h1", "h2c"], "automatic_https": {"disable": True}, "routes": routes}
        config = {"admin": {"disabled": True}, "apps": {"http": {"servers": {"gateway": server}}}}
        return [self.program, "run", "--config", self.write("caddy.json", config)]


class Floor(Proxy):
    """The bare relay with only h2."""

    program = LOAD_PROGRAM
    to_http1 = False
    to_http2 = True

    def configure(self) -> Command:
        return [self.program, "relay", self.port, self.backend]

    def await_routes(self, process: Process) -> None:
        process.await_port(self.port)


PEERS: dict[str, type[Proxy]] = {"HAProxy": Haproxy, "nginx": Nginx, "Envoy": Envoy, "Traefik": Traefik, "Caddy": Caddy, "floor": Floor}
