#!/usr/bin/env -S python3 -B
"""The cost of each feature next to the best of nginx, HAProxy and Envoy that does the same work.

Usage: features.py PROGRAM [ROUNDS] [CASE...]
A CASE may be a pattern, such as 'file-*'; an unknown one lists all. Needs two cores, 12,000 open files, haproxy, nginx, h2load and openssl.
Envoy takes part if `envoy` is in PATH, and nginx in the TCP cases if libnginx-mod-stream is installed.

Each case starts its own proxies, with one worker each on core 0. All of them add a request ID and the forwarding headers.
The load and the backends run on core 1. The proxies take short turns, and each response's status and size are checked.
A figure is the CPU time of the whole process for one unit of work, except in the cases `idle-*` and `p99-changes`.
The ratio is the median over the rounds (default 7), to the peer with the lowest median. All cases together take about eight minutes.

With WATCH=COMMAND, such as 'perf record -g -o FILE -p', the command gets raftgate's process ID and watches a further turn.
With GOAL=X, the exit status is 1 if a ratio exceeds X.
"""

import contextlib
import fnmatch
import multiprocessing
import os
import resource
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from comparing.backends import serve_application, start_files, write_files
from comparing.cases import cases
from comparing.common import APPLICATION, FILES, STREAM_MODULE, Wrong, await_port
from comparing.loads import Load
from comparing.proxies import Envoy, Nginx, Proxy, Raftgate


def is_installed(proxy: Proxy) -> bool:
    if isinstance(proxy, Envoy):
        return shutil.which("envoy") is not None
    return not (isinstance(proxy, Nginx) and "tcp" in proxy.options) or os.path.exists(STREAM_MODULE)


def watch(proxy: Proxy, load: Load) -> None:
    watcher = subprocess.Popen([*shlex.split(os.environ["WATCH"]), str(proxy.process.pid)])
    try:
        time.sleep(1)
        load.measure(proxy)
    finally:
        watcher.send_signal(signal.SIGINT)
        watcher.wait()


def compare(case: str, load: Load, proxies: list[Proxy], rounds: int) -> float:
    """Prints the figures of a case, and returns its ratio."""
    figures: dict[Proxy, list[float]] = {proxy: [] for proxy in proxies}
    ours, *peers = proxies
    with contextlib.ExitStack() as started:
        try:
            for proxy in proxies:
                started.enter_context(proxy.running(load.tls, load.backend))
                load.check(proxy)
            # A peer that compresses less does less work, so it is listed but not compared.
            rivals = [peer for peer in peers if peer.size <= 1.05 * ours.size]
            for proxy in proxies if load.has_rounds else []:
                load.measure(proxy)
            for number in range(rounds if load.has_rounds else 1):
                # After two rounds, a peer that is far behind stops, which saves time.
                if number == 2:
                    lowest = min(min(figures[peer]) for peer in rivals)
                    rivals = [peer for peer in rivals if min(figures[peer]) < 1.4 * lowest]
                    proxies = [ours, *rivals]
                for proxy in proxies[:: -1 if number % 2 else 1]:
                    figures[proxy].append(load.measure(proxy))
            if os.environ.get("WATCH"):
                watch(proxy := ours, load)
        except (Wrong, OSError) as error:
            sys.exit(f"{case}, {proxy.name}: {error}")
    best = min(rivals, key=lambda peer: statistics.median(figures[peer]))
    ratios = [a / b for a, b in zip(figures[ours], figures[best], strict=True)]
    listed = ", ".join(f"{proxy.name} {statistics.median(values):,.1f}" for proxy, values in figures.items())
    print(f"{case}: {statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f}) to {best.name}; {load.unit}: {listed}", flush=True)
    return statistics.median(ratios)


def main() -> None:
    rounds, patterns = (int(sys.argv[2]), sys.argv[3:]) if sys.argv[2:] and sys.argv[2].isdigit() else (7, sys.argv[2:])
    all_cases = cases(*write_files())
    for pattern in patterns:
        if not fnmatch.filter(all_cases, pattern):
            sys.exit(f"there is no case {pattern}; the cases are {', '.join(all_cases)}")
    application = multiprocessing.get_context("fork").Process(target=serve_application, daemon=True)
    application.start()
    files = start_files()
    try:
        await_port(FILES)
        await_port(APPLICATION)
        ratios = {
            case: compare(case, load, list(filter(is_installed, proxies)), rounds)
            for case, (load, proxies) in all_cases.items()
            if any(fnmatch.fnmatch(case, pattern) for pattern in patterns or ["*"])
        }
    finally:
        files.kill()
        files.wait()
        application.kill()
    print("relative to the best peer: " + ", ".join(f"{case} {ratio:.2f}" for case, ratio in ratios.items()))
    sys.exit(max(ratios.values()) > float(os.environ.get("GOAL", "inf")))


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    Raftgate.program = os.path.abspath(sys.argv[1])
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    os.sched_setaffinity(0, {1})
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        main()
