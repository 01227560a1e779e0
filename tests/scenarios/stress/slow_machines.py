#!/usr/bin/env python3
"""Measures failover on slow machines, next to etcd. Both have their default timing.

Each case is a cluster of three on loopback addresses, and all cases run concurrently. A fault applies
from the first start. The leader is killed, and restarts after the first successful write.
Needs etcd and strace, which delays the syncs because etcd does not use the C library for them.
Exits with status 1 if raftgate needs more than 15 s for that write, or has more than two elections afterwards.
"""

import argparse
import asyncio
import base64
import math
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from fleet.client import Client, RequestError, ticks
from fleet.cluster import ADMIN_PORT, HARNESS, PEER_PORT, PROXY_PORT, until

NODES = (1, 2, 3)
# The peer port of a node that is behind a delaying relay.
INNER_PORT = 18704
ELECTIONS_MAX = 2
# These times are in seconds. The pauses are those of the fault suite's `lasting-pauses`.
PAUSE = (0.08, 0.5)
BETWEEN_PAUSES = (0.2, 1.5)
WARM_UP = 15
TIMEOUT = 90
FAILOVER_MAX = 15
# These rates are writes per second.
RATE = 1
FAILOVER_RATE = 10


class Fault(NamedTuple):
    name: str
    sync_ms: int = 0
    round_trip_ms: int = 0
    pauses: bool = False


FAULTS = (
    Fault("none"),
    Fault("syncs of 80 ms", sync_ms=80),
    Fault("syncs of 500 ms", sync_ms=500),
    Fault("round trip of 300 ms", round_trip_ms=300),
    Fault("pauses of up to 500 ms", pauses=True),
)


async def relay(host: str, delay: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forwards a connection to a node, and delays both directions."""
    loop = asyncio.get_running_loop()

    async def forward(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not target.is_closing():
                target.write(data)

        with closing(target), suppress(OSError):
            while data := await source.read(65536):
                loop.call_later(delay, deliver, data)
            await asyncio.sleep(delay)

    with closing(writer), suppress(OSError, asyncio.CancelledError):
        inner_reader, inner_writer = await asyncio.open_connection(host, INNER_PORT)
        await asyncio.gather(forward(reader, inner_writer), forward(inner_reader, writer))


class Case:
    """One cluster under one fault."""

    def __init__(self, program: str, fault: Fault, subnet: str, work: Path) -> None:
        self.program = program
        self.fault = fault
        self.subnet = subnet
        self.work = work / subnet
        self.peer_port = INNER_PORT if fault.round_trip_ms else PEER_PORT
        self.clients = {node: Client(f"{subnet}.{node}", ADMIN_PORT) for node in NODES}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.has_passed = False

    def command(self, node: int) -> list[str]:
        """Configures a node, and returns its command line."""
        raise NotImplementedError

    async def put(self, node: int, value: int) -> None:
        raise NotImplementedError

    async def status(self, node: int) -> tuple[int, bool]:
        """Returns the node's term, and whether it leads."""
        raise NotImplementedError

    async def run(self, seconds: int) -> str:
        """Returns the result as a table cell."""
        self.work.mkdir(parents=True)
        async with AsyncExitStack() as cleanup:
            for node in NODES:
                if self.fault.round_trip_ms:
                    host = self.clients[node].host
                    handler = partial(relay, host, self.fault.round_trip_ms / 2000)
                    cleanup.callback((await asyncio.start_server(handler, host, PEER_PORT)).close)
                self.start(node)
                cleanup.callback(self.kill, node)
                if self.fault.pauses:
                    cleanup.callback(asyncio.create_task(self.pause_repeatedly(node)).cancel)
            return await self.measure(seconds)

    async def measure(self, seconds: int) -> str:
        if not await until(partial(self.write, 1), TIMEOUT):
            return f"no write within {TIMEOUT} s of the start"
        await self.write_for(WARM_UP, list(NODES))
        _, leads, leader = await self.latest()
        if not leads:
            return "no leader to kill"
        self.kill(leader)
        survivors = [node for node in NODES if node != leader]
        failover = await self.time_to_write(survivors)
        if failover > TIMEOUT:
            return f"no write within {TIMEOUT} s of the leader's death"
        first_term, *_ = await self.latest()
        self.start(leader)
        results = await self.write_for(seconds, survivors)
        last_term, *_ = await self.latest()
        elections = last_term - first_term
        self.has_passed = failover <= FAILOVER_MAX and elections <= ELECTIONS_MAX
        return f"{failover:.1f} s, {elections} elections, {results.count(False)} of {len(results)} writes failed"

    def start(self, node: int) -> None:
        command = self.command(node)
        if self.fault.sync_ms:
            # With -D, the node is the child process, and strace exits after it.
            injection = f"--inject=fsync,fdatasync:delay_exit={self.fault.sync_ms}ms"
            command = ["strace", "-Df", "--seccomp-bpf", "--trace=fsync,fdatasync", injection, "-o", f"syncs{node}.log", *command]
        with (self.work / f"node{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen(command, cwd=self.work, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]})

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.clients[node].close()

    async def pause_repeatedly(self, node: int) -> None:
        generator = random.Random(node)
        while True:
            await asyncio.sleep(generator.uniform(*BETWEEN_PAUSES))
            self.processes[node].send_signal(signal.SIGSTOP)
            await asyncio.sleep(generator.uniform(*PAUSE))
            self.processes[node].send_signal(signal.SIGCONT)

    async def latest(self) -> tuple[int, bool, int]:
        """Returns the status and number of the node with the highest term, preferring its leader."""
        statuses = []
        for node in NODES:
            with suppress(RequestError):
                statuses.append((*await self.status(node), node))
        return max(statuses)

    async def write(self, node: int) -> bool:
        with suppress(RequestError):
            await self.put(node, random.randrange(1024, 65536))
            return True
        return False

    async def write_for(self, seconds: int, nodes: list[int]) -> list[bool]:
        writes = [asyncio.create_task(self.write(nodes[tick % len(nodes)])) async for tick in ticks(RATE, seconds)]
        return await asyncio.gather(*writes)

    async def time_to_write(self, nodes: list[int]) -> float:
        """Returns the seconds until a write succeeds. Attempts overlap, so that a lost one delays no other."""
        start = time.monotonic()
        times: list[float] = []

        async def attempt(node: int) -> None:
            if await self.write(node):
                times.append(time.monotonic() - start)

        attempts = []
        async for tick in ticks(FAILOVER_RATE, TIMEOUT):
            if times:
                break
            attempts.append(asyncio.create_task(attempt(nodes[tick % len(nodes)])))
        for task in attempts:
            task.cancel()
        return min(times, default=math.inf)


class Raftgate(Case):
    def command(self, node: int) -> list[str]:
        variables = f"SUBNET={self.subnet} {PEER_PORT=} {ADMIN_PORT=} {PROXY_PORT=}"
        subprocess.run(["bash", "-c", f'{variables}; . "$0"; write_node {node}', HARNESS], cwd=self.work, check=True)
        config = self.work / f"node{node}.toml"
        address = f'peer_address = "{self.subnet}.{node}'
        config.write_text(config.read_text().replace(f"{address}:{PEER_PORT}", f"{address}:{self.peer_port}"))
        return [os.path.abspath(self.program), "serve", "--config", config.name]

    async def put(self, node: int, value: int) -> None:
        route = {"rules": [{"filters": [{"type": "RequestRedirect", "requestRedirect": {"port": value}}]}]}
        await self.clients[node].call("PUT", "/v1/routes/key", route)

    async def status(self, node: int) -> tuple[int, bool]:
        status = await self.clients[node].call("GET", "/v1/cluster")
        return status["term"], status["leader"] == node


class Etcd(Case):
    def command(self, node: int) -> list[str]:
        url = f"http://{self.subnet}.{node}"
        members = ",".join(f"{member}=http://{self.subnet}.{member}:{PEER_PORT}" for member in NODES)
        return [
            self.program,
            f"--name={node}",
            f"--initial-cluster={members}",
            f"--listen-peer-urls={url}:{self.peer_port}",
            f"--initial-advertise-peer-urls={url}:{PEER_PORT}",
            f"--listen-client-urls={url}:{ADMIN_PORT}",
            f"--advertise-client-urls={url}:{ADMIN_PORT}",
        ]

    async def put(self, node: int, value: int) -> None:
        encoded = base64.b64encode(str(value).encode()).decode()
        await self.clients[node].call("POST", "/v3/kv/put", {"key": base64.b64encode(b"key").decode(), "value": encoded})

    async def status(self, node: int) -> tuple[int, bool]:
        status = await self.clients[node].call("POST", "/v3/maintenance/status", {})
        return int(status["raftTerm"]), status.get("leader") == status["header"]["member_id"]


async def compare(program: str, seconds: int, work: Path) -> bool:
    """Prints the table, and returns true if raftgate has met its goals."""

    async def row(index: int, fault: Fault) -> tuple[str, bool]:
        ours = Raftgate(program, fault, f"127.71.{index}", work)
        theirs = Etcd("etcd", fault, f"127.72.{index}", work)
        cells = await asyncio.gather(ours.run(seconds), theirs.run(seconds))
        return f"| {fault.name} | {' | '.join(cells)} |", ours.has_passed

    rows = await asyncio.gather(*(row(index, fault) for index, fault in enumerate(FAULTS)))
    print("| fault | raftgate | etcd |", "|---|---|---|", *(text for text, _ in rows), sep="\n")
    print(f"load average over five minutes: {os.getloadavg()[1]:.1f} on {os.cpu_count()} cores")
    return all(has_passed for _, has_passed in rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftgate executable")
    parser.add_argument("--seconds", type=int, default=300, help="the time in which elections are counted (default: 300)")
    parser.add_argument("--keep", type=Path, help="a new directory in which to keep the nodes' logs and data")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        has_passed = asyncio.run(compare(options.program, options.seconds, options.keep or Path(work)))
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()
