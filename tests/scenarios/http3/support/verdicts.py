"""Sends each request stream in the JSON list on standard input with aioquic, and prints how it ends.

Usage: verdicts.py ADDRESS PORT. A test of the proxy calls this with its malformed requests."""

import asyncio
import json
import ssl
import sys

from aioquic.asyncio import QuicConnectionProtocol
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, StreamReset


class Client(QuicConnectionProtocol):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.http, self.verdicts = H3Connection(self._quic), asyncio.Queue()

    def quic_event_received(self, event):
        if isinstance(event, (StreamReset, ConnectionTerminated)):
            self.verdicts.put_nowait(f"{'Reset' if isinstance(event, StreamReset) else 'GoAway'}({event.error_code})")
        for received in self.http.handle_event(event):
            if isinstance(received, HeadersReceived):
                self.verdicts.put_nowait(f"Status({dict(received.headers)[b':status'].decode()})")

    async def send(self, data):
        self._quic.send_stream_data(self._quic.get_next_available_stream_id(), data, end_stream=True)
        self.transmit()
        return await asyncio.wait_for(self.verdicts.get(), 10)


async def main():
    settings = QuicConfiguration(alpn_protocols=["h3"], server_name="a.example", verify_mode=ssl.CERT_NONE)
    for stream in json.load(sys.stdin):
        # aioquic's `connect` binds a wildcard address, which can take the UDP port of another test's gateway.
        transport, client = await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: Client(QuicConnection(configuration=settings)), local_addr=("127.0.0.1", 0)
        )
        client.connect((sys.argv[1], int(sys.argv[2])))
        await client.wait_connected()
        print(await client.send(bytes(stream)))
        client.close()
        await client.wait_closed()
        transport.close()


asyncio.run(main())
