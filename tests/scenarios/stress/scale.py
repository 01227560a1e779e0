#!/usr/bin/env -S python3 -B
"""Three voters and many ephemeral nodes, as processes on loopback.

  scenario  nodes  seconds  measures
  rest        100      600  CPU time and elections without traffic
  live        100           time until a write is live on all nodes
  start        33           time until 30 nodes that start at once serve 10,000 routes
  churn        23      600  failed requests, lost writes and growth while nodes start, stop and die
  flood        30       60  requests that pass a rate limit, and refusals below the limit
  frozen       10           commits, memory and disk of the leader while five learners are frozen

The node counts include the voters. Each scenario has its own cluster, but `rest` and `live` share
one. Nodes have one worker, and inherit RAFTGATE_WORKERS and RAFTGATE_LOG. If a goal is missed, the
exit status is 1 and the logs are kept.
"""

import argparse
import asyncio
import shutil
import signal
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

from fleet import scenarios
from fleet.churn import churn
from fleet.client import RequestError
from fleet.cluster import VOTERS, Cluster, ClusterError
from fleet.report import Report


class Scenario(NamedTuple):
    run: Callable[[Cluster, argparse.Namespace, Report], Awaitable[None]]
    nodes: int
    nodes_min: int


SCENARIOS = {
    "rest": Scenario(scenarios.rest, 100, 1),
    "live": Scenario(scenarios.live, 100, 1),
    "start": Scenario(scenarios.start, VOTERS + 30, VOTERS + 1),
    "churn": Scenario(churn, VOTERS + 20, VOTERS + 1),
    "flood": Scenario(scenarios.flood, 30, 1),
    "frozen": Scenario(scenarios.frozen, 10, VOTERS + 1),
}
SHARED = ["rest", "live"]


async def run_group(names: list[str], options: argparse.Namespace) -> bool:
    """Runs the scenarios on one new cluster, and returns true if they meet their goals."""
    work = Path(tempfile.mkdtemp(prefix="raftgate-scale-"))
    report = Report()
    cluster = Cluster(options, work, options.nodes or SCENARIOS[names[0]].nodes)
    try:
        async with cluster:
            for name in names:
                print(f"{name}: {cluster.size} nodes", flush=True)
                await SCENARIOS[name].run(cluster, options, report)
    except* (ClusterError, RequestError) as errors:
        report.failure(str(errors.exceptions[0]))
    finally:
        for folder in list(work.glob("data*")) if report.has_missed else [work]:
            shutil.rmtree(folder, ignore_errors=True)
    if report.has_missed:
        print(f"  The logs are in {work}.")
    return not report.has_missed


async def run(options: argparse.Namespace) -> bool:
    """Runs the selected scenarios, and returns true if all of them meet their goals."""
    # Cancelling the task stops the nodes, as Ctrl-C does.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if task := asyncio.current_task():
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    groups = [[name for name in SHARED if name in options.scenarios]]
    groups += [[name] for name in options.scenarios if name not in SHARED]
    return all([await run_group(names, options) for names in groups if names])


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("program", metavar="PROGRAM", help="path of raftgate")
    add("scenarios", metavar="SCENARIO", nargs="*", default=list(SCENARIOS), help="scenarios to run (default: all)")
    add("--nodes", type=int, help="number of nodes, including the voters (default: see above)")
    add("--seconds", type=int, help="duration of rest, churn, and each half of flood (default: see above)")
    add("--writes", type=int, default=200, help="number of writes in live (default: 200)")
    add("--routes", type=int, default=10_000, help="number of routes in start (default: 10000)")
    add("--mebibytes", type=int, default=100, help="size of the changes in frozen (default: 100)")
    add("--ephemeral-timeout", type=int, metavar="SECONDS", help="cluster.ephemeral_timeout of the voters")
    add("--numbered", action="store_true", help="start numbered learners instead of ephemeral nodes")
    add("--tls", action="store_true", help="use mutual TLS between nodes")
    options = parser.parse_intermixed_args()
    if not shutil.which(options.program):
        parser.error(f"{options.program} is not an executable file")
    for name in ("nodes", "seconds", "writes", "routes", "mebibytes", "ephemeral_timeout"):
        if (value := getattr(options, name)) is not None and value < 1:
            parser.error(f"--{name.replace('_', '-')} must be positive")
    for name in options.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name}; valid values are {', '.join(SCENARIOS)}")
        if options.nodes and options.nodes < SCENARIOS[name].nodes_min:
            parser.error(f"{name} needs at least {SCENARIOS[name].nodes_min} nodes")
    return options


if __name__ == "__main__":
    try:
        sys.exit(0 if asyncio.run(run(parse_options())) else 1)
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit("interrupted")
