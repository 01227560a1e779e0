"""Ports that no other process can take."""

import socket

_reserved: list[socket.socket] = []


def reserve_ports(count: int) -> list[int]:
    """Reserves ports of 127.0.0.1 until this process ends. Servers that set SO_REUSEADDR can listen on them."""
    sockets = [socket.socket() for _ in range(count)]
    for reserved in sockets:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        # For servers with one socket per worker. Before the bind, it would allow a port that is in use.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    _reserved.extend(sockets)
    return [reserved.getsockname()[1] for reserved in sockets]
