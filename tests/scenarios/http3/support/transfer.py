"""Downloads some mebibytes with aioquic, uploads them with a trailer, and prints the response with its trailer.

Usage: transfer.py MEBIBYTES"""

import asyncio
import sys

from aioquic.asyncio import QuicConnectionProtocol, connect
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived
from aioquic.quic.configuration import QuicConfiguration


class Client(QuicConnectionProtocol):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.http, self.events = H3Connection(self._quic), asyncio.Queue()

    def quic_event_received(self, event):
        for received in self.http.handle_event(event):
            self.events.put_nowait(received)

    async def request(self, path, body=None):
        """Returns the body, and all headers and trailers."""
        stream = self._quic.get_next_available_stream_id()
        head = [(b":method", b"POST" if body else b"GET"), (b":scheme", b"https"), (b":authority", b"a.test"), (b":path", path.encode())]
        self.http.send_headers(stream, [*head, (b"trailer", b"x-sent")], end_stream=not body)
        if body:
            self.http.send_data(stream, body, end_stream=False)
            self.http.send_headers(stream, [(b"x-sent", b"yes")], end_stream=True)
        self.transmit()
        parts, headers = [], {}
        while True:
            event = await asyncio.wait_for(self.events.get(), 120)
            if isinstance(event, DataReceived):
                parts.append(event.data)
            else:
                headers |= dict(event.headers)
            if event.stream_ended:
                return b"".join(parts), headers


async def main():
    settings = QuicConfiguration(alpn_protocols=["h3"], server_name="a.test", cafile="a.pem")
    async with connect("127.0.1.1", 443, configuration=settings, create_protocol=Client) as client:
        assert (await client.request("/"))[0] == b"3 raftgate"
        body, _ = await client.request(f"/download/{sys.argv[1]}")
        digest, headers = await client.request("/upload", body)
        print(digest.decode(), headers[b"x-received"].decode())


asyncio.run(main())
