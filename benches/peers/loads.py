"""The cases of the comparison. A load returns its figure in microseconds, and fails if any of its requests fails."""

import re
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from .processes import LOAD_PROGRAM, Backend, BenchmarkError, Command, output
from .proxies import Proxy, prefix

PATH = prefix(1) + "x"
Clock = Callable[[], float]
# The requests for each of wrk's connections that are not measured.
OPENING_REQUESTS = 10


def wrk(proxy: Proxy, seconds: int, cpu: Clock, *, body: int = 0, tls: bool = False, name: str = "x", connections: int = 64) -> float:
    url = f"https://127.0.0.1:{proxy.tls_port}" if tls else f"http://127.0.0.1:{proxy.port}"
    script = Path(__file__).with_name("routes.lua")
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds + 100}s", "--timeout", "10s", "-s", script, url, len(proxy.prefixes), body, name, connections]
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True) as client:
        steps = (line for line in client.stdout or () if line == "\n")
        next(islice(steps, OPENING_REQUESTS, None), None)
        before, end, requests = cpu(), time.monotonic() + seconds, 0
        for _ in steps:
            requests += connections
            if time.monotonic() >= end:
                break
        used = cpu() - before
        client.send_signal(signal.SIGINT)
        text = client.communicate()[0].strip()
    if "Non-2xx" in text or "Socket errors" in text or "requests in" not in text:
        raise BenchmarkError(f"{proxy.program}: {text or 'wrk got too few responses'}")
    return per_request(proxy, used, requests)


def per_request(proxy: Proxy, seconds: float, requests: int) -> float:
    if not requests:
        raise BenchmarkError(f"{proxy.program} has completed no request; raise --seconds")
    return seconds * 1e6 / requests


def headers_of(client: str) -> list[str]:
    return Path(__file__).with_name(f"{client}.headers").read_text().splitlines()


@dataclass(frozen=True)
class Traffic:
    """Requests with the headers of a real client, for 500 different paths. `response` is a name that the backend knows."""

    client: str
    response: str
    flags: str
    tls: bool = True

    def command(self, proxy: Proxy) -> Command:
        origin = f"https://127.0.0.1:{proxy.tls_port}" if self.tls else f"http://127.0.0.1:{proxy.http2_port}"
        urls = proxy.write("urls", "".join(f"{origin}{prefix(1)}{7919 * number}/{self.response}?expand=items\n" for number in range(500)))
        headers = [f"--header={header}" for header in headers_of(self.client)]
        body = [f"--data={proxy.write('body', 'x' * 300)}"] if self.client == "sdk" else []
        protocol = [] if "--h1" in self.flags else ["--npn-list=h2"]
        return ["h2load", "-i", urls, "--tls13-ciphers=TLS_AES_128_GCM_SHA256", *self.flags.split(), *protocol, *headers, *body]

    def __call__(self, proxy: Proxy, seconds: int, cpu: Clock) -> float:
        return timed(proxy, [*self.command(proxy), "--warm-up-time=300ms", f"-D{seconds}"], cpu)


def http2(proxy: Proxy, seconds: int, cpu: Clock) -> float:
    return timed(proxy, ["h2load", "-c8", "-m8", "--warm-up-time=300ms", f"-D{seconds}", f"http://127.0.0.1:{proxy.http2_port}{PATH}"], cpu)


def grpc(proxy: Proxy, seconds: int, cpu: Clock, *, method: str) -> float:
    token = dict(header.split(": ") for header in headers_of("sdk"))["authorization"]
    return timed(proxy, [LOAD_PROGRAM, "grpc", proxy.http2_port, prefix(1) + method, seconds, token], cpu)


def timed(proxy: Proxy, command: Command, cpu: Clock) -> float:
    text, readings = "", []
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True) as client:
        for line in client.stdout or ():
            # h2load prints this when it starts to count requests, and when it stops.
            if line.startswith("Main benchmark duration"):
                readings.append(cpu())
            text += line
    if len(readings) != 2 or not (requests := re.search(r"(\d+) succeeded, 0 failed", text)):
        raise BenchmarkError(f"{proxy.program}: {text}")
    return per_request(proxy, readings[1] - readings[0], int(requests[1]))


def paced(proxy: Proxy, seconds: int, _: Clock) -> float:
    latencies = sorted(map(int, output([LOAD_PROGRAM, "paced", proxy.port, PATH, seconds]).split()))
    return latencies[len(latencies) * 99 // 100]


def handshakes(proxy: Proxy, seconds: int, cpu: Clock, *, host: str) -> float:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    end = time.monotonic() + seconds
    count = 0
    before = cpu()
    while time.monotonic() < end:
        plain = socket.create_connection(("127.0.0.1", proxy.tls_port), timeout=10)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(plain, server_hostname=host) as connection:
            connection.sendall(f"GET {PATH} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
            if b" 200 " not in (response := connection.recv(4096)):
                raise BenchmarkError(f"{proxy.program}: {response!r}")
        count += 1
    return per_request(proxy, cpu() - before, count)


class Case(NamedTuple):
    title: str
    load: Callable[[Proxy, int, Clock], float]
    routes: int = 1
    needs_tls: bool = False
    backend: Backend = Backend.HTTP1

    @property
    def setup(self) -> tuple[int, Backend]:
        """Cases with the same setup share one start of a proxy."""
        return self.routes, self.backend

    def suits(self, kind: type[Proxy]) -> bool:
        return (kind.has_tls or not self.needs_tls) and (kind.to_http2 if self.backend.is_http2 else kind.to_http1)


CASES = {
    "browser": Case("a browser's GET, TLS and HTTP/2", Traffic("browser", "page", "-c32 -m4"), needs_tls=True),
    "grpc": Case("gRPC, a unary call", partial(grpc, method="Unary"), backend=Backend.TONIC),
    "grpc-stream": Case("gRPC, a message and its echo", partial(grpc, method="Stream"), backend=Backend.TONIC),
    "http2-both-sides": Case("an SDK's POST, HTTP/2 on both sides", Traffic("sdk", "receipt", "-c8 -m8", tls=False), backend=Backend.TONIC),
    "http2-to-haproxy": Case("the same, with HAProxy as the backend", Traffic("sdk", "receipt", "-c8 -m8", tls=False), backend=Backend.HAPROXY),
    "browser-256k": Case("a browser's GET of 256 KiB", Traffic("browser", "asset", "-c8 -m2"), needs_tls=True),
    "sdk-post": Case("an SDK's POST, TLS and HTTP/1.1", Traffic("sdk", "receipt", "--h1 -c64"), needs_tls=True),
    "browser-http1": Case("a browser's GET, TLS and HTTP/1.1", Traffic("browser", "page", "--h1 -c64"), needs_tls=True),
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
