"""Three nodes, backends and clients for the scenarios of deploys."""

import asyncio
import collections
import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import sys
import time

SUPPORT = pathlib.Path(os.environ["SUPPORT"])
sys.path.insert(0, os.environ["TOOLS"] + "/deploys")
import aiohttp

BACKEND = str(SUPPORT / "backend")
UPLOAD = 1 << 20
nodes = {}
numbers = itertools.count()


def start_node(number):
    with open(f"node{number}.log", "a") as log:
        nodes[number] = subprocess.Popen(["raftgate", "serve", "--config", f"node{number}.toml"], stderr=log)


async def until(description, condition, seconds=60):
    end = time.monotonic() + seconds
    while not (value := await condition()):
        assert time.monotonic() < end, f"timed out: {description}"
        await asyncio.sleep(0.1)
    return value


async def execute(*words):
    assert await (await asyncio.create_subprocess_exec(*words)).wait() == 0, words


async def spawn(*words):
    return await asyncio.create_subprocess_exec("raftgate", *words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


async def finish(process, code=0, parts=()):
    text = (await process.communicate())[0].decode()
    print(text, flush=True)
    assert code in (None, process.returncode), f"exit status {process.returncode}: {text}"
    assert all(part in text for part in parts), f"expected {parts}: {text}"
    return text


async def run(line, *command, code=0, parts=()):
    print("$ raftgate", line, *command, flush=True)
    return await finish(await spawn(*line.split(), *command), code, parts)


async def fetch(url, **options):
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with aiohttp.request("GET", url, timeout=aiohttp.ClientTimeout(10), **options) as response:
            return response.status, await response.text()
    return None, ""


async def admin(path, node=1):
    async def read():
        status, text = await fetch(f"http://127.0.1.{node}:9081{path}")
        return status == 200 and json.loads(text)

    return await until(path, read)


async def start_cluster():
    await execute("ip", "link", "set", "lo", "up")
    os.environ["RAFTGATE_SERVER"] = ",".join(f"127.0.1.{number}:9081" for number in (1, 2, 3))
    for number in (1, 2, 3):
        await execute("bash", "-c", f'. "$TOP/tests/cluster.sh"; write_node {number}')
        start_node(number)
    for number in nodes:
        await admin("/v1/routes", number)


async def backend(port, version=""):
    await execute(BACKEND, str(port), version)

    async def responds():
        return (await fetch(f"http://127.0.0.1:{port}/"))[0]

    if version:
        await until(f"port {port}", responds)


async def service(name, *ports, **fields):
    """Starts version 1 on the ports, as a service with a route for the host of its name."""
    await asyncio.gather(*(backend(port, "1") for port in ports))
    documents = [
        {"kind": "Service", "name": name, "spec": {"endpoints": [f"127.0.0.1:{port}" for port in ports], **fields}},
        {"kind": "Route", "name": name, "spec": {"hostnames": [name], "rules": [{"backendRefs": [name]}]}},
    ]
    pathlib.Path(f"{name}.json").write_text(json.dumps(documents))
    await run(f"apply --wait -f {name}.json")


def received():
    return [line.split() for line in pathlib.Path("received.txt").read_text().splitlines()]


class Load:
    """Clients that never retry. Only uvicorn gets streams, because one would block gunicorn's only worker."""

    def __init__(self, host, has_streams=False, has_posts=True, through=(1, 2, 3)):
        self.host, self.has_streams, self.has_posts, self.through = host, has_streams, has_posts, through
        self.failures, self.versions, self.is_running = [], collections.Counter(), True
        self.reconnects, self.open_streams = collections.Counter(), set()
        self.processes = collections.defaultdict(set)

    async def __aenter__(self):
        self.session = aiohttp.ClientSession(headers={"Host": self.host})
        # aiohttp would repeat a GET whose connection breaks.
        self.session._retry_connection = False
        clients = [self.requests(node, "GET", "get") for node in self.through]
        if self.has_posts:
            clients += [self.requests(2, "POST", "slow", b"x"), self.requests(3, "POST", "upload", b"x" * UPLOAD)]
        self.clients = [asyncio.create_task(client) for client in clients]
        kinds = (self.websocket, self.events) if self.has_streams else ()
        self.streams = [asyncio.create_task(self.stream(kind, node)) for kind in kinds for node in self.through]
        await self.settle()
        return self

    async def settle(self):
        """Waits until all streams are open and further requests have been served."""
        count = self.versions.total()

        async def is_settled():
            return self.failures or (self.versions.total() > count + 3 and len(self.open_streams) == len(self.streams))

        await until("the load", is_settled)

    async def __aexit__(self, error, *_):
        if not error:
            await self.settle()
        self.is_running = False
        await asyncio.gather(*self.clients)
        for stream in self.streams:
            stream.cancel()
        await asyncio.gather(*self.streams, return_exceptions=True)
        await self.session.close()

    async def requests(self, node, method, kind, body=None):
        while self.is_running:
            url = f"http://127.0.1.{node}:8081/{kind}/{next(numbers)}"
            try:
                async with self.session.request(method, url, data=body) as response:
                    text = await response.text()
                    assert response.status == 200 and text.split()[1] == str(len(body or "")), (response.status, text)
                    self.versions[text.split()[0]] += 1
            except (AssertionError, aiohttp.ClientError) as error:
                self.failures.append(f"{url}: {error!r}")
            await asyncio.sleep(0.3 if body else 0.03)

    async def stream(self, kind, node):
        name = (kind.__name__, node)

        def note_open(process):
            self.open_streams.add(name)
            self.processes[name].add(process)

        while True:
            try:
                await kind(f"http://127.0.1.{node}:8081", note_open)
            except (AssertionError, aiohttp.ClientError) as error:
                self.failures.append(f"{name}: {error!r}")
                await asyncio.sleep(0.1)
            self.open_streams.discard(name)
            self.reconnects[name] += 1

    async def websocket(self, url, note_open):
        async with self.session.ws_connect(f"{url}/chat") as socket:
            await socket.send_str("hello")
            async for message in socket:
                note_open(message.data)
            assert socket.close_code == 1012, socket.close_code

    async def events(self, url, note_open):
        async with self.session.get(f"{url}/events") as response:
            assert response.status == 200, response.status
            async for line in response.content:
                if line.strip():
                    note_open(line)

    def check(self, name, reconnects=range(1, 2)):
        assert not self.failures, f"{name}: {len(self.failures)} failed, such as {self.failures[:3]}"
        posts = collections.Counter(path for _, path in received() if path.startswith(("/slow", "/upload")))
        assert max(posts.values(), default=1) == 1, posts.most_common(3)
        counts = [self.reconnects[stream] for stream in self.open_streams]
        assert all(count in reconnects for count in counts), self.reconnects
        # A stream reconnects once for each process that it has to leave, and its first try succeeds.
        assert counts == [len(self.processes[stream]) - 1 for stream in self.open_streams], self.processes
        streams = f", and the streams reconnected {sorted(counts)} times" if counts else ""
        print(f"result: {name}: none of {self.versions.total()} requests failed{streams}", flush=True)
