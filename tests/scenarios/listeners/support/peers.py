"""Servers and clients for the scenarios.

Port 4000 serves HTTP and WebSocket handshakes. Ports 4001 and 4002 send their name and then echo, and 4003 and 4004
do the same over TLS. Port 4005 only echoes.
"""

import asyncio
import base64
import collections
import hashlib
import resource
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

GATEWAY = "127.0.1.1"
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


async def echo(reader, writer, greeting=b""):
    writer.write(greeting)
    try:
        while data := await reader.read(1 << 18):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    writer.close()


async def web(reader, writer):
    """Responds with the request's headers."""
    try:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            if b"websocket" in head:
                key = head.split(b"ey: ")[1].split()[0] + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
                accept = base64.b64encode(hashlib.sha1(key).digest())
                switch = b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n"
                return await echo(reader, writer, switch % accept)
            if b"/slow" in head:
                await asyncio.sleep(1)
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(head), head))
    except (OSError, EOFError):
        writer.close()


def serve():
    async def run():
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("certs/node1.pem", "certs/node1-key.pem")
        for port, name in [(4001, b"one\n"), (4002, b"two\n"), (4003, b"three\n"), (4004, b"four\n"), (4005, b"")]:
            context = tls if port in (4003, 4004) else None
            await asyncio.start_server(lambda r, w, name=name: echo(r, w, name), "127.0.0.1", port, ssl=context)
        await (await asyncio.start_server(web, "127.0.0.1", 4000)).serve_forever()

    asyncio.run(run())


def context():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    return tls


def connect(port, host=""):
    client = socket.create_connection((GATEWAY, int(port)), timeout=15)
    return context().wrap_socket(client, server_hostname=host) if host else client


def greeting(port, host=""):
    """Returns the name of the backend that a connection reaches."""
    try:
        with connect(port, host) as client:
            return client.recv(100).decode().strip() or "closed"
    except (ssl.SSLError, ConnectionResetError):
        return "closed"


def shares(port, count):
    """Returns each backend's share of the connections, in tenths."""
    counts = collections.Counter(greeting(port) for _ in range(int(count)))
    return " ".join(f"{name}={round(10 * number / int(count))}" for name, number in sorted(counts.items()))


def hold(port, host=""):
    """Echoes on one connection until it ends or the file `stop` exists."""
    with connect(port, host) as client:
        client.recv(100)
        Path("holding").touch()
        while not Path("stop").exists():
            try:
                client.sendall(b"x")
                if client.recv(1) != b"x":
                    return "closed"
            except (ssl.SSLError, ConnectionError):
                return "closed"
            time.sleep(0.02)
    return "survived"


def client_hello(host):
    outgoing = ssl.MemoryBIO()
    try:
        context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=host).do_handshake()
    except ssl.SSLWantReadError:
        return outgoing.read()


def records(*parts):
    return b"".join(b"\x16\x03\x01" + len(part).to_bytes(2, "big") + part for part in parts)


def hello(port, host, form):
    """Sends a ClientHello to an echoing backend."""
    message = client_hello(host)[5:]
    sent = {
        "bytes": records(message),
        "records": records(message[:40], message[40:]),
        "followed": records(message) + b"\x17\x03\x03\x23\x28" + bytes(9000),
        "slow": records(message)[:-1],
        "huge": records(b"\x01\x00\xa0\x00" + bytes(16000), bytes(1000)),
    }[form]
    with connect(port) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for part in [sent[at : at + 1] for at in range(len(sent))] if form == "bytes" else [sent]:
            client.sendall(part)
            time.sleep(0.001)
        received = client.makefile("rb").read(len(sent))
    return "unchanged" if received == sent else "closed"


def transfer(port, mebibytes):
    """Sends data through an echoing backend, closes its own side, and compares the checksums."""
    sent, received = hashlib.sha1(), hashlib.sha1()
    block = bytes(range(251)) * 4200
    with connect(port) as client:

        def send():
            for number in range(int(mebibytes)):
                part = memoryview(block)[number % 251 :][: 1 << 20]
                sent.update(part)
                client.sendall(part)
            client.shutdown(socket.SHUT_WR)

        threading.Thread(target=send).start()
        while data := client.recv(1 << 20):
            received.update(data)
    return "equal" if sent.digest() == received.digest() else "different"


def idle(port, pid, kind):
    """Returns the bytes of memory for each of 2,000 connections that were busy and are now idle."""

    def memory():
        time.sleep(2.5)
        return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024

    def opened():
        client = connect(port)
        client.sendall(UPGRADE if kind == "websocket" else b"")
        assert client.recv(1000).startswith((b"HTTP/1.1 101", b"one"))
        client.sendall(bytes(20000))
        assert len(client.makefile("rb").read(20000)) == 20000
        return client

    clients = [opened() for _ in range(20)]
    before = memory()
    clients += [opened() for _ in range(2000)]
    return (memory() - before) // 2000


resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
print(globals()[sys.argv[1]](*sys.argv[2:]))
