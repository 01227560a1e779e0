#!/usr/bin/env python3
"""Latency of the balancing policies if 2 of 20 backends are slow, next to HAProxy and Envoy.

Each backend has 4 slots and a queue. Service times are exponential, with a mean of 10 ms, or 30 ms
on a slow backend. Requests arrive as a Poisson process at 80 % of the total capacity. In each round,
all proxies receive the same requests. Needs haproxy and envoy.

Usage: benches/balancing.py PROGRAM
"""

import argparse
import asyncio
import gc
import json
import math
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ports import reserve_ports
from waiting import pauses

HOST = "127.0.0.1"
POLICIES = ["RoundRobin", "LeastRequest", "PeakEwma"]
PEERS = ["HAProxy", "Envoy"]
SLOWDOWNS = [3] * 2 + [1] * 18
SLOTS = 4
LOAD = 0.8
# These times are in seconds, and --scale multiplies them.
SERVICE_TIME = 0.01
WARM_UP = 0.3
TIMEOUT = 1.0
LAG_MAX = 0.005

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Sample(NamedTuple):
    """One request. Its times are in seconds since it was due, so a late client hides no delay."""

    lag: float
    latency: float
    failed: bool


def haproxy_config(port: int, backends: list[int]) -> str:
    lines = ["global", "nbthread 1", "maxconn 2000", "listen all", "mode http", f"bind {HOST}:{port}"]
    lines += ["balance leastconn", "http-reuse always"]
    lines += [f"timeout {phase} 60s" for phase in ("connect", "client", "server")]
    lines += [f"server s{backend} {HOST}:{backend}" for backend in backends]
    return "\n".join(lines) + "\n"


def envoy_config(port: int, backends: list[int]) -> str:
    def address(port: int) -> dict[str, object]:
        return {"address": {"socket_address": {"address": HOST, "port_value": port}}}

    filters = "type.googleapis.com/envoy.extensions.filters"
    route = {"match": {"prefix": "/"}, "route": {"cluster": "all", "timeout": "60s"}}
    http = {
        "@type": f"{filters}.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "all",
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "router", "typed_config": {"@type": f"{filters}.http.router.v3.Router"}}],
    }
    listener = {**address(port), "filter_chains": [{"filters": [{"name": "http", "typed_config": http}]}]}
    endpoints = [{"endpoint": address(backend)} for backend in backends]
    assignment = {"cluster_name": "all", "endpoints": [{"lb_endpoints": endpoints}]}
    cluster = {"name": "all", "lb_policy": "LEAST_REQUEST", "load_assignment": assignment}
    return json.dumps({"static_resources": {"listeners": [listener], "clusters": [cluster]}})


def raftgate_resources(policy: str, backends: list[int]) -> str:
    endpoints = [{"address": f"{HOST}:{backend}"} for backend in backends]
    specs = {
        "Service": {"endpoints": endpoints, "loadBalancing": {"policy": policy}},
        "Route": {"rules": [{"backendRefs": [{"name": "all"}]}]},
    }
    return "\n---\n".join(json.dumps({"kind": kind, "name": "all", "spec": spec}) for kind, spec in specs.items())


@contextmanager
def proxy(name: str, backends: list[int], options: argparse.Namespace) -> Iterator[int]:
    """Runs a proxy with one worker, and yields its port when it is ready."""
    port, peer, admin = reserve_ports(3)
    with tempfile.TemporaryDirectory() as work, open(f"{work}/log", "w") as log:
        config = Path(work, "config.yaml")
        environment = {key: value for key, value in os.environ.items() if not key.startswith("RAFTGATE_")}
        if name == "HAProxy":
            config.write_text(haproxy_config(port, backends))
            command = ["haproxy", "-db", "-f", str(config)]
        elif name == "Envoy":
            config.write_text(envoy_config(port, backends))
            command = [options.envoy, "--concurrency", "1", "--disable-hot-restart", "-c", str(config)]
        else:
            config.write_text(raftgate_resources(name, backends))
            environment["RAFTGATE_WORKERS"] = "1"
            environment["RAFTGATE_CLUSTER__INITIAL_MEMBERS"] = f'{{1 = "{HOST}:{peer}"}}'
            command = [options.program, "serve", "--node-id", "1", "--data-dir", f"{work}/data"]
            command += ["--peer-address", f"{HOST}:{peer}", "--admin-address", f"{HOST}:{admin}"]
            command += ["--address", f"{HOST}:{port}"]
        apply = [options.program, "--server", f"{HOST}:{admin}", "apply", "--wait", "-f", str(config)]
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        try:
            for pause in pauses(15):
                with suppress(ConnectionError, subprocess.CalledProcessError):
                    if name in POLICIES:
                        subprocess.run(apply, env=environment, stdout=log, stderr=log, check=True)
                    socket.create_connection((HOST, port)).close()
                    break
                time.sleep(pause)
            else:
                sys.exit(f"{name} did not start:\n{Path(log.name).read_text()[-2000:]}")
            yield port
        finally:
            process.kill()
            process.wait()


async def serve(
    slots: asyncio.Semaphore, slowdown: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Serves one connection of a backend. A request's path is its service time on a fast backend."""
    with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
        while True:
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
            async with slots:
                await asyncio.sleep(float(path[1:]) * slowdown)
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")


async def request(port: int, idle: list[Connection], due: float, service_time: float, timeout: float) -> Sample:
    """Sends one request on an idle or new connection. A failure counts as a latency of `timeout`."""
    lag = time.monotonic() - due
    with ExitStack() as cleanup, suppress(EOFError, OSError):
        async with asyncio.timeout(timeout):
            reader, writer = idle.pop() if idle else await asyncio.open_connection(HOST, port)
            cleanup.callback(writer.close)
            writer.write(f"GET /{service_time:.6f} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            headers = await reader.readuntil(b"\r\n\r\n")
        if headers.startswith(b"HTTP/1.1 204"):
            cleanup.pop_all()
            idle.append((reader, writer))
            return Sample(lag, time.monotonic() - due, failed=False)
    return Sample(lag, timeout, failed=True)


async def measure(name: str, seed: int, options: argparse.Namespace) -> list[Sample]:
    """Runs one round against a new proxy and new backends, and returns the samples after the warm-up."""
    generator = random.Random(seed)
    mean = SERVICE_TIME * options.scale
    rate = LOAD * sum(SLOTS / (mean * slowdown) for slowdown in SLOWDOWNS)
    idle: list[Connection] = []
    requests = []
    with ExitStack() as stack:
        backends = []
        for slowdown in SLOWDOWNS:
            handler = partial(serve, asyncio.Semaphore(SLOTS), slowdown)
            server = await asyncio.start_server(handler, HOST, 0, backlog=1024)
            stack.callback(server.close)
            backends.append(server.sockets[0].getsockname()[1])
        port = stack.enter_context(proxy(name, backends, options))
        due = time.monotonic()
        start = due + WARM_UP * options.scale
        async with asyncio.TaskGroup() as group:
            while (due := due + generator.expovariate(rate)) < start + options.seconds:
                if (delay := due - time.monotonic()) > 0:
                    await asyncio.sleep(delay)
                service_time = generator.expovariate(1 / mean)
                task = group.create_task(request(port, idle, due, service_time, TIMEOUT * options.scale))
                if due >= start:
                    requests.append(task)
        for _, writer in idle:
            writer.close()
    return [task.result() for task in requests]


def p99(values: list[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]


def report(rounds: dict[str, list[list[Sample]]], scale: float) -> None:
    """Prints a Markdown table of all rounds together."""
    to_ms = 1000 / scale
    samples = {name: [sample for run in runs for sample in run] for name, runs in rounds.items()}
    tails = {name: p99([sample.latency for sample in samples[name]]) for name in samples}
    columns = ["proxy", "requests", "failed", "mean", "p99", "p99 by round"]
    columns += [*(f"p99 / {peer}" for peer in PEERS), "client lag p99"]
    print(f"Times are in ms, divided by the scale of {scale:g}. A failure counts as {TIMEOUT * 1000:g} ms.\n")
    print("|", " | ".join(columns), "|\n" + "|---" * len(columns) + "|")
    for name, pooled in samples.items():
        cells = [
            name,
            str(len(pooled)),
            str(sum(sample.failed for sample in pooled)),
            f"{statistics.fmean(sample.latency for sample in pooled) * to_ms:.1f}",
            f"{tails[name] * to_ms:.1f}",
            ", ".join(f"{p99([sample.latency for sample in run]) * to_ms:.0f}" for run in rounds[name]),
            *(f"{tails[name] / tails[peer]:.2f}" for peer in PEERS),
            f"{p99([sample.lag for sample in pooled]) * to_ms:.1f}",
        ]
        print("|", " | ".join(cells), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="PROGRAM", help="path of raftgate")
    parser.add_argument("--envoy", default="envoy", help="path of envoy (default: search PATH)")
    parser.add_argument("--scale", type=float, default=10, help="slows time so that Python keeps up (default: 10)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    parser.add_argument("--seconds", type=float, default=8, help="measured time per proxy and round (default: 8)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round (default: 1)")
    options = parser.parse_args()
    if min(options.scale, options.rounds, options.seconds) <= 0:
        parser.error("--scale, --rounds and --seconds must be positive")
    for program in (options.program, options.envoy, "haproxy"):
        if not shutil.which(program):
            parser.error(f"{program} is not installed")

    # A collection pauses the client and the backends, so it runs only between measurements.
    gc.disable()
    rounds: dict[str, list[list[Sample]]] = {name: [] for name in POLICIES + PEERS}
    for index in range(options.rounds):
        # The order alternates so that a drift in the host's load favors no proxy.
        for name in reversed(rounds) if index % 2 else rounds:
            print(f"round {index + 1}: {name}", file=sys.stderr)
            gc.collect()
            samples = asyncio.run(measure(name, options.seed + index, options))
            if not samples:
                sys.exit("no request was measured: raise --seconds")
            if (lag := p99([sample.lag for sample in samples])) > LAG_MAX * options.scale:
                sys.exit(f"the client ran {lag * 1000:.0f} ms late at p99: raise --scale or use an idle host")
            rounds[name].append(samples)
    report(rounds, options.scale)


if __name__ == "__main__":
    main()
