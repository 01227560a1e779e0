#!/usr/bin/env -S python3 -B
"""Counts a worker's instructions for one request of a case of compare.py. Needs valgrind, h2load, openssl and raftgate-load."""

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from peers.loads import CASES, Traffic
from peers.processes import (
    LOAD_PROGRAM,
    PROXY_CORE,
    BenchmarkError,
    Command,
    backend,
    output,
    running,
)
from peers.proxies import Raftgate, create_certificates

REQUESTS = 6400
TRAFFIC = {name: case.load for name, case in CASES.items() if isinstance(case.load, Traffic)}
# As in instructions.sh, glibc avoids the instructions that valgrind counts once per byte.
TUNABLES = "GLIBC_TUNABLES=glibc.cpu.x86_rep_stosb_threshold=0x10000000:glibc.cpu.x86_rep_movsb_threshold=0x10000000"
COUNTING: Command = ["env", TUNABLES, "valgrind", "--fair-sched=yes", "--tool=callgrind", "--separate-threads=yes", "--callgrind-out-file=counts"]


def count(proxy: Raftgate, traffic: Traffic) -> str:
    """Returns the worker's profile. It includes the handshakes of the connections."""
    with running([*COUNTING, *proxy.configure()], PROXY_CORE, proxy.directory) as process:
        proxy.complete(process)
        for requests, action in (REQUESTS // 10, "--zero"), (REQUESTS, "--dump"):
            if f" {requests} 2xx" not in (text := output([*traffic.command(proxy), "-n", requests])):
                raise BenchmarkError(text)
            output(["callgrind_control", action, process.process.pid])
    for file in proxy.directory.glob("counts.1-*"):
        if "proxy::exchange::" in (profile := file.read_text()):
            return profile
    raise BenchmarkError(f"{proxy.program} has no symbols; use a build that is not stripped")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("case", choices=TRAFFIC)
    parser.add_argument("--recorded", type=int, metavar="COUNT", help="fail if the result is over 3%% higher")
    parser.add_argument("--profile", type=Path, metavar="FILE", help="keep the counts for callgrind_annotate")
    options = parser.parse_args()
    Raftgate.program = str(options.program.absolute())
    for program in Raftgate.program, LOAD_PROGRAM, "valgrind", "h2load", "openssl":
        if not shutil.which(program):
            parser.error(f"{program} is not installed")
    routes, server = CASES[options.case].setup
    with tempfile.TemporaryDirectory() as work, backend(server, Path(work)) as port:
        create_certificates(Path(work))
        profile = count(Raftgate(Path(tempfile.mkdtemp(dir=work)), port, routes, server.is_http2), TRAFFIC[options.case])
    if options.profile:
        options.profile.write_text(profile)
    instructions = int(profile.rpartition("totals: ")[2]) // REQUESTS
    print(f"{options.case}: {instructions}")
    if options.recorded is not None and instructions > options.recorded * 1.03:
        raise BenchmarkError(f"that is over 3% more than the recorded {options.recorded}")


if __name__ == "__main__":
    try:
        main()
    except (BenchmarkError, KeyboardInterrupt) as error:
        sys.exit(str(error) or "interrupted")
