#!/usr/bin/env -S python3 -B
"""Prints the memory of an HTTP/2 connection over TLS that is idle after one request, next to HAProxy.

Needs haproxy, openssl and raftgate-load in PATH. Usage: benches/idle.py PROGRAM...
"""

import resource
import socket
import ssl
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from peers.loads import PATH
from peers.processes import LOAD_CORE, LOAD_PROGRAM, PROXY_CORE, BenchmarkError, running
from peers.proxies import Haproxy, Proxy, Raftgate, create_certificates
from ports import reserve_ports

CONNECTIONS = 2000
WARM_UP_CONNECTIONS = 200
HOST = "ecdsa.test"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, ACK, END_HEADERS = 1, 1, 4
# The entry of `:status: 200` in HPACK's static table.
STATUS_OK = 0x88


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def connect(context: ssl.SSLContext, port: int) -> ssl.SSLSocket:
    """Returns a connection that has completed one GET."""
    plain = socket.create_connection(("127.0.0.1", port), timeout=10)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = context.wrap_socket(plain, server_hostname=HOST)
    # `:method: GET` and `:scheme: https` by their index, then `:path` and `:authority` as literals.
    block = bytes([0x82, 0x87, 4, len(PATH)]) + PATH.encode() + bytes([1, len(HOST)]) + HOST.encode()
    connection.sendall(PREFACE + frame(SETTINGS, 0, 0) + frame(HEADERS, END_STREAM | END_HEADERS, 1, block))
    with connection.makefile("rb") as reader:
        while len(header := reader.read(9)) == 9:
            kind, flags, payload = header[3], header[4], reader.read(int.from_bytes(header[:3]))
            if kind == SETTINGS and not flags & ACK:
                connection.sendall(frame(SETTINGS, ACK, 0))
            elif kind == HEADERS and payload[0] != STATUS_OK:
                break
            elif kind == DATA and flags & END_STREAM:
                return connection
    raise BenchmarkError("the proxy did not respond with 200")


def measure(proxy: Proxy) -> float:
    """Returns the KiB per connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    with running(proxy.configure(), PROXY_CORE, proxy.directory) as process, ExitStack() as connections:
        proxy.complete(process)
        process.await_ok(proxy.port, PATH)
        memory = []
        for count in WARM_UP_CONNECTIONS, CONNECTIONS:
            for _ in range(count):
                connections.enter_context(connect(context, proxy.tls_port))
            time.sleep(2)
            memory.append(process.memory_mib())
        return (memory[1] - memory[0]) * 1024 / CONNECTIONS


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    builds: list[type[Proxy]] = [type("Build", (Raftgate,), {"program": str(Path(program).absolute())}) for program in sys.argv[1:]]
    builds.append(Haproxy)
    [port] = reserve_ports(1)
    with tempfile.TemporaryDirectory() as work, running([LOAD_PROGRAM, "backend", port], LOAD_CORE, Path(work)) as backend:
        backend.await_ok(port, "/")
        create_certificates(Path(work))
        for kind in builds:
            with tempfile.TemporaryDirectory(dir=work) as directory:
                print(f"{kind.program}: {measure(kind(Path(directory), port, 1)):.1f} KiB")


if __name__ == "__main__":
    try:
        main()
    except (BenchmarkError, KeyboardInterrupt) as error:
        sys.exit(str(error) or "interrupted")
