"""A minimal HTTP/1.1 client and backend, which leave the cores to the nodes. The client never retries."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

# These times are in seconds. An idle connection is dropped before the server can close it.
TIMEOUT = 35
IDLE_MAX = 4


class RequestError(Exception):
    """A request without a response, or with an unexpected status."""


class Response(NamedTuple):
    status: int
    body: bytes


class Connection(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    last_used: float = 0


class Client:
    """A pool of keep-alive connections to one address."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.address = f"{host}:{port}"
        self.idle: list[Connection] = []

    async def send(self, method: str, path: str, document: object = None, headers: str = "") -> Response:
        """Sends a request with an optional JSON body. Each line of `headers` must end with CRLF."""
        body = b"" if document is None else json.dumps(document).encode()
        if body:
            headers += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        request = f"{method} {path} HTTP/1.1\r\nHost: {self.address}\r\n{headers}\r\n".encode() + body
        try:
            async with asyncio.timeout(TIMEOUT):
                return await self._exchange(request)
        except (OSError, EOFError) as error:
            raise RequestError(f"{method} {self.address}{path}: {error!r}") from error

    async def call(self, method: str, path: str, document: object = None) -> Any:
        """Sends a request that must succeed, and returns the JSON of its response."""
        status, body = await self.send(method, path, document)
        if status >= 300:
            raise RequestError(f"{method} {self.address}{path}: {status} {body[:400].decode(errors='replace')}")
        return json.loads(body)

    async def responds(self, path: str, status: int) -> bool:
        """Returns true if a GET receives this status."""
        try:
            return (await self.send("GET", path)).status == status
        except RequestError:
            return False

    def close(self) -> None:
        """Closes the idle connections."""
        while self.idle:
            self.idle.pop().writer.close()

    async def _exchange(self, request: bytes) -> Response:
        if self.idle and time.monotonic() - self.idle[-1].last_used > IDLE_MAX:
            self.close()
        reader, writer, _ = self.idle.pop() if self.idle else await self._connect()
        is_reusable = False
        try:
            writer.write(request)
            headers = (await reader.readuntil(b"\r\n\r\n")).lower()
            body = await read_body(reader, headers)
            is_reusable = b"\r\nconnection: close" not in headers
            return Response(int(headers[9:12]), body)
        finally:
            if is_reusable:
                self.idle.append(Connection(reader, writer, time.monotonic()))
            else:
                writer.close()

    async def _connect(self) -> Connection:
        return Connection(*await asyncio.open_connection(self.host, self.port))


async def read_body(reader: asyncio.StreamReader, headers: bytes) -> bytes:
    """Reads the body of a response, whose headers are in lower case."""
    if b"\r\ntransfer-encoding: chunked" in headers:
        chunks = []
        while size := int(await reader.readuntil(b"\r\n"), 16):
            chunks.append((await reader.readexactly(size + 2))[:-2])
        # etcd's error responses have trailers.
        while await reader.readuntil(b"\r\n") != b"\r\n":
            pass
        return b"".join(chunks)
    length = headers.partition(b"\r\ncontent-length:")[2].partition(b"\r\n")[0]
    return await reader.readexactly(int(length or 0))


async def serve_backend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Responds to every request of one connection with 204."""
    with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
        while True:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")


async def ticks(rate: float, seconds: float) -> AsyncIterator[int]:
    """Counts at `rate` per second. After a delay it does not catch up, so the rate is never exceeded for long."""
    due = time.monotonic()
    end = due + seconds
    count = 0
    while due < end:
        await asyncio.sleep(due - time.monotonic())
        yield count
        count += 1
        due = max(due + 1 / rate, time.monotonic())
