"""Three nodes of each gateway, with its best settings for a backend that can be overloaded."""

import json
from dataclasses import dataclass
from pathlib import Path

from peers.processes import Command, Process, output
from peers.proxies import envoy_address, envoy_extension
from ports import reserve_ports

from .traffic import WORKERS, Case


@dataclass
class Gateway:
    """The nodes listen on `ports`, and their files are in `directory`."""

    program: str
    case: Case
    directory: Path
    backends: list[int]
    ports: list[int]

    def command(self, node: int) -> Command:
        raise NotImplementedError

    def complete(self, nodes: list[Process]) -> None:
        """Adds what cannot be configured before the start."""

    def write(self, name: str, text: str) -> Path:
        (self.directory / name).write_text(text)
        return self.directory / name


class Learning(Gateway):
    """raftgate with `capacity: {}`."""

    def __init__(self, program: str, case: Case, directory: Path, backends: list[int], ports: list[int]) -> None:
        super().__init__(program, case, directory, backends, ports)
        self.peers, self.admins = reserve_ports(len(ports)), reserve_ports(len(ports))

    def capacity(self) -> dict[str, int]:
        return {}

    def command(self, node: int) -> Command:
        config = f"""
            node_id = {node + 1}
            data_dir = "{self.directory}/data-{node}"
            admin.address = "127.0.0.1:{self.admins[node]}"
            listener = [{{ address = "127.0.0.1:{self.ports[node]}" }}]
            cluster.peer_address = "127.0.0.1:{self.peers[node]}"\n"""
        config += "".join(f'cluster.initial_members.{member} = "127.0.0.1:{port}"\n' for member, port in enumerate(self.peers, 1))
        return [self.program, "serve", "--config", self.write(f"node-{node}.toml", config)]

    def complete(self, nodes: list[Process]) -> None:
        for node, admin in zip(nodes, self.admins, strict=True):
            node.await_ok(admin, "/readyz/control")
            node.await_true("a key", lambda: any("share an encryption key" in other.log.read_text() for other in nodes))
        service = {"endpoints": [f"127.0.0.1:{port}" for port in self.backends], "capacity": self.capacity()}
        resources = [
            {"kind": "Service", "name": "shop", "spec": service},
            {"kind": "Route", "name": "shop", "spec": {"rules": [{"backendRefs": ["shop"]}]}},
        ]
        file = self.write("shop.yaml", "\n---\n".join(map(json.dumps, resources)))
        output([self.program, "--server", f"127.0.0.1:{self.admins[0]}", "apply", "--wait", "-f", file])


class Stated(Learning):
    """raftgate with the number of workers, if the backend has one."""

    def capacity(self) -> dict[str, int]:
        return {"perEndpoint": WORKERS} if self.case.has_workers else {}


class Haproxy(Gateway):
    """Each node gets its share of the workers, rounded up."""

    def command(self, node: int) -> Command:
        share = -(-WORKERS // len(self.ports)) if self.case.has_workers else 0
        config = f"""
            global
              maxconn 4096
            listen shop
              bind 127.0.0.1:{self.ports[node]}
              mode http
              option abortonclose
              balance leastconn
              default-server maxconn {share}\n"""
        config += "".join(f"timeout {name} {time}s\n" for name, time in [("queue", 1), ("connect", 5), ("client", 60), ("server", 60)])
        config += "".join(f"server port-{port} 127.0.0.1:{port}\n" for port in self.backends)
        return [self.program, "-db", "-f", self.write(f"haproxy-{node}.cfg", config)]


class Envoy(Gateway):
    """Each node has the filter for adaptive concurrency, with the values of Envoy's documentation."""

    def command(self, node: int) -> Command:
        controller = {
            "concurrency_limit_params": {"concurrency_update_interval": "0.1s"},
            "min_rtt_calc_params": {"interval": "60s", "request_count": 50},
        }
        filters = [
            envoy_extension("extensions.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency", gradient_controller_config=controller),
            envoy_extension("extensions.filters.http.router.v3.Router"),
        ]
        host = {"name": "shop", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]}
        manager = envoy_extension(
            "extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix="shop",
            route_config={"virtual_hosts": [host]},
            http_filters=filters,
        )
        endpoints = [{"lb_endpoints": [{"endpoint": envoy_address(port)} for port in self.backends]}]
        resources = {
            "listeners": [{**envoy_address(self.ports[node]), "filter_chains": [{"filters": [manager]}]}],
            "clusters": [{"name": "shop", "lb_policy": "LEAST_REQUEST", "load_assignment": {"cluster_name": "shop", "endpoints": endpoints}}],
        }
        config = self.write(f"envoy-{node}.json", json.dumps({"static_resources": resources}))
        return [self.program, "-c", config, "--concurrency", 1, "--disable-hot-restart"]
