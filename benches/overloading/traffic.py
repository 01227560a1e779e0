"""A backend with few workers that only sleep, and clients that give up."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass, field

ENDPOINTS = 2
WORKERS = 4
SERVICE_TIME = 0.1
CAPACITY = ENDPOINTS * WORKERS / SERVICE_TIME
CALM_SECONDS = 6
CALLERS = range(1, 41)
FLOODER = 250


@dataclass(frozen=True)
class Case:
    """What happens after the calm start. `load` is a share of the capacity."""

    title: str
    load: float
    flood: int = 0
    entrances: int = 3
    delay: float = 1
    has_workers: bool = True
    patience: float = 2


CASES = {
    "surge": Case("three times the capacity; two thirds must fail", 3),
    "neighbour": Case("one caller floods; the requests of the others", 0.4, flood=200),
    "one-node": Case("harmless: 80% load, all at one node", 0.8, entrances=1),
    "asynchronous": Case("harmless: a backend without a limit slows down", 1, delay=10, has_workers=False, patience=10),
}


@dataclass
class Endpoint:
    """Serves requests in their order, also after their clients have left."""

    workers: asyncio.Semaphore
    dice: random.Random
    delay: float = 1

    async def converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                await reader.readuntil(b"\r\n\r\n")
                async with self.workers:
                    await asyncio.sleep(self.dice.gammavariate(6, SERVICE_TIME * self.delay / 6))
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()


async def call(port: int, caller: int, patience: float) -> float | None:
    """Returns the duration of a successful request. Each caller has its own loopback address."""
    clock = asyncio.get_running_loop().time
    start = clock()
    with suppress(OSError):
        async with asyncio.timeout(patience):
            reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(f"127.0.3.{caller}", 0))
            try:
                writer.write(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
                if (await reader.readline()).startswith(b"HTTP/1.1 204"):
                    return clock() - start
            finally:
                writer.close()
    return None


@dataclass
class Clients:
    """The callers of one case."""

    case: Case
    ports: list[int]
    dice: random.Random = field(default_factory=lambda: random.Random(1))

    async def arrive(self, load: float, seconds: float) -> list[asyncio.Task[float | None]]:
        """Starts calls at random times, whether or not the earlier ones have ended."""
        clock = asyncio.get_running_loop().time
        start = clock()
        calls = []
        for offset in sorted(self.dice.uniform(0, seconds) for _ in range(round(load * CAPACITY * seconds))):
            await asyncio.sleep(start + offset - clock())
            port = self.dice.choice(self.ports[: self.case.entrances])
            calls.append(asyncio.create_task(call(port, self.dice.choice(CALLERS), self.case.patience)))
        return calls

    async def flood(self) -> None:
        while True:
            if await call(self.dice.choice(self.ports), FLOODER, 10) is None:
                await asyncio.sleep(0.5)

    async def run(self, endpoints: list[Endpoint], seconds: float) -> list[float | None]:
        """Returns the results of all calls after the calm start, except the flooder's."""
        await self.arrive(0.4, CALM_SECONDS)
        for endpoint in endpoints:
            endpoint.delay = self.case.delay
        flood = [asyncio.create_task(self.flood()) for _ in range(self.case.flood)]
        results = await asyncio.gather(*await self.arrive(self.case.load, seconds))
        for task in flood:
            task.cancel()
        return results
