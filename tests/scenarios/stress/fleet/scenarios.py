"""The scenarios in which no node leaves. Each receives a cluster whose voters are running."""

import asyncio
import signal
import time
from argparse import Namespace
from collections import Counter

from .client import RequestError, ticks
from .cluster import MIB, START_TIMEOUT, VOTERS, Cluster, Node, route
from .report import Report, percentile, spread

# The time in seconds for the work of starting to end.
SETTLING_TIME = 3
# These rates are in requests per second.
LIMIT = 100
FLOOD_RATE_PER_NODE = 200
MODEST_RATE = 90
FROZEN_NODES = 5
CHANGE_BYTES = 60_000


async def rest(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Measures CPU time and elections while no client sends anything."""
    await cluster.fill()
    leader = await cluster.leader()
    term = await cluster.term()
    await asyncio.sleep(SETTLING_TIME)
    before = {node: node.cpu_seconds() for node in cluster.nodes}
    started = time.monotonic()
    await asyncio.sleep(options.seconds or 600)
    seconds = time.monotonic() - started
    percent = {node: 100 * (node.cpu_seconds() - before[node]) / seconds for node in cluster.nodes}

    goal = 60 if cluster.size > VOTERS else 4
    report.at_most(f"CPU of all nodes over {seconds:.0f} s", sum(percent.values()), goal, "%")
    report.at_most("CPU of the leader", percent[leader], 15, "%")
    followers = [voter for voter in cluster.voters if voter is not leader]
    for name, nodes in (("another voter", followers), ("a learner", cluster.learners)):
        if nodes:
            report.figure(f"mean CPU of {name}", f"{sum(percent[node] for node in nodes) / len(nodes):.2f} %")
    report.figure("leader", leader.usage())
    report.figure("last node", cluster.nodes[-1].usage())
    report.at_most("nodes that are not ready", sum([not await node.is_ready() for node in cluster.nodes]), 0)
    await report_elections(cluster, term, report)


async def live(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Measures writes with `wait=live`, which are sent to the voters in turn."""
    await cluster.fill()
    await asyncio.sleep(SETTLING_TIME)
    term = await cluster.term()
    latencies = []
    incomplete = 0
    for index in range(options.writes):
        voter = cluster.voters[index % len(cluster.voters)]
        started = time.monotonic()
        result = await voter.admin.call("PUT", "/v1/routes/live?wait=live", route(f"/live/{index}"))
        latencies.append(time.monotonic() - started)
        incomplete += sum(member["live"] for member in result["members"]) != cluster.size
        # One request per write checks the claim without adding much load.
        witness = cluster.nodes[-1 - index % cluster.size]
        incomplete += result["live"] and not await witness.proxy.responds(f"/live/{index}", 204)

    report.figure("time until live", spread(latencies))
    report.at_most("p99", percentile(latencies, 0.99) * 1000, 300, "ms")
    report.at_most("writes that were not live on every node", incomplete, 0)
    await report_elections(cluster, term, report)


async def start(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Measures the time until learners that start together serve a large configuration."""
    leader = await cluster.leader()
    items = [{"kind": "Route", "name": f"r{index}", "spec": route(f"/r/{index}")} for index in range(options.routes)]
    await leader.admin.call("PUT", "/v1/config?wait=live", {"items": items})
    await asyncio.sleep(SETTLING_TIME)
    term = await cluster.term()
    started = time.monotonic()

    async def time_until_serving(node: Node) -> float:
        await node.await_serving(f"/r/{options.routes - 1}")
        return time.monotonic() - started

    nodes = [cluster.start_node() for _ in range(cluster.size - VOTERS)]
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(time_until_serving(node)) for node in nodes]
    times = [task.result() for task in tasks]

    report.figure("first and median node", f"{min(times):.2f} s, {percentile(times, 0.5):.2f} s")
    report.at_most(f"{len(nodes)} new nodes serve {options.routes} routes after", max(times), 10, "s")
    report.figure("leader", leader.usage())
    await report_elections(cluster, term, report)


async def flood(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Floods all nodes as one client, and then moves over them as another client that stays below the limit."""
    await cluster.fill()
    seconds = options.seconds or 60
    policy = {"listeners": ["*"], "rateLimit": {"requests": LIMIT, "per": "1s", "by": ["header:client"]}}
    await cluster.voters[0].admin.call("PUT", "/v1/policies/limit?wait=live", policy)
    await asyncio.sleep(SETTLING_TIME)
    statuses: Counter[int] = Counter()

    async def send(node: Node, client: str) -> None:
        try:
            status = (await node.proxy.send("GET", "/app", headers=f"Client: {client}\r\n")).status
        except RequestError:
            status = 0
        statuses[status] += 1

    async def flood_node(node: Node) -> None:
        async for _ in ticks(FLOOD_RATE_PER_NODE, seconds):
            await send(node, "flood")

    started = time.monotonic()
    await asyncio.gather(*map(flood_node, cluster.nodes))
    elapsed = time.monotonic() - started
    bucket = LIMIT + LIMIT * elapsed
    report.figure(f"flood of {elapsed:.1f} s", f"{statuses.total()} sent, {statuses[204]} passed")
    report.at_most(f"passed, relative to one bucket ({bucket:.0f})", statuses[204] / bucket, 1.2)
    report.at_most("failed with another status than 429", statuses.total() - statuses[204] - statuses[429], 0)
    if statuses.total() < 2 * bucket:
        report.failure("the flood was too weak to test the limit: use more nodes or an idle host")

    statuses.clear()
    async with asyncio.TaskGroup() as group:
        async for index in ticks(MODEST_RATE, seconds):
            group.create_task(send(cluster.nodes[index % cluster.size], "modest"))
    report.figure("client below the limit", f"{statuses.total()} sent, {statuses.total() / seconds:.1f} per second")
    report.at_most("refused or failed", statuses.total() - statuses[204], 0)
    if statuses.total() < 0.95 * MODEST_RATE * seconds:
        report.failure(f"the client did not reach {MODEST_RATE} requests per second: use an idle host")


async def frozen(cluster: Cluster, options: Namespace, report: Report) -> None:
    """Writes the same amount before and while learners are frozen, and then lets them catch up."""
    await cluster.fill()
    leader = await cluster.leader()
    term = await cluster.term()
    victims = cluster.learners[:FROZEN_NODES]
    writes_per_quarter = options.mebibytes * MIB // CHANGE_BYTES // 4
    revision = 0

    async def write_changes(stage: str) -> None:
        """Replaces one policy repeatedly, so that only the log and the history can grow."""
        nonlocal revision
        latencies = []
        for quarter in range(1, 5):
            for _ in range(writes_per_quarter):
                policy = {"respond": {"statusCode": 200, "body": str(revision).ljust(CHANGE_BYTES, "x")}}
                started = time.monotonic()
                revision = (await leader.admin.call("PUT", "/v1/policies/large", policy))["revision"]
                latencies.append(time.monotonic() - started)
            report.figure(f"{stage}: leader after {options.mebibytes * quarter / 4:g} MiB", leader.usage())
        report.figure(f"{stage}: commits", spread(latencies))

    report.figure("leader at the start", leader.usage())
    # This stage also fills the history, whose growth would otherwise be blamed on the frozen nodes.
    await write_changes("none frozen")
    for node in victims:
        node.process.send_signal(signal.SIGSTOP)
    await write_changes(f"{len(victims)} frozen")
    for node in victims:
        node.process.send_signal(signal.SIGCONT)

    started = time.monotonic()
    have_caught_up = await asyncio.gather(*(node.reaches(revision, START_TIMEOUT) for node in cluster.nodes))
    report.figure("time to catch up", f"{time.monotonic() - started:.2f} s")
    report.at_most("nodes that did not catch up", have_caught_up.count(False), 0)
    report.figure("leader at the end", leader.usage())
    await report_elections(cluster, term, report)


async def report_elections(cluster: Cluster, term_before: int, report: Report) -> None:
    term = await cluster.term()
    report.at_most(f"elections (term {term_before} to {term})", term - term_before, 0)
