"""The cases in which "ready", "drained" or "deployed" would be false, with gunicorn, Django and Granian."""

import asyncio
import pathlib
import subprocess
import time

from rig import (
    BACKEND,
    Load,
    admin,
    backend,
    finish,
    received,
    run,
    service,
    spawn,
    start_cluster,
    until,
)


def connections_to(port):
    return subprocess.check_output(["ss", "-Htn", "state", "established", f"dport = :{port}"], text=True)


async def harmful_restart():
    await service("rolling", 9000, 9001, 9002)
    old = [pathlib.Path(f"{port}.pid").read_text() for port in (9001, 9002)]
    async with Load("rolling", has_posts=False) as load:
        parts = ["127.0.0.1:9000 has failed", "stays out of use", "0 of 3"]
        await run("deploy rolling --check / --", BACKEND, "{port}", "harmful", code=4, parts=parts)
    print(f"result: a harmful restart was stopped after {len(load.failures)} failed requests")
    assert old == [pathlib.Path(f"{port}.pid").read_text() for port in (9001, 9002)]
    async with Load("rolling", has_posts=False) as load:
        await backend(9000)
        await run("deploy rolling --", BACKEND, "{port}", "2")
    load.check("the deploy after a harmful restart")


async def graceful_stop():
    """Granian stops only once its connections are closed."""
    await service("granian", 9300)
    await backend(9301, "2")
    async with Load("granian") as load:
        await run("deploy granian --to 127.0.0.1:9301 --verify=1s", parts=["You can stop it."])
        assert not connections_to(9300), connections_to(9300)
        started = time.monotonic()
        await backend(9300)
        assert time.monotonic() - started < 15, "connections to the drained endpoint have delayed its stop"
    load.check("Granian, blue-green")
    async with Load("granian") as load:
        await run("deploy granian --verify=1s --", BACKEND, "{port}", "3")
    load.check("Granian, restart")


async def allowed_hosts():
    await service("django", 9200)
    await asyncio.gather(backend(9201, "staging"), backend(9202, "2"))
    async with Load("django", has_posts=False) as load:
        parts = ["status 400, but the former version gives 200"]
        await run("deploy django --to 127.0.0.1:9201 --ready 2s", code=1, parts=parts)
        await run("deploy django --to 127.0.0.1:9202 --check /up --verify=1s")
        await run("deploy django --check /up --", BACKEND, "{port}", "3")
    load.check("Django with ALLOWED_HOSTS")
    await run("deploy django --ready 15s --", BACKEND, "{port}", "staging", code=1, parts=parts)


async def long_migration():
    await service("patient", 9010)
    async with Load("patient", has_posts=False) as load:
        text = await run("deploy patient --all --max-wait 2m --", BACKEND, "9010", "2", "40")
    assert "begin to fail" not in text
    load.check("a migration of 40 s with --max-wait")


async def too_long_migration():
    await service("hasty", 9020)
    async with Load("hasty", has_posts=False) as load:
        deploy = await spawn("deploy", "hasty", "--all", "--", BACKEND, "9020", "2", "40")
        async for line in deploy.stdout:
            if b"begin to fail" in line:
                break
        assert not load.failures, "the warning has come too late"
        text = await finish(deploy, code=1)
    assert f"but {len(load.failures)} of the waiting requests failed" in text, load.failures
    print(f"result: a migration of 40 s without --max-wait reported its {len(load.failures)} failed requests")


async def undone_version():
    """A harmful version has a slow request when it is undone, and is killed as soon as the command has ended."""
    await service("undone", 9110)
    await backend(9111, "harmful")
    async with Load("undone", has_posts=False) as load:
        deploy = await spawn("deploy", "undone", "--to", "127.0.0.1:9111")

        async def is_switched():
            return "9111" in str((await admin("/v1/services/undone/endpoints"))["endpoints"])

        async def slow():
            async with load.session.get("http://127.0.1.1:8081/slow/undone") as response:
                return response.status

        await until("the switch", is_switched)
        request = asyncio.create_task(slow())
        await finish(deploy, code=4, parts=["was undone", "127.0.0.1:9111 is drained"])
        await backend(9111)
        # The harmful version's own response is 500, whereas its death would cause 502.
        assert await request == (500 if ["harmful", "/slow/undone"] in received() else 200)
    async with Load("undone", has_posts=False) as load:
        pass
    load.check("after the undone version was killed")


async def main():
    await start_cluster()
    cases = (harmful_restart, graceful_stop, allowed_hosts, long_migration, too_long_migration, undone_version)
    results = await asyncio.gather(*(case() for case in cases), return_exceptions=True)
    if errors := [result for result in results if isinstance(result, Exception)]:
        raise ExceptionGroup("some cases have failed", errors)


asyncio.run(main())
