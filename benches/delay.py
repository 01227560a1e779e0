#!/usr/bin/env python3
"""Times 4 MB over a link with a round trip of 200 ms, next to Caddy, as the best of five. Needs root, caddy, curl, gtlsclient and openssl.

Usage: benches/delay.py PROGRAM

A TUN device reflects the packets for FAR after a delay, so a connection to FAR reaches this machine itself."""

import asyncio
import fcntl
import json
import os
import pathlib
import struct
import subprocess
import sys
import tempfile
import time

FAR, ONE_WAY_SECONDS, BODY = "10.77.0.2", 0.1, bytes(4_000_000)
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
NODE = """node_id = 1
data_dir = "data"
cluster.peer_address = "127.0.0.1:7081"
cluster.initial_members.1 = "127.0.0.1:7081"
admin.address = "127.0.0.1:9081"
[[listener]]
address = "0.0.0.0:8441"
tls = true
http3 = true
"""
CADDY = f"""{{\n admin off\n auto_https off\n servers :9002 {{\n protocols h1 h2c\n }}\n}}
:9002 {{\n file_server\n}}
:8442 {{\n tls cert.pem key.pem\n reverse_proxy /body h2c://{FAR}:9002\n reverse_proxy 127.0.0.1:9001\n}}"""
CURL = "curl -fsSk --noproxy '*' -H Expect: -o /dev/null"
LOADS = {
    "HTTP/1.1 upload": f"{CURL} --http1.1 --connect-to ::{FAR}: --data-binary @body https://localhost:PORT/",
    "HTTP/2 upload": f"{CURL} --http2 --connect-to ::{FAR}: --data-binary @body https://localhost:PORT/",
    "HTTP/3 upload": f"gtlsclient --exit-on-all-streams-close --no-quic-dump -m POST -d body {FAR} PORT https://localhost/ 2>&1 | grep -q 'status: 200'",
    "download from an HTTP/2 backend": f"{CURL} https://localhost:PORT/body",
}


async def shell(command: str) -> float:
    """Returns the seconds that a command takes."""
    start = time.monotonic()
    process = await asyncio.create_subprocess_shell(command, stdout=subprocess.DEVNULL)
    if await asyncio.wait_for(process.wait(), 60):
        raise SystemExit(f"failed: {command}")
    return time.monotonic() - start


def reflect(device: int) -> None:
    """Swaps the addresses of a packet, which keeps its checksums."""
    packet = os.read(device, 65536)
    asyncio.get_running_loop().call_later(ONE_WAY_SECONDS, os.write, device, packet[:12] + packet[16:20] + packet[12:16] + packet[20:])


async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    await reader.readexactly(len(BODY))
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    writer.close()


async def measure(program: str) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", TUN_WITHOUT_HEADER))
    asyncio.get_running_loop().add_reader(device, reflect, device)
    await shell("ip link set lo up && ip address add 10.77.0.1/24 dev far && ip link set far txqueuelen 10000 up")
    await shell("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout key.pem -out cert.pem 2>&1")
    far = {"kind": "Service", "name": "far", "spec": {"protocol": "h2c", "endpoints": [f"{FAR}:9002"]}}
    for name, text in {"node.toml": NODE, "Caddyfile": CADDY, "far.json": json.dumps(far), "body": BODY.decode()}.items():
        pathlib.Path(name).write_text(text)
    await asyncio.start_server(receive, "127.0.0.1", 9001)
    await shell(f"{program} serve --config node.toml 2>node.log & HOME=. caddy run 2>caddy.log &")
    for url in ("9081/readyz/control", "9002/body"):
        await shell(f"{CURL} --retry 9 --retry-all-errors 127.0.0.1:{url} 2>&1")
    for command in ("apply -f far.json", "route set far --path /body --to far", "route set near --to 127.0.0.1:9001", "certificate set a --cert cert.pem --key key.pem"):
        await shell(f"{program} {command}")
    for name, command in LOADS.items():
        own, peer = [min([await shell(command.replace("PORT", port)) for _ in range(5)]) for port in ("8441", "8442")]
        print(f"{name}: {own:.2f} s, Caddy {peer:.2f} s, ratio {own / peer:.2f}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    # All programs end with the first process of the namespace.
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--fork", "--kill-child", sys.executable, *sys.argv])
    path = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        asyncio.run(measure(path))
