"""Runs a process on one core, and reads its CPU time and memory."""

import http.client
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from enum import IntEnum
from pathlib import Path

from ports import reserve_ports
from waiting import pauses

LOAD_PROGRAM = "raftgate-load"
PROXY_CORE = 0
LOAD_CORE = 1
START_TIMEOUT = 120
HAPROXY_BACKEND = """\
global
  nbthread 1
  maxconn 400
frontend all
  mode http
  timeout client 60s
  option http-buffer-request
  bind 127.0.0.1:{port} proto h2
  http-request return status 200 content-type application/json string {body}
"""

Command = list[str | int | Path]


class BenchmarkError(Exception):
    """A proxy that does not start, or a request that fails."""


class Backend(IntEnum):
    """The server behind the proxies."""

    HTTP1 = 0
    TONIC = 1
    HAPROXY = 2

    @property
    def is_http2(self) -> bool:
        return self is not Backend.HTTP1


def output(command: Command) -> str:
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, timeout=120)
    if result.returncode:
        raise BenchmarkError(f"{command[0]}: {result.stderr.strip()[-500:]}")
    return result.stdout


def status(port: int, path: str) -> int | None:
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status
    except (OSError, http.client.HTTPException):
        return None


class Process:
    """A server that stays in the foreground, and does all of its work in this process."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self.log = log

    def await_true(self, description: str, condition: Callable[[], bool]) -> None:
        for pause in pauses(START_TIMEOUT):
            if condition():
                return
            if self.process.poll() is not None:
                break
            time.sleep(pause)
        raise BenchmarkError(f"{self.process.args!r}: still waiting for {description}:\n{self.log.read_text()[-1000:]}")

    def await_ok(self, port: int, path: str) -> None:
        self.await_true(path, lambda: status(port, path) == 200)

    def await_port(self, port: int) -> None:
        def is_open() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        self.await_true(f"port {port}", is_open)

    def cpu_seconds(self) -> float:
        """Reads the clock of clock_getcpuclockid(3), which covers all threads."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def memory_mib(self) -> float:
        """Returns the proportional set size."""
        rollup = Path(f"/proc/{self.process.pid}/smaps_rollup").read_text()
        return int(rollup.partition("\nPss:")[2].split()[0]) / 1024


@contextmanager
def running(command: Command, core: int, directory: Path) -> Iterator[Process]:
    log = directory / "log"
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RAFTGATE_")}
    environment |= {"GOMAXPROCS": "1", "XDG_CONFIG_HOME": str(directory), "XDG_DATA_HOME": str(directory)}
    pinned = ["taskset", "-c", str(core), *map(str, command)]
    with log.open("w") as file, subprocess.Popen(pinned, cwd=directory, env=environment, stdout=file, stderr=file) as process:
        try:
            yield Process(process, log)
        finally:
            process.kill()


@contextmanager
def backend(kind: Backend, directory: Path) -> Iterator[int]:
    """Runs a backend, and yields its port."""
    [port] = reserve_ports(1)
    command: Command = [LOAD_PROGRAM, "http2-backend" if kind.is_http2 else "backend", port]
    if kind is Backend.HAPROXY:
        (directory / "backend.cfg").write_text(HAPROXY_BACKEND.format(port=port, body="x" * 300))
        command = ["haproxy", "-db", "-f", "backend.cfg"]
    with running(command, LOAD_CORE, directory) as process:
        process.await_port(port)
        yield port
