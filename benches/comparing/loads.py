"""The loads, and the checks that a feature is in effect."""

import base64
import contextlib
import gzip
import json
import os
import select
import statistics
import time
from collections.abc import Callable, Sequence
from http.client import HTTPMessage
from pathlib import Path
from socket import create_connection, socket

from comparing.common import (
    APPLICATION,
    FILES,
    KIB,
    MASK,
    MESSAGE,
    NONE,
    Headers,
    expect,
    masked,
    number,
    run,
)
from comparing.proxies import Proxy

MASKED_FRAME = bytes([0x81, 0x80 | len(MESSAGE)]) + MASK + masked(MESSAGE, MASK)


class Load:
    tls, unit, has_rounds = False, "µs", True
    backend = FILES

    def check(self, proxy: Proxy) -> None:
        """Looks closely at single responses."""

    def measure(self, proxy: Proxy) -> float:
        """Returns the figure of one turn."""
        raise NotImplementedError


class Requests(Load):
    """Sends `count` requests with h2load. `verify` checks that the feature is in effect."""

    def __init__(
        self,
        path: str,
        count: int,
        clients: int = 32,
        protocol: str = "http",
        streams: int = 1,
        headers: Headers = NONE,
        upload: str = "",
        body: bytes = b"",
        units: int = 1,
        verify: "Verify | None" = None,
        paths: Sequence[str] = (),
    ) -> None:
        self.path, self.count, self.clients, self.protocol, self.streams, self.headers = path, count, clients, protocol, streams, headers
        self.upload, self.units, self.verify, self.paths = Path("www", upload) if upload else None, units, verify, paths or [path]
        self.tls, self.backend = protocol != "http", APPLICATION if upload or path == "/events" else FILES
        self.body = b"{}" if upload else body or Path("www", path.split("/")[-1]).read_bytes()

    def check(self, proxy: Proxy) -> None:
        status, headers, body = proxy.request(self.path, self.headers, self.upload.read_bytes() if self.upload else None)
        proxy.size = len(body)
        expect(headers["content-encoding"] == self.headers.get("accept-encoding"), f"the encoding is {headers['content-encoding']}")
        if headers["content-encoding"]:
            body, proxy.name = gzip.decompress(body), f"{proxy.name} (1:{len(self.body) / proxy.size:.2f})"
        expect((status, body) == (200, self.body), f"the response is {status} with {len(body)} bytes: {body[:200]!r}")
        if self.verify:
            expect(self.verify(proxy, self, headers), "the feature is not in effect")
        proxy.write("urls", "".join(f"http{'s' * self.tls}://localhost:{proxy.port}{path}\n" for path in self.paths))

    def measure(self, proxy: Proxy) -> float:
        return proxy.cpu_microseconds(lambda: self.send(proxy)) / self.count / self.units

    def send(self, proxy: Proxy) -> None:
        words: list[object] = ["-m", self.streams] if self.protocol == "http2" else ["--h1"]
        words += ["-d", self.upload] if self.upload else []
        words += [word for name, value in self.headers.items() for word in ("-H", f"{name}: {value}")]
        output = run(
            "h2load", "-n", self.count, "-c", self.clients, "-i", proxy.folder / "urls", "--groups=X25519", "--tls13-ciphers=TLS_AES_128_GCM_SHA256", *words
        )
        expect(f" {self.count} succeeded" in output and f" {self.count} 2xx" in output, output)
        received = number(r"\((\d+)\) data", output) / self.count
        # The size of a compressed body depends on the pieces in which the original arrives.
        expect(abs(received / proxy.size - 1) <= (0.05 if "accept-encoding" in self.headers else 0), f"a response has {received} bytes, not {proxy.size}")
        for line in ["TLSv1.3", "Cipher: TLS_AES_128_GCM_SHA256", "Temp Key: X25519", "protocol: h2" if self.protocol == "http2" else "protocol: http/1.1"]:
            expect(not self.tls or line in output, f"the handshake lacks {line}")


Verify = Callable[[Proxy, Requests, HTTPMessage], object]


def is_hit(proxy: Proxy, load: Requests, headers: HTTPMessage) -> object:
    return headers["x-fetch"] and proxy.request(load.path)[1]["x-fetch"] == headers["x-fetch"]


def needs_credential(proxy: Proxy, load: Requests, _: HTTPMessage) -> object:
    return proxy.request(load.path)[0] == 401


def checks_signature(proxy: Proxy, load: Requests, _: HTTPMessage) -> object:
    return proxy.request(load.path, {"authorization": load.headers["authorization"][:-8] + "A" * 8})[0] == 401


def has_no_other_route(proxy: Proxy, load: Requests, _: HTTPMessage) -> object:
    return proxy.request("/api/v1/unknown/7")[0] == 404


def looks_at_model(proxy: Proxy, load: Requests, _: HTTPMessage) -> object:
    return proxy.request(load.path, load.headers, b'{"model": "small"}')[0] == 404


def runs_script(proxy: Proxy, load: Requests, headers: HTTPMessage) -> object:
    return headers["x-served-by"] == "script" and proxy.request(load.path)[0] == 403


class Logged(Requests):
    def check(self, proxy: Proxy) -> None:
        super().check(proxy)
        proxy.requests = 0

    def send(self, proxy: Proxy) -> None:
        super().send(proxy)
        proxy.requests += self.count
        # This lets the proxy write its buffer.
        time.sleep(0.15)
        lines = (proxy.folder / "access.log").read_bytes().splitlines()
        expect(len(lines) > 0.9 * proxy.requests and int(json.loads(lines[len(lines) // 2])["status"]) == 200, f"the log has {len(lines)} lines")


def receive(connection: socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        expect(part := connection.recv(count - len(data)), "the connection was closed")
        data += part
    return data


def send_request(connection: socket, path: str) -> None:
    connection.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())


def receive_response(connection: socket) -> None:
    data = b""
    while len(data.partition(b"\r\n\r\n")[2]) < KIB:
        expect(part := connection.recv(4 * KIB), "the connection was closed")
        data += part
        expect(data.startswith(b"HTTP/1.1 200"), data[:200])


def open_http1(proxy: Proxy) -> socket:
    send_request(connection := proxy.connect(), "/api/service-0/7")
    receive_response(connection)
    return connection


def open_http2(proxy: Proxy) -> socket:
    data, headers, settings, end_stream, ack, end_headers = 0, 1, 4, 1, 1, 4

    def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload

    connection, received = proxy.connect("h2"), 0
    # GET, the scheme, the path and the authority, in HPACK.
    block = bytes([0x82, 0x87 if proxy.tls else 0x86]) + b"\x04\x03/1k\x01\x09localhost"
    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0) + frame(headers, end_stream | end_headers, 1, block))
    while True:
        head = receive(connection, 9)
        kind, flags, payload = head[3], head[4], receive(connection, int.from_bytes(head[:3], "big"))
        if kind == settings and not flags & ack:
            connection.sendall(frame(settings, ack, 0))
        if kind == data:
            received += len(payload)
        if kind in (data, headers) and flags & end_stream:
            expect(received == KIB, f"the response has {received} bytes")
            return connection


def open_websocket(proxy: Proxy) -> socket:
    connection = proxy.connect()
    connection.sendall(
        b"GET /chat HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n"
        b"sec-websocket-key: %s\r\n\r\n" % base64.b64encode(os.urandom(16))
    )
    head = connection.recv(4 * KIB)
    expect(head.startswith(b"HTTP/1.1 101") and head.endswith(b"\r\n\r\n"), head)
    exchange_messages([connection])
    return connection


def exchange_messages(connections: Sequence[socket]) -> None:
    for connection in connections:
        connection.sendall(MASKED_FRAME)
    for connection in connections:
        expect(receive(connection, 2 + len(MESSAGE))[2:] == MESSAGE, "the echo differs")


class Messages(Load):
    """Sends WebSocket messages. The unit is a message and its echo."""

    def __init__(self, clients: int, each: int) -> None:
        self.backend, self.clients, self.each = APPLICATION, clients, each

    def measure(self, proxy: Proxy) -> float:
        with contextlib.ExitStack() as held:
            connections = [held.enter_context(open_websocket(proxy)) for _ in range(self.clients)]

            def exchange_all() -> None:
                for _ in range(self.each):
                    exchange_messages(connections)

            return proxy.cpu_microseconds(exchange_all) / self.clients / self.each


class Idle(Load):
    """Measures the anonymous memory of a connection that has been silent for three seconds."""

    unit, has_rounds = "KiB", False

    def __init__(self, opener: Callable[[Proxy], socket], count: int = 5000, tls: bool = False) -> None:
        self.opener, self.count, self.tls, self.backend = opener, count, tls, APPLICATION if opener is open_websocket else FILES

    def measure(self, proxy: Proxy) -> float:
        with contextlib.ExitStack() as held:
            for _ in range(20):
                held.enter_context(self.opener(proxy))
            before = proxy.anonymous_kib()
            for _ in range(self.count):
                held.enter_context(self.opener(proxy))
            time.sleep(3)
            expect(len(os.listdir(f"/proc/{proxy.process.pid}/fd")) > self.count, "idle connections were closed")
            return (proxy.anonymous_kib() - before) / self.count


class Changes(Load):
    """Sends 2,000 requests and 20 new routes in a second. A slow response does not delay the next request, which takes another connection."""

    unit = "µs at p99"

    def __init__(self) -> None:
        self.backend, self.turns = FILES, 0

    def measure(self, proxy: Proxy) -> float:
        self.turns += 1
        sent_at: dict[socket, float] = {}
        latencies: list[float] = []
        sent = 0
        with contextlib.ExitStack() as held:
            free = [held.enter_context(open_http1(proxy)) for _ in range(200)]
            start = time.perf_counter()
            while sent < 2000 or sent_at:
                wait = start + sent / 2000 - time.perf_counter() if sent < 2000 and free else 5
                ready = select.select(list(sent_at), [], [], max(0, wait))[0]
                expect(ready or wait < 5, "a response is missing")
                for connection in ready:
                    receive_response(connection)
                    latencies.append(time.perf_counter() - sent_at.pop(connection))
                    free.append(connection)
                if wait > 0:
                    continue
                if sent % 100 == 50:
                    name = f"new-{self.turns}-{sent}"
                    held.enter_context(create_connection(("127.0.0.1", proxy.admin))).sendall(proxy.change(name).encode())
                sent_at[connection := free.pop()] = time.perf_counter()
                send_request(connection, f"/api/service-{sent * 5}/7")
                sent += 1
            time.sleep(0.2)
            expect(proxy.request(f"/api/{name}/7")[0] == 200 and proxy.request("/api/v1/unknown/7")[0] == 404, "the new route is not in effect")
        return statistics.quantiles(latencies, n=100)[98] * 1e6
