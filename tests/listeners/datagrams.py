"""Sends and returns datagrams for the scenarios of UDP routes."""

import socket
import sys


def udp() -> socket.socket:
    own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    own.settimeout(5)
    return own


def echo(port: int) -> None:
    """Returns the sender's port for `who`, and every other datagram unchanged."""
    server = udp()
    server.settimeout(None)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    server.bind(("127.0.0.1", port))
    while True:
        datagram, sender = server.recvfrom(65536)
        server.sendto(str(sender[1]).encode() if datagram == b"who" else datagram, sender)


def ask(port: int, count: int, per_flow: int) -> None:
    """Sends `count` datagrams, 16 at a time, and waits for their responses."""
    for _ in range(count // per_flow // 16):
        clients = [udp() for _ in range(16)]
        for _ in range(per_flow):
            for client in clients:
                client.sendto(b"x" * 100, ("127.0.1.1", port))
            for client in clients:
                client.recv(200)
        for client in clients:
            client.close()


def flood(port: int, count: int) -> None:
    """Sends one datagram from each of `count` addresses, while an established flow must keep its socket."""
    established = udp()
    established.connect(("127.0.1.1", port))

    def who() -> bytes:
        established.send(b"who")
        return established.recv(200)

    first = who()
    for number in range(count):
        if number % 100 == 0 and who() != first:
            sys.exit("the established flow has been replaced")
        with udp() as sender:
            sender.bind((f"127.{10 + (number >> 16)}.{number >> 8 & 255}.{number & 255}", 0))
            sender.sendto(b"x", ("127.0.1.1", port))


def broadcast(port: int) -> None:
    with udp() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        client.sendto(b"x", ("10.79.0.255", port))
        client.recv(200)


NUMBERS = [int(word) for word in sys.argv[2:]]
if sys.argv[1] == "echo":
    echo(*NUMBERS)
elif sys.argv[1] == "ask":
    ask(*NUMBERS)
elif sys.argv[1] == "broadcast":
    broadcast(*NUMBERS)
else:
    flood(*NUMBERS)
