"""Bad versions, failing commands, interruptions and silent members."""

import asyncio
import pathlib
import signal
import time

from rig import (
    BACKEND,
    Load,
    admin,
    backend,
    execute,
    finish,
    nodes,
    received,
    run,
    service,
    spawn,
    start_cluster,
    until,
)


async def marks(name):
    return [mark["target"] for mark in (await admin(f"/v1/services/{name}/endpoints"))["marks"]]


async def bad_versions():
    await service("shop", 9000)
    await asyncio.gather(backend(9002, "unready"), backend(9003, "harmful"))
    revision = (await admin("/v1/services/shop"))["revision"]
    async with Load("shop", has_posts=False) as load:
        await run("deploy shop --to 127.0.0.1:9001 --ready 1s", code=1, parts=["not ready on nodes 1, 2, 3", "refused"])
        await run("deploy shop --to 127.0.0.1:9002 --ready 1s", code=1, parts=["not ready", "500"])
    load.check("a version that is not ready")
    assert (await admin("/v1/services/shop"))["revision"] == revision
    assert {path for version, path in received() if version == "unready"} == {"/"}
    async with Load("shop", has_posts=False) as load:
        await run("deploy shop --to 127.0.0.1:9003", code=4, parts=["was undone"])
    print(f"result: a harmful version was undone after {len(load.failures)} failed requests")
    async with Load("shop", has_posts=False) as load:
        pass
    load.check("after the undo")


async def failing_command():
    await service("three", 9110, 9111, 9112)
    async with Load("three", has_posts=False) as load:
        await run("deploy three -- false", code=1, parts=["9110 is ready, and in use again", "0 of 3"])
        script = f"{BACKEND} {{port}}; exit 3"
        await run("deploy three -- sh -c", script, code=1, parts=["exit status: 3", "9110 is not ready, and stays out"])
        assert await marks("three") == ["127.0.0.1:9110"]
        await run("deploy three --", BACKEND, "{port}", "2")
    load.check("a failing command, and the next deploy")
    assert await marks("three") == []


async def disturbed(port, disturbance, step):
    """Disturbs a deploy while it drains, runs its command or probes."""
    name = f"{disturbance}-{step}"
    await service(name, port)
    async with Load(name, has_posts=step == "drain") as load:
        script = f"touch {name}.run; {BACKEND} {port}; sleep 4; touch {name}.probe; {BACKEND} {port} 2 3 > /dev/null 2>&1 &"
        deploy = await spawn("deploy", name, "--", "sh", "-c", script)

        async def has_begun():
            return len(await marks(name)) == 2 if step == "drain" else pathlib.Path(f"{name}.{step}").exists()

        await until(step, has_begun)
        if disturbance == "election":
            await run(f"cluster transfer {(await admin('/v1/cluster'))['leader'] % 3 + 1}")
        elif disturbance == "restart":
            await execute("raftgate", "restart", "--unsupervised", "-c", "node1.toml")
        else:
            deploy.send_signal({"interrupt": signal.SIGINT, "kill": signal.SIGKILL}[disturbance])
        started = time.monotonic()
        await finish(deploy, {"interrupt": 1, "kill": -9}.get(disturbance, 0))

        async def is_unmarked():
            return not await marks(name)

        await until("the marks end", is_unmarked, 60 if disturbance == "kill" else 1)
        print(f"result: {name}: no mark after {time.monotonic() - started:.0f} s")
    if disturbance in ("election", "restart"):
        load.check(name)
    await backend(port)


async def frozen_member():
    await service("frozen", 9170, 9171)
    nodes[3].send_signal(signal.SIGSTOP)
    only = "--server 127.0.1.1:9081"
    await run(f"{only} deploy frozen -- touch ran", code=1, parts=["node 3 has not reported", "--without-node 3"])
    assert not pathlib.Path("ran").exists()
    await run(f"{only} deploy frozen --without-node 3 -- touch ran", parts=["ready on 2 of 2"])
    nodes[3].send_signal(signal.SIGCONT)


async def main():
    await start_cluster()
    await bad_versions()
    await failing_command()
    steps, ports = ("drain", "run", "probe"), iter(range(9120, 9170))
    await asyncio.gather(*(disturbed(next(ports), how, step) for how in ("interrupt", "kill") for step in steps))
    for how in ("election", "restart"):
        for step in steps:
            await disturbed(next(ports), how, step)
    await frozen_member()


asyncio.run(main())
