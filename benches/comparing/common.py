"""The constants and checks that the backends, the proxies and the loads share."""

import contextlib
import json
import re
import socket
import subprocess
import time
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from ports import reserve_ports

Json = Mapping[str, object]
Headers = Mapping[str, str]
NONE: Mapping[str, Any] = MappingProxyType({})
FILES, AUTH, APPLICATION = reserve_ports(3)
KIB, MIB = 1024, 1024 * 1024
STREAM_MODULE = "/usr/lib/nginx/modules/ngx_stream_module.so"
ISSUER = "https://login.test"
EVENT = (
    b"data: %s\n\n"
    % json.dumps(
        {
            "id": "chatcmpl-7f3a91c2b20e44d0",
            "object": "chat.completion.chunk",
            "created": 1800000000,
            "model": "large",
            "choices": [{"index": 0, "delta": {"content": " word"}, "finish_reason": None}],
        }
    ).encode()
)
EVENTS_PER_STREAM, EVENT_INTERVAL = 16, 0.02
MESSAGE, MASK = b"m" * 100, b"\x11\x22\x33\x44"


class Wrong(Exception):
    """A proxy did not do the work of its case."""


def expect(condition: object, message: object) -> None:
    if not condition:
        raise Wrong(message)


def run(*words: object) -> str:
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=120, check=False)
    expect(done.returncode == 0, f"{words[0]} failed: {done.stdout}{done.stderr}")
    return done.stdout


def await_port(port: int) -> None:
    for _ in range(600):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    raise Wrong(f"nothing listens on port {port}")


def masked(data: bytes, mask: bytes) -> bytes:
    return bytes(byte ^ mask[index % 4] for index, byte in enumerate(data))


def number(pattern: str, text: str) -> int:
    found = re.search(pattern, text)
    if not found:
        raise Wrong(f"{pattern} is not in {text}")
    return int(found[1])
