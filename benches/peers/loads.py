"""The cases of the comparison. A load fails if any of its requests fails."""

import re
import socket
import ssl
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from .processes import BenchmarkError, output
from .proxies import Proxy, prefix

PATH = prefix(1) + "x"
LOAD_PROGRAM = "raftgate-load"


class Result(NamedTuple):
    requests: int
    # In microseconds. If it is set, it is reported in place of the CPU time.
    latency: float | None = None


def wrk(proxy: Proxy, seconds: int, *, body: int = 0, tls: bool = False, name: str = "x", connections: int = 64) -> Result:
    url = f"https://127.0.0.1:{proxy.tls_port}" if tls else f"http://127.0.0.1:{proxy.port}"
    script = Path(__file__).with_name("routes.lua")
    text = output(["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s", "-s", script, url, len(proxy.prefixes), body, name])
    if "Non-2xx" in text or "Socket errors" in text or not (requests := re.search(r"(\d+) requests in", text)):
        raise BenchmarkError(f"{proxy.program}: {text}")
    return Result(int(requests[1]))


def http2(proxy: Proxy, seconds: int) -> Result:
    text = output(["h2load", "-t1", "-c8", "-m8", f"-D{seconds}", f"http://127.0.0.1:{proxy.http2_port}{PATH}"])
    if "protocol: h2c" not in text or not (requests := re.search(r"(\d+) succeeded, 0 failed", text)):
        raise BenchmarkError(f"{proxy.program}: {text}")
    return Result(int(requests[1]))


def paced(proxy: Proxy, seconds: int) -> Result:
    latencies = sorted(map(int, output([LOAD_PROGRAM, "paced", proxy.port, PATH, seconds]).split()))
    return Result(len(latencies), latencies[len(latencies) * 99 // 100])


def handshakes(proxy: Proxy, seconds: int, *, host: str) -> Result:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    end = time.monotonic() + seconds
    count = 0
    while time.monotonic() < end:
        plain = socket.create_connection(("127.0.0.1", proxy.tls_port), timeout=10)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(plain, server_hostname=host) as connection:
            connection.sendall(f"GET {PATH} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
            if b" 200 " not in (response := connection.recv(4096)):
                raise BenchmarkError(f"{proxy.program}: {response!r}")
        count += 1
    return Result(count)


class Case(NamedTuple):
    title: str
    load: Callable[[Proxy, int], Result]
    routes: int = 1
    needs_tls: bool = False


CASES = {
    "get": Case("GET, 1 route", wrk),
    "routes": Case("GET, 10,000 routes", wrk, routes=10_000),
    "post": Case("POST of 64 KiB", partial(wrk, body=65_536)),
    "http2": Case("HTTP/2 from clients", http2),
    "paced": Case("p99 latency at 2,000 requests/s", paced),
    "https": Case("HTTPS GET of 1 KiB", partial(wrk, tls=True), needs_tls=True),
    "large": Case("HTTPS GET of 1 MiB", partial(wrk, tls=True, name="large", connections=8), needs_tls=True),
    "ecdsa": Case("TLS handshake, ECDSA", partial(handshakes, host="ecdsa.test"), needs_tls=True),
    "rsa": Case("TLS handshake, RSA", partial(handshakes, host="rsa.test"), needs_tls=True),
}
