"""gunicorn with two sync workers gets a surge, and then one customer's slow calls, through three nodes."""

import asyncio
import itertools
import os
import pathlib
import re
import sys
import time

from rig import aiohttp, fetch, run, start_cluster, until

APPLICATION = """
import time
def application(environ, start_response):
    time.sleep(3 if environ["PATH_INFO"] == "/report" else 0.4)
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
"""
GUIDE = pathlib.Path(os.environ["TOP"], "docs/guides/overload.md").read_text()
nodes = itertools.cycle((1, 2, 3))


def key(consumer):
    return f"Zr8sLq2vXw9pKd4nTy7b-{consumer}"


async def apply(text):
    pathlib.Path("change.yaml").write_text(text)
    await run("apply --wait -f change.yaml")


async def call(consumer, path="/", patience=3):
    """Returns the status, or 0 for a timeout, and the seconds."""
    started = time.monotonic()
    url, headers = f"http://127.0.1.{next(nodes)}:8081{path}", {"X-API-Key": key(consumer)}
    try:
        async with aiohttp.request("GET", url, headers=headers, timeout=aiohttp.ClientTimeout(patience)) as response:
            return response.status, time.monotonic() - started
    except TimeoutError:
        return 0, patience


async def start_calls(consumers, rate, seconds):
    calls = []
    for consumer in itertools.islice(itertools.cycle(consumers), int(rate * seconds)):
        calls.append(asyncio.create_task(call(consumer)))
        await asyncio.sleep(1 / rate)
    return calls


async def main():
    await start_cluster()
    pathlib.Path("shop.py").write_text(APPLICATION)
    environment = {**os.environ, "PYTHONPATH": os.environ["TOOLS"] + "/deploys"}
    await asyncio.create_subprocess_exec(sys.executable, "-m", "gunicorn", "-w", "2", "-b", "127.0.0.1:9100", "shop:application", env=environment)

    async def responds():
        return (await fetch("http://127.0.0.1:9100/"))[0]

    await until("gunicorn", responds)
    plain = [f"plain-{number}" for number in range(9)]
    for name in ["gold", *plain]:
        groups = "[gold]" if name == "gold" else "[]"
        await apply(f"{{kind: Consumer, name: {name}, spec: {{groups: {groups}, apiKeys: [{{name: a, key: {key(name)}}}]}}}}")
    service, priority, concurrency = re.findall(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)
    assert all(len((service + policy).splitlines()) <= 10 for policy in (priority, concurrency))
    await apply(service.replace("10.0.1.5:8080", "127.0.0.1:9100"))
    await apply(priority)
    await apply("{kind: Route, name: shop, spec: {policies: [customers], rules: [{backendRefs: [shop]}]}}")

    others, gold = await asyncio.gather(start_calls(plain, 13, 12), start_calls(["gold"], 2, 12))
    await asyncio.sleep(2)
    status, seconds = await call(plain[0])
    assert status == 200, status
    gold, others = [[status for status, _ in await asyncio.gather(*calls)] for calls in (gold, others)]
    assert set(gold) == {200}, gold
    print(f"result: all {len(gold)} gold requests and {others.count(200)} others succeeded; 2 s later, a request took {seconds:.1f} s")

    await apply(concurrency)
    await asyncio.sleep(3)
    reports = [asyncio.create_task(call("plain-0", "/report", 10)) for _ in range(9)]
    others = await asyncio.gather(*await start_calls(plain[1:], 2, 5))
    statuses = sorted(status for status, _ in await asyncio.gather(*reports))
    assert statuses == [200] + [429] * 8, statuses
    assert {status for status, _ in others} == {200}, others
    sequence = [(await call("plain-0"))[0] for _ in range(9)]
    assert set(sequence) == {200}, sequence
    print(f"result: one of nine slow calls passed, and the slowest other request took {max(seconds for _, seconds in others):.1f} s")


asyncio.run(main())
