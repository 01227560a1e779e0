"""Starts, observes and stops the processes of a cluster.

Every node has its own loopback address and the same ports, so no port can be lost to an outgoing
connection, and a new node never replaces a killed one by reusing its address.
"""

import argparse
import asyncio
import os
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from .client import Client, RequestError, serve_backend

VOTERS = 3
START_BATCH = 10
PEER_PORT = 18701
ADMIN_PORT = 18702
PROXY_PORT = 18703
# These times are in seconds.
SHUTDOWN_DELAY = 2
START_TIMEOUT = 120
MIB = 1024 * 1024
HARNESS = Path(__file__).resolve().parents[4] / "tests" / "cluster.sh"


class ClusterError(Exception):
    """A cluster that did not reach the expected state."""


async def until(condition: Callable[[], Awaitable[bool]], timeout: float) -> bool:
    """Returns true as soon as the condition holds, or false after `timeout` seconds."""
    start = time.monotonic()
    while (waited := time.monotonic() - start) < timeout:
        with suppress(RequestError):
            if await condition():
                return True
        await asyncio.sleep(min(max(waited / 20, 0.02), 0.1))
    return False


def route(path: str) -> dict[str, object]:
    """Returns the spec of a route to the backend."""
    return {"rules": [{"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "backend"}]}]}


class Node:
    """One process, with clients for its admin API and its listener."""

    def __init__(self, host: str, process: subprocess.Popen[bytes], data: Path, log: Path) -> None:
        self.process = process
        self.data = data
        self.log = log
        self.admin = Client(host, ADMIN_PORT)
        self.proxy = Client(host, PROXY_PORT)

    async def is_ready(self) -> bool:
        return await self.admin.responds("/readyz", 200)

    async def await_serving(self, path: str) -> None:
        """Waits until the node is ready and forwards `path` to the backend."""

        async def serves() -> bool:
            if (status := self.process.poll()) is not None:
                raise ClusterError(f"{self.log.stem} exited with status {status}:\n{self.log.read_text()[-1000:]}")
            return await self.is_ready() and await self.proxy.responds(path, 204)

        if not await until(serves, START_TIMEOUT):
            raise ClusterError(f"{self.log.stem} does not serve {path} after {START_TIMEOUT} s")

    async def reaches(self, revision: int, timeout: float) -> bool:
        """Returns true if the node serves this revision within `timeout` seconds."""

        async def has_revision() -> bool:
            return int((await self.admin.call("GET", "/v1/table"))["revision"]) >= revision

        return await until(has_revision, timeout)

    def cpu_seconds(self) -> float:
        """Reads the clock of clock_getcpuclockid(3), which adds up schedstat and includes threads that have ended."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def resident_mib(self) -> float:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / MIB

    def disk_mib(self) -> float:
        total = 0
        for path in self.data.rglob("*"):
            # The node deletes old segments and snapshots at any time.
            with suppress(FileNotFoundError):
                total += path.stat().st_size
        return total / MIB

    def usage(self) -> str:
        files = len(os.listdir(f"/proc/{self.process.pid}/fd"))
        return f"{self.resident_mib():.0f} MiB resident, {self.disk_mib():.0f} MiB on disk, {files} open files"

    def close(self) -> None:
        self.admin.close()
        self.proxy.close()


class Cluster:
    """The voters, a backend, and the route `/app`. Scenarios add the learners. Leaving the context kills all nodes."""

    def __init__(self, options: argparse.Namespace, work: Path, size: int) -> None:
        self.options = options
        self.work = work
        self.size = size
        self.voter_count = min(size, VOTERS)
        self.nodes: list[Node] = []
        self.backend: asyncio.Server | None = None

    @property
    def voters(self) -> list[Node]:
        return self.nodes[: self.voter_count]

    @property
    def learners(self) -> list[Node]:
        return self.nodes[self.voter_count :]

    async def __aenter__(self) -> Self:
        try:
            await self._form()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes:
            node.process.kill()
        for node in self.nodes:
            node.process.wait()
            node.close()
        if self.backend:
            self.backend.close()

    def start_node(self) -> Node:
        """Starts the next node without waiting for it."""
        number = len(self.nodes) + 1
        host = self._host(number)
        for port in (PEER_PORT, ADMIN_PORT, PROXY_PORT):
            try:
                socket.create_server((host, port)).close()
            except OSError as error:
                raise ClusterError(f"cannot listen on {host}:{port}: {error}") from error
        data = self.work / f"data{number}"
        config = self.work / f"node{number}.toml"
        self._write_config(number)
        environment = {key: value for key, value in os.environ.items() if not key.startswith("RAFTGATE_")}
        environment["RAFTGATE_WORKERS"] = os.environ.get("RAFTGATE_WORKERS", "1")
        if "RAFTGATE_LOG" in os.environ:
            environment["RAFTGATE_LOG"] = os.environ["RAFTGATE_LOG"]
        log = config.with_suffix(".log")
        with log.open("w") as output:
            command = [os.path.abspath(self.options.program), "serve", "--config", str(config)]
            process = subprocess.Popen(command, cwd=self.work, env=environment, stdout=output, stderr=output)
        self.nodes.append(Node(host, process, data, log))
        return self.nodes[-1]

    async def fill(self) -> None:
        """Starts the missing nodes in batches, and waits until they serve."""
        while missing := self.size - len(self.nodes):
            for node in [self.start_node() for _ in range(min(START_BATCH, missing))]:
                await node.await_serving("/app")

    async def status(self) -> Any:
        return await self.voters[0].admin.call("GET", "/v1/cluster")

    async def leader(self) -> Node:
        leader = None

        async def is_known() -> bool:
            nonlocal leader
            leader = (await self.status())["leader"]
            return leader is not None

        if not await until(is_known, 30) or leader is None:
            raise ClusterError("the cluster has no leader")
        return self.nodes[int(leader) - 1]

    async def term(self) -> int:
        """Returns the highest term of all voters."""
        return max([int((await voter.admin.call("GET", "/v1/cluster"))["term"]) for voter in self.voters])

    async def _form(self) -> None:
        self.backend = await asyncio.start_server(serve_backend, "127.0.0.1", 0, backlog=1024)
        if self.options.tls:
            self._create_certificate("ca")
            if not self.options.numbered:
                self._create_certificate("proxy")
        for _ in range(self.voter_count):
            self.start_node()
        admin = self.voters[0].admin
        if not await until(lambda: admin.responds("/readyz/control", 200), 20):
            raise ClusterError(f"the voters did not form a cluster:\n{self.voters[0].log.read_text()[-1000:]}")
        port = self.backend.sockets[0].getsockname()[1]
        await admin.call("PUT", "/v1/services/backend", {"endpoints": [{"address": f"127.0.0.1:{port}"}]})
        await admin.call("PUT", "/v1/routes/app", route("/app"))
        for voter in self.voters:
            await voter.await_serving("/app")

    def _host(self, number: int) -> str:
        # The process ID separates benchmarks that run at the same time.
        return f"127.{1 + os.getpid() % 250}.{number // 250}.{number % 250}"

    def _create_certificate(self, *arguments: str) -> None:
        command = [self.options.program, "certs", *arguments, "--dir", str(self.work / "certs")]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            raise ClusterError(f"{' '.join(command)}: {result.stderr}")

    def _write_config(self, number: int) -> None:
        host = self._host(number)
        is_voter = number <= self.voter_count
        is_ephemeral = not is_voter and not self.options.numbered
        keys = []
        if is_voter and self.options.ephemeral_timeout:
            keys.append(f'ephemeral_timeout = "{self.options.ephemeral_timeout}s"')
        if self.options.tls:
            if not is_ephemeral:
                self._create_certificate("node", str(number), "--host", host)
            stem = "proxy" if is_ephemeral else f"node{number}"
            keys.append(f'tls = {{ ca = "certs/ca.pem", cert = "certs/{stem}.pem", key = "certs/{stem}-key.pem" }}')
        settings = {
            "SUBNET": self._host(1).rpartition(".")[0],
            "NODE_HOST": host,
            "PEER_PORT": PEER_PORT,
            "ADMIN_PORT": ADMIN_PORT,
            "PROXY_PORT": PROXY_PORT,
            "FOUNDERS": self.voter_count,
            "EPHEMERAL": "1" if is_ephemeral else "",
            "TOP_KEYS": f'shutdown_delay = "{SHUTDOWN_DELAY}s"',
            "CLUSTER_KEYS": "\n".join(keys),
        }
        environment = os.environ | {name: str(value) for name, value in settings.items()}
        command = ["bash", "-c", '. "$0" && write_node "$1"', str(HARNESS), str(number)]
        subprocess.run(command, cwd=self.work, env=environment, check=True)
