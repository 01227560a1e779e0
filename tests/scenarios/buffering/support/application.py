"""A WSGI application. It returns a POST's length and checksum, and MIB mebibytes for /down/MIB."""

import random
import zlib

BLOCK = random.Random(1).randbytes(1 << 20)


def blocks(count):
    """Returns distinct blocks, so that a wrong order changes the checksum."""
    return (number.to_bytes(4) + BLOCK[4:] for number in range(count))


def summary(pieces):
    length, checksum = 0, 0
    for piece in pieces:
        length, checksum = length + len(piece), zlib.crc32(piece, checksum)
    return f"{length} {checksum}"


def wsgi(environ, start_response):
    path = environ["PATH_INFO"]
    if path.startswith("/down/"):
        count = int(path.split("/")[2])
        start_response("200 OK", [("Content-Length", str(count << 20))])
        return blocks(count)
    start_response("200 OK", [])
    return [summary(iter(lambda: environ["wsgi.input"].read(1 << 20), b"")).encode()]
