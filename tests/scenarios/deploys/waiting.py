"""10,000 requests from one address wait for 20 s on one node, and a further one is refused."""

import asyncio
import pathlib
import resource
import statistics
import time

from rig import admin, fetch, nodes, run, service, start_cluster, until

COUNT = 10_000


def resident_mib():
    return int(pathlib.Path(f"/proc/{nodes[1].pid}/statm").read_text().split()[1]) / 256


async def send(number):
    reader, writer = await asyncio.open_connection("127.0.1.1", 8081)
    writer.write(b"POST /%d HTTP/1.1\r\nHost: shop\r\nContent-Length: 2\r\n\r\nhi" % number)
    return reader, writer


async def median_millis():
    times = []
    for _ in range(200):
        started = time.monotonic()
        assert (await fetch("http://127.0.1.1:8081/", headers={"Host": "other"}))[0] == 200
        times.append(1000 * (time.monotonic() - started))
    return statistics.median(times)


async def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    await start_cluster()
    await service("shop", 9100, waitForEndpoint="1m")
    await service("other", 9101)
    await run("endpoint drain shop")
    millis_before, mib_before = await median_millis(), resident_mib()
    connections = [await send(number) for number in range(COUNT)]

    async def all_wait():
        return (await admin("/v1/services/shop/endpoints"))["waiting"] == COUNT

    await until("all requests wait", all_wait)
    end = time.monotonic() + 20
    reader, _writer = await send(COUNT)
    refusal = await reader.readuntil(b"\r\n\r\n")
    assert b" 503 " in refusal and b"retry-after" in refusal.lower(), refusal
    millis = await median_millis()
    await asyncio.sleep(end - time.monotonic())
    mib = resident_mib() - mib_before
    assert await all_wait()
    await run("endpoint resume shop")
    started = time.monotonic()
    statuses = [await reader.readline() for reader, _ in connections]
    assert set(statuses) == {b"HTTP/1.1 200 OK\r\n"}, set(statuses)
    print(f"result: {COUNT} requests waited in {mib:.0f} MiB, and were served within {time.monotonic() - started:.0f} s")
    print(f"result: another service took {millis_before:.1f} ms before, and {millis:.1f} ms meanwhile")
    assert mib < 400


asyncio.run(main())
