#!/usr/bin/env -S python3 -B
"""Measures what clients get through three nodes if the backend is the bottleneck, next to HAProxy and Envoy, which must be in PATH."""

import argparse
import asyncio
import random
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from overloading import gateways
from overloading.traffic import (
    CAPACITY,
    CASES,
    ENDPOINTS,
    WORKERS,
    Case,
    Clients,
    Endpoint,
)
from peers import report
from peers.processes import BenchmarkError, running
from ports import reserve_ports

NODES = 3
OWN = {"raftgate, stated": gateways.Stated, "raftgate, learning": gateways.Learning}
PEERS = {"HAProxy, stated": (gateways.Haproxy, "haproxy"), "Envoy, learning": (gateways.Envoy, "envoy")}


async def measure(kind: type[gateways.Gateway], program: str, case: Case, seconds: int) -> list[float | None]:
    workers = WORKERS if case.has_workers else sys.maxsize
    endpoints = [Endpoint(asyncio.Semaphore(workers), random.Random(seed)) for seed in range(ENDPOINTS)]
    servers = [await asyncio.start_server(endpoint.converse, "127.0.0.1", 0, backlog=4096) for endpoint in endpoints]
    with ExitStack() as stack:
        directories = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(NODES)]
        gateway = kind(program, case, directories[0], [server.sockets[0].getsockname()[1] for server in servers], reserve_ports(NODES))
        nodes = [stack.enter_context(running(gateway.command(node), 0, directories[node])) for node in range(NODES)]
        gateway.complete(nodes)
        for node, port in zip(nodes, gateway.ports, strict=True):
            node.await_port(port)
        results = await Clients(case, gateway.ports).run(endpoints, seconds)
    for server in servers:
        server.close()
    # asyncio prints an error if it cancels a connection's task that has not started yet.
    await asyncio.sleep(0.1)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--seconds", type=int, default=20, help="the duration of each case")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write a chart in SVG")
    options = parser.parse_args()
    targets = {name: (kind, str(options.program.resolve())) for name, kind in OWN.items()} | PEERS
    failed: dict[str, dict[str, float]] = {}
    cells: dict[str, list[str]] = {}
    for case in CASES.values():
        for name, (kind, program) in targets.items():
            results = asyncio.run(measure(kind, program, case, options.seconds))
            served = [duration for duration in results if duration is not None]
            failed.setdefault(case.title, {})[name] = percent = 100 * (1 - len(served) / len(results))
            cells.setdefault(case.title, []).append(f"{percent:.1f}%, {1000 * median(served or [0]):,.0f} ms")
    print(report.table(f"failed requests, and the median of the others; the capacity is {CAPACITY:.0f} per second", list(targets), cells))
    if options.chart:
        options.chart.write_text(report.bars("Failed requests in percent, through three nodes; shorter is better", failed, list(OWN), scale=100))


if __name__ == "__main__":
    try:
        main()
    except BenchmarkError as error:
        sys.exit(str(error))
