"""The scenario in which one node starts and one is stopped or killed every second, under traffic and writes."""

import asyncio
import random
import shutil
import signal
import struct
import time
from argparse import Namespace
from collections import Counter

from .client import RequestError, ticks
from .cluster import Cluster, ClusterError, Node, route, until
from .report import Report, spread
from .scenarios import report_elections

# These rates are per second. There are two writers, and one of them uses `wait=live`.
REQUEST_RATE = 200
WRITE_RATE = 5
# These times are in seconds.
CHECK_INTERVAL = 0.25
EPHEMERAL_TIMEOUT = 60
GRACE_TIME = 20
# The state remembers a killed node for this long, because a drain must know that it may still proxy.
SILENCED_RETENTION = 600
OPERATIONS_MAX = 10_000
# The positions of `History`, `LargeRevision` and `Message` in `StateRecord`.
HISTORY_RECORDS = {2, 7, 10}
# The numbers in the header record have a variable length.
HEADER_GROWTH_MAX = 16


class Churn:
    """A load balancer, its clients, and the outcomes of their requests."""

    def __init__(self, cluster: Cluster, seconds: int) -> None:
        self.cluster = cluster
        self.seconds = seconds
        self.random = random.Random(1)
        # The nodes whose last health check succeeded.
        self.ready = list(cluster.nodes)
        self.signals: dict[Node, signal.Signals] = {}
        self.start_times: list[float] = []
        self.readiness_losses = 0
        self.members_max = 0
        self.requests = 0
        self.failures_at_killed = 0
        self.failures: list[str] = []
        self.failed_writes: list[str] = []
        self.acknowledged: set[str] = set()
        self.write_times: dict[str, list[float]] = {"commit": [], "live": []}

    def remaining(self) -> list[Node]:
        """Returns the nodes that have received no signal."""
        return [node for node in self.cluster.nodes if node not in self.signals]

    async def run(self) -> None:
        async with asyncio.TaskGroup() as checks:
            tasks = [checks.create_task(self.check_health(node)) for node in self.cluster.nodes]
            async with asyncio.TaskGroup() as clients:
                clients.create_task(self.send_traffic())
                for wait in self.write_times:
                    clients.create_task(self.write_routes(wait))
                clients.create_task(self.count_members())
                async for index in ticks(1, self.seconds):
                    tasks.append(checks.create_task(self.check_health(self.cluster.start_node())))
                    self.stop_node(signal.SIGKILL if index % 2 else signal.SIGTERM)
            for task in tasks:
                task.cancel()

    def stop_node(self, number: signal.Signals) -> None:
        candidates = [node for node in self.ready if node not in self.signals and node not in self.cluster.voters]
        if candidates:
            node = self.random.choice(candidates)
            self.signals[node] = number
            node.process.send_signal(number)

    async def check_health(self, node: Node) -> None:
        """Follows `/readyz` until the process ends. The balancer learns about a signal in no other way."""
        started = None if node in self.ready else time.monotonic()
        while node.process.poll() is None:
            is_ready = await node.is_ready()
            if is_ready and node not in self.ready:
                self.ready.append(node)
                if started:
                    self.start_times.append(time.monotonic() - started)
                    started = None
            elif not is_ready and node in self.ready:
                self.ready.remove(node)
                self.readiness_losses += node not in self.signals
                node.proxy.close()
            await asyncio.sleep(CHECK_INTERVAL)
        if node in self.ready:
            self.ready.remove(node)
        node.close()
        await asyncio.to_thread(shutil.rmtree, node.data, ignore_errors=True)

    async def send_traffic(self) -> None:
        async with asyncio.TaskGroup() as group:
            async for _ in ticks(REQUEST_RATE, self.seconds):
                if not self.ready:
                    raise ClusterError("no node is ready")
                group.create_task(self.send_request(self.random.choice(self.ready)))

    async def send_request(self, node: Node) -> None:
        self.requests += 1
        try:
            status = (await node.proxy.send("GET", "/app")).status
            failure = None if status == 204 else f"status {status}"
        except RequestError as error:
            failure = str(error)
        if failure and self.signals.get(node) == signal.SIGKILL:
            self.failures_at_killed += 1
        elif failure:
            self.failures.append(f"{node.log.stem}: {failure}")

    async def write_routes(self, wait: str) -> None:
        async for index in ticks(WRITE_RATE, self.seconds):
            name = f"{wait}-{index}"
            voter = self.random.choice(self.cluster.voters)
            started = time.monotonic()
            try:
                await voter.admin.call("PUT", f"/v1/routes/{name}?wait={wait}", route(f"/{name}"))
            except RequestError as error:
                self.failed_writes.append(str(error))
            else:
                self.write_times[wait].append(time.monotonic() - started)
                self.acknowledged.add(name)

    async def count_members(self) -> None:
        async for _ in ticks(0.2, self.seconds):
            self.members_max = max(self.members_max, await member_count(self.cluster))


async def member_count(cluster: Cluster) -> int:
    return len((await cluster.status())["members"])


async def route_names(node: Node) -> set[str]:
    """Returns the routes in the node's own copy of the state."""
    config = await node.admin.call("GET", "/v1/config?kind=Route&consistency=local")
    return {item["name"] for item in config["items"]}


async def state_size(node: Node) -> tuple[int, int]:
    """Returns the records and bytes of a new snapshot without its history. src/raft/src/store/snapshot/file.rs has the format.

    A backup would not do, because it omits the removed members.
    """
    started = (await node.admin.call("GET", "/v1/cluster"))["appliedIndex"]
    while (await node.admin.call("GET", "/v1/cluster"))["snapshotIndex"] <= started:
        await node.admin.call("PUT", "/v1/policies/padding", {"respond": {"body": "x" * 60_000}})
    snapshot = max(node.data.glob("snapshots/*.snapshot")).read_bytes()
    # A chunk has a length and a checksum, and a record has only a length. The first chunk has no records.
    records = [record for chunk in split(snapshot[8:], "<II")[1:] for record in split(chunk, "<I")]
    sizes = [len(record) for record in records if record[0] not in HISTORY_RECORDS]
    return len(sizes), sum(sizes)


def split(data: bytes, header: str) -> list[bytes]:
    """Returns the bodies of consecutive frames, whose `header` starts with the length of the body."""
    bodies = []
    end = 0
    while end < len(data):
        start = end + struct.calcsize(header)
        end = start + struct.unpack_from(header, data, end)[0]
        bodies.append(data[start:end])
    return bodies


def report_outcomes(outcomes: Churn, report: Report) -> None:
    signals = Counter(outcomes.signals.values())
    report.figure("nodes stopped and killed", f"{signals[signal.SIGTERM]}, {signals[signal.SIGKILL]}")
    report.figure("time until a new node is ready", spread(outcomes.start_times))
    report.at_most("losses of readiness without a signal", outcomes.readiness_losses, 0)
    report.figure("requests", f"{outcomes.requests}, of which {outcomes.failures_at_killed} failed at killed nodes")
    report.at_most("other failed requests", len(outcomes.failures), 0)
    for wait, times in outcomes.write_times.items():
        report.figure(f"writes with wait={wait}", spread(times))
    report.at_most("failed writes", len(outcomes.failed_writes), 0)
    for failure in outcomes.failures[:5] + outcomes.failed_writes[:5]:
        report.figure("failure", failure)


async def check_writes(outcomes: Churn, report: Report) -> None:
    """Looks for every acknowledged write on every remaining node, and then deletes the routes."""
    leader = await outcomes.cluster.leader()
    revision = (await leader.admin.call("GET", "/v1/table"))["revision"]
    lost: set[str] = set()
    for node in outcomes.remaining():
        await node.await_serving("/app")
        await node.reaches(revision, GRACE_TIME)
        lost |= outcomes.acknowledged - await route_names(node)
    report.at_most(f"writes missing on any node, of {len(outcomes.acknowledged)}", len(lost), 0)
    deletions = [{"op": "delete", "kind": "Route", "name": name} for name in await route_names(leader) - {"app"}]
    for first in range(0, len(deletions), OPERATIONS_MAX):
        await leader.admin.call("POST", "/v1/transactions", {"operations": deletions[first : first + OPERATIONS_MAX]})


async def churn(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Replaces nodes under load, and checks that nothing is lost and nothing is left behind."""
    await cluster.fill()
    leader = await cluster.leader()
    term = await cluster.term()
    records_before, bytes_before = await state_size(leader)
    report.figure("leader at the start", leader.usage())
    outcomes = Churn(cluster, options.seconds or 600)
    await outcomes.run()
    report.figure("leader after the churn", leader.usage())
    report_outcomes(outcomes, report)
    await check_writes(outcomes, report)

    async def has_only_running_members() -> bool:
        have_ended = all(node.process.poll() is not None for node in outcomes.signals)
        return have_ended and await member_count(cluster) == len(outcomes.remaining())

    await until(has_only_running_members, (options.ephemeral_timeout or EPHEMERAL_TIMEOUT) + GRACE_TIME)
    stopped = [node for node, number in outcomes.signals.items() if number == signal.SIGTERM]
    report.at_most("stopped nodes without exit status 0", sum(node.process.poll() != 0 for node in stopped), 0)
    members = await member_count(cluster)
    report.figure("members at the start, at most, and at the end", f"{cluster.size}, {outcomes.members_max}, {members}")
    report.at_most("difference between members and running nodes", abs(members - len(outcomes.remaining())), 0)
    await asyncio.sleep(SILENCED_RETENTION + GRACE_TIME)
    records, size = await state_size(leader)
    report.at_most(f"growth of the state's {records_before} records", records - records_before, 0)
    report.at_most(f"growth of the state's {bytes_before} bytes", size - bytes_before, HEADER_GROWTH_MAX)
    report.figure("leader at the end", leader.usage())
    await report_elections(cluster, term, report)
