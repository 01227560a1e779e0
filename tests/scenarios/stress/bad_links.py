#!/usr/bin/env python3
"""Measures how long one large write stops the small ones on bad links, next to etcd. Both have their defaults.

Runs as root, in a network namespace of its own. Each node has its own group, by which nftables finds its packets.
Exits with status 1 if raftgate needs more than 30 s.
"""

import argparse
import asyncio
import base64
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from fleet.client import RequestError
from fleet.cluster import PEER_PORT, until
from slow_machines import NODES, TIMEOUT, Case, Etcd, Fault, Raftgate

OUTAGE_MAX = 30
NARROW = Fault("each node sends 4 Mbit/s")
WRONG_MTU = Fault("the leader's packets above 1,450 bytes are dropped")
# Each fault with the size of the large write, in kB.
ROWS = ((NARROW, 1500), (WRONG_MTU, 3), (WRONG_MTU, 300))


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def break_links(fault: Fault, leader: int) -> None:
    shell("nft 'add table ip links; add chain ip links sent { type filter hook output priority 0; }'")
    shell("nft 'add chain ip links received { type filter hook input priority 0; }'; tc qdisc add dev lo root handle 1: htb")
    for node in NODES:
        for port in ("sport", "dport"):
            shell(f"nft add rule ip links sent meta skgid {node} tcp {port} {PEER_PORT} meta mark set {node} meta priority set 1:{node}")
        if fault == NARROW:
            shell(f"tc class add dev lo parent 1: classid 1:{node} htb rate 4mbit; tc qdisc add dev lo parent 1:{node} bfifo limit 100k")
    if fault == WRONG_MTU:
        shell(f"nft add rule ip links received meta mark {leader} meta length gt 1450 drop")


async def write_large(case: Case, node: int, kilobytes: int) -> None:
    with suppress(RequestError):
        if isinstance(case, Etcd):
            await case.clients[node].call("POST", "/v3/kv/put", {"key": "AA==", "value": base64.b64encode(bytes(kilobytes * 1000)).decode()})
        else:
            specs = ({"rules": [{"matches": [{"path": {"type": "Exact", "value": f"/{index:0900}"}}]}]} for index in range(kilobytes))
            operations = [{"op": "put", "kind": "Route", "name": f"r{index}", "spec": spec} for index, spec in enumerate(specs)]
            # This is the timeout of `raftgate apply`.
            await case.clients[node].send("POST", "/v1/transactions", {"operations": operations}, f"Raftgate-Timeout: {5 + kilobytes // 64}s\r\n")


async def measure(case: Case, kilobytes: int) -> tuple[float, int]:
    """Returns the longest wait for a small write at a follower after the large one, in seconds, and the number of elections."""
    case.work.mkdir()
    with ExitStack() as cleanup:
        for node in NODES:
            os.setgid(node)
            case.start(node)
            cleanup.callback(case.kill, node)
        os.setgid(0)
        if not await until(partial(case.write, 1), TIMEOUT):
            sys.exit(f"{case.program} did not start")
        await case.write_for(3, list(NODES))
        first_term, _, leader = await case.latest()
        break_links(case.fault, leader)
        cleanup.callback(shell, "nft delete table ip links; tc qdisc delete dev lo root")
        cleanup.callback(asyncio.create_task(write_large(case, leader, kilobytes)).cancel)
        end = time.monotonic() + OUTAGE_MAX
        outage = 0.0
        while time.monotonic() < end:
            outage = max(outage, await case.time_to_write([node for node in NODES if node != leader]))
        if isinstance(case, Raftgate) and case.fault == NARROW:
            # A refused write would have measured nothing.
            await case.clients[leader].call("GET", "/v1/routes/r0")
        last_term, *_ = await case.latest()
        return outage, last_term - first_term


async def compare(program: str, work: Path) -> bool:
    shell("ip link set lo up mtu 1500 gso_max_size 1500")
    print("| fault | large write | raftgate | etcd |", "|---|---|---|---|", sep="\n")
    has_passed = True
    for index, (fault, kilobytes) in enumerate(ROWS):
        ours = await measure(Raftgate(program, fault, f"127.71.{index}", work), kilobytes)
        theirs = await measure(Etcd("etcd", fault, f"127.72.{index}", work), kilobytes)
        cells = (f"over {TIMEOUT} s" if outage > TIMEOUT else f"{outage:.1f} s, {elections} elections" for outage, elections in (ours, theirs))
        print(f"| {fault.name} | {kilobytes:,} kB | {' | '.join(cells)} |", flush=True)
        has_passed &= ours[0] <= OUTAGE_MAX
    return has_passed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the raftgate executable")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--isolated"])
    with tempfile.TemporaryDirectory() as work:
        sys.exit(0 if asyncio.run(compare(options.program, Path(work))) else 1)


if __name__ == "__main__":
    main()
