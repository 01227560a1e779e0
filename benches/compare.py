#!/usr/bin/env -S python3 -B
"""Measures raftgate next to HAProxy, nginx, Envoy, Traefik and Caddy, which must be in PATH. The peer "floor" is a bare relay with only h2.

Each proxy runs on core 0 with one worker. The backend and the load generator share core 1. The proxies take turns, and restart in
every round, so that a slow phase of the machine affects all of them. Also needs wrk, h2load, haproxy and openssl, and raftgate-load in PATH
(`cargo install --path benches/load --locked`).
"""

import argparse
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from peers import report
from peers.loads import CASES, Case
from peers.processes import (
    LOAD_CORE,
    LOAD_PROGRAM,
    PROXY_CORE,
    BenchmarkError,
    backend,
    running,
)
from peers.proxies import PEERS, Proxy, Raftgate, create_certificates

PEER_TRIES = 3


def measure(proxy: Proxy, cases: list[Case], seconds: int) -> Iterator[tuple[str, float]]:
    """Starts the proxy, and yields one figure per row."""
    with running(proxy.configure(), PROXY_CORE, proxy.directory) as process:
        proxy.complete(process)
        proxy.await_routes(process)
        # The memory is read before any other load.
        for case in sorted(cases, key=lambda case: case is not CASES["get"]):
            # This warms up connections, caches and allocators.
            case.load(proxy, 1, process.cpu_seconds)
            figure = case.load(proxy, seconds, process.cpu_seconds)
            if figure < 1:
                raise BenchmarkError(f"{proxy.program} does its work in another process; put the real program in PATH")
            yield case.title, figure
            if case is CASES["get"]:
                yield report.MEMORY, process.memory_mib()


def run_turn(name: str, kind: type[Proxy], cases: list[Case], seconds: int, work: Path) -> list[tuple[str, float]]:
    """Measures cases that have one setup. A peer's failure is reported, and the turn is repeated."""
    routes, server = cases[0].setup
    for tries_left in reversed(range(1 if issubclass(kind, Raftgate) else PEER_TRIES)):
        try:
            with tempfile.TemporaryDirectory(dir=work) as directory, backend(server, work) as port:
                return list(measure(kind(Path(directory), port, routes, server.is_http2), cases, seconds))
        except BenchmarkError as error:
            if not tries_left:
                raise
            print(f"{name} has failed, so its turn is repeated: {error}", file=sys.stderr)
    return []


def run_round(proxies: dict[str, type[Proxy]], options: argparse.Namespace, work: Path) -> Iterator[tuple[str, str, float]]:
    for setup in sorted({CASES[key].setup for key in options.cases}):
        for name, kind in proxies.items():
            cases = [CASES[key] for key in options.cases if CASES[key].setup == setup and CASES[key].suits(kind)]
            for row, figure in run_turn(name, kind, cases, options.seconds, work) if cases else ():
                yield row, name, figure


def compare(proxies: dict[str, type[Proxy]], options: argparse.Namespace) -> report.Figures:
    figures: report.Figures = {}
    with tempfile.TemporaryDirectory() as work:
        create_certificates(Path(work))
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}", file=sys.stderr)
            for row, name, figure in run_round(proxies, options, Path(work)):
                figures.setdefault(row, {}).setdefault(name, []).append(figure)
    return figures


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("programs", metavar="PROGRAM", nargs="+", type=Path, help="builds of raftgate; their file names head the columns")
    add("--peers", nargs="*", choices=PEERS, default=list(PEERS), help="the other proxies (default: all)")
    add("--cases", nargs="+", choices=CASES, default=list(CASES), help="the loads (default: all)")
    add("--rounds", type=int, default=9, help="number of rounds (default: 9)")
    add("--seconds", type=int, default=1, help="duration of one measurement (default: 1)")
    add("--chart", type=Path, metavar="FILE", help="write a chart in SVG")
    options = parser.parse_args()
    if min(options.rounds, options.seconds) < 1:
        parser.error("--rounds and --seconds must be positive")
    if len({program.name for program in options.programs}) < len(options.programs):
        parser.error("the programs must have different file names")
    peers = [PEERS[name].program for name in options.peers]
    for program in [*(program.absolute() for program in options.programs), *peers, LOAD_PROGRAM, "wrk", "h2load", "haproxy", "openssl"]:
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    return options


def main() -> None:
    options = parse_options()
    os.sched_setaffinity(0, {LOAD_CORE})
    own = {program.name: type("Build", (Raftgate,), {"program": str(program.absolute())}) for program in options.programs}
    proxies = own | {name: PEERS[name] for name in options.peers}
    figures = compare(proxies, options)
    print(report.absolute(figures, list(proxies)), report.relative(figures, list(own)), sep="\n\n")
    if options.chart:
        options.chart.write_text(report.chart(figures, [name for name in proxies if name != "floor"], list(own)))


if __name__ == "__main__":
    try:
        main()
    except (BenchmarkError, KeyboardInterrupt) as error:
        sys.exit(str(error) or "interrupted")
