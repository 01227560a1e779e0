"""Opens UDP flows, and connections to a TCP route and the admin API whose responses it never reads."""

import contextlib
import socket
import time

NODE = "127.0.1.1"
kept = []
collector = socket.socket(type=socket.SOCK_DGRAM)
collector.bind(("127.0.0.1", 4002))
for port, path, count in [(9081, "/v1/config", 150), (5000, "/unread", 500)]:
    for number in range(count):
        with contextlib.suppress(OSError):
            kept.append(socket.socket())
            kept[-1].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            kept[-1].bind((f"127.0.5.{1 + number % 8}", 0))
            kept[-1].connect((NODE, port))
            kept[-1].sendall(f"GET {path} HTTP/1.1\r\nHost: {NODE}:{port}\r\n\r\n".encode())
        time.sleep(0.01)
for number in range(20_000):
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind((f"127.0.6.{1 + number % 32}", 0))
        sender.sendto(bytes(1000), (NODE, 5001))
    time.sleep(0.001)
time.sleep(600)
