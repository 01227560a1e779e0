"""Sends and returns datagrams for the scenarios of UDP routes."""

import socket
import sys
import time


def udp() -> socket.socket:
    own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    own.settimeout(5)
    return own


def echo(port: int, network: int = 0) -> None:
    """Returns the sender's port for `who`, and every other datagram unchanged. It listens on 127.0.`network`.1."""
    server = udp()
    server.settimeout(None)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    server.bind((f"127.0.{network}.1", port))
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


def largest(port: int, network: int) -> None:
    """Sends the largest datagram from 127.0.`network`.1, and expects it back."""
    with udp() as sender:
        sender.bind((f"127.0.{network}.1", 0))
        sender.sendto(bytes(65507), ("127.0.1.1", port))
        assert sender.recv(65536) == bytes(65507)


def overrun(port: int) -> None:
    """Sends 2.4 MB in one flow, at up to 50 Mbit/s."""
    with udp() as sender:
        for _ in range(2000):
            sender.sendto(bytes(1200), ("127.0.1.1", port))
            time.sleep(0.0002)


def broadcast(port: int) -> None:
    with udp() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        client.sendto(b"x", ("10.79.0.255", port))
        client.recv(200)


NUMBERS = [int(word) for word in sys.argv[2:]]
{command.__name__: command for command in (echo, ask, flood, largest, overrun, broadcast)}[sys.argv[1]](*NUMBERS)
