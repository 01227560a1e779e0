"""The backends and their files. nginx serves files, and `Application` does what nginx cannot."""

import asyncio
import base64
import hashlib
import json
import os
import random
import re
import shlex
import subprocess
import time
from pathlib import Path

from comparing.common import (
    APPLICATION,
    AUTH,
    EVENT,
    EVENT_INTERVAL,
    EVENTS_PER_STREAM,
    FILES,
    ISSUER,
    KIB,
    MESSAGE,
    MIB,
    Json,
    masked,
    run,
)


class Application(asyncio.BufferedProtocol):
    """Responds to a POST only after its whole body, sends events at the pace of a language model, and echoes WebSocket messages."""

    buffer = memoryview(bytearray(MIB))

    unread = b""
    body_left = 0
    is_websocket = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.buffer

    def buffer_updated(self, count: int) -> None:
        if self.body_left:
            return self.take_body(count)
        self.unread += self.buffer[:count]
        if self.is_websocket:
            return self.echo()
        if b"\r\n\r\n" not in self.unread:
            return
        head, body = self.unread.split(b"\r\n\r\n", 1)
        self.unread = b""
        if length := re.search(rb"(?i)\r\ncontent-length: ([1-9]\d*)", head):
            self.body_left = int(length[1])
            self.take_body(len(body))
        elif key := re.search(rb"(?i)\r\nsec-websocket-key: (\S+)", head):
            self.is_websocket = True
            accept = base64.b64encode(hashlib.sha1(key[1] + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest())
            self.transport.write(b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-accept: %s\r\n\r\n" % accept)
        elif head.startswith(b"GET /events "):
            self.transport.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
            asyncio.get_running_loop().call_later(random.random() * EVENT_INTERVAL, self.send_event, EVENTS_PER_STREAM)
        else:
            self.transport.write(b"HTTP/1.1 411 Length Required\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    def take_body(self, count: int) -> None:
        self.body_left -= count
        if not self.body_left:
            self.transport.write(b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{}")

    def send_event(self, left: int) -> None:
        self.transport.write(b"%x\r\n%s\r\n" % (len(EVENT), EVENT) if left else b"0\r\n\r\n")
        if left:
            asyncio.get_running_loop().call_later(EVENT_INTERVAL, self.send_event, left - 1)

    def echo(self) -> None:
        if len(self.unread) == 6 + len(MESSAGE):
            self.transport.write(bytes([0x81, len(MESSAGE)]) + masked(self.unread[6:], self.unread[2:6]))
            self.unread = b""


def serve_application() -> None:
    loop = asyncio.new_event_loop()
    loop.run_until_complete(loop.create_server(Application, "127.0.0.1", APPLICATION, backlog=4096))
    loop.run_forever()


def start_files() -> subprocess.Popen[bytes]:
    Path("files.conf").write_text(f"""daemon off; master_process off; pid files.pid; events {{ worker_connections 4096; }}
http {{ access_log off; keepalive_requests 100000000; sendfile on; open_file_cache max=10; default_type application/json; root {Path.cwd()}/www;
 server {{ listen 127.0.0.1:{FILES} backlog=4096; location /api/ {{ rewrite ^ /1k break; }}
  location /cached/ {{ rewrite ^/cached(.*) $1 break; add_header Cache-Control "public, max-age=3600"; add_header X-Fetch $request_id; }}
  location /tenant {{ if ($http_x_tenant != acme) {{ return 400; }} rewrite ^ /1k break; }} }}
 server {{ listen 127.0.0.1:{AUTH}; if ($http_authorization = "") {{ return 401; }} return 200 ""; }} }}""")
    return subprocess.Popen(["nginx", "-p", Path.cwd(), "-c", "files.conf"])


def write_files() -> tuple[str, Json]:
    """Writes the bodies, a certificate and a signing key. Returns a token, and the public key as a JWKS."""
    draw = random.Random(1)
    words = ["".join(draw.choices("etaoinshrdlucmfw", k=draw.randint(2, 9))) for _ in range(400)]

    def text(count: int) -> str:
        return " ".join(draw.choices(words, k=count))

    def order() -> Json:
        return {
            "id": f"{draw.getrandbits(64):016x}",
            "createdAt": f"2027-01-{draw.randint(1, 28):02}T{draw.randint(0, 23):02}:{draw.randint(0, 59):02}:00Z",
            "status": draw.choice(["paid", "shipped", "returned"]),
            "customer": {"name": text(2), "email": f"{text(1)}@shop.test"},
            "items": [{"sku": draw.randint(10000, 99999), "title": text(3), "price": draw.randint(100, 20000) / 100} for _ in range(2)],
        }

    # As in the requests of common SDKs, the model comes after the messages.
    chat = {"messages": [{"role": "user", "content": f'{text(75)}\n"{text(75)}"'} for _ in range(102)], "model": "large"}
    os.mkdir("www")
    for name, size in {"1k": KIB, "4k": 4 * KIB, "64k": 64 * KIB, "1m": MIB, "20m": 20 * MIB}.items():
        Path("www", name).write_bytes(draw.randbytes(size))
    Path("www/orders").write_text(json.dumps([order() for _ in range(102)], separators=(",", ":")))
    Path("www/chat").write_text(json.dumps(chat))

    run(
        *shlex.split(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout c.pem.key -out c.pem"
        )
    )
    run(*shlex.split("openssl genrsa -out signing.pem 2048"))
    run(*shlex.split("openssl rsa -in signing.pem -pubout -out public.pem"))
    modulus = bytes.fromhex(run(*shlex.split("openssl rsa -in signing.pem -noout -modulus")).split("=")[1])

    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    signed = ".".join(
        encoded(json.dumps(part).encode())
        for part in [{"alg": "RS256", "kid": "k", "typ": "JWT"}, {"iss": ISSUER, "aud": "orders", "sub": "ada", "exp": int(time.time()) + 7200}]
    )
    Path("signed").write_text(signed)
    run(*shlex.split("openssl dgst -sha256 -sign signing.pem -out signature signed"))
    return f"{signed}.{encoded(Path('signature').read_bytes())}", {"keys": [{"kty": "RSA", "alg": "RS256", "kid": "k", "n": encoded(modulus), "e": "AQAB"}]}
