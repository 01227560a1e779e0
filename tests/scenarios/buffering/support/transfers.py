"""Runs uploads and downloads at the same time, from 20 addresses, and checks their checksums.

Usage: transfers.py HOST COUNT MIB. Each transfer pauses halfway, until the file `go` exists.
"""

import concurrent.futures
import http.client
import pathlib
import sys
import time

from application import blocks, summary

HOST, COUNT, MIB = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
EXPECTED = summary(blocks(MIB))


def pausing(pieces):
    for number, piece in enumerate(pieces):
        if number == MIB // 2:
            print("paused", flush=True)
            while not pathlib.Path("go").exists():
                time.sleep(0.1)
        yield piece


def transfer(number):
    connection = http.client.HTTPConnection(HOST, 8081, timeout=600, source_address=(f"127.0.2.{number % 20 + 1}", 0))
    if number % 2:
        connection.request("GET", f"/down/{MIB}")
        response = connection.getresponse()
        return summary(pausing(iter(lambda: response.read(1 << 20), b"")))
    connection.request("POST", "/", pausing(blocks(MIB)), {"Content-Length": MIB << 20} if number % 4 else {})
    return connection.getresponse().read().decode()


with concurrent.futures.ThreadPoolExecutor(COUNT) as pool:
    results = list(pool.map(transfer, range(COUNT)))
assert results == [EXPECTED] * COUNT, results
