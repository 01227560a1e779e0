"""The four cases of the guide, with gunicorn and uvicorn. Old processes get SIGKILL."""

import asyncio

from rig import BACKEND, Load, backend, run, service, start_cluster


async def cases(name, port):
    has_streams = name == "uvicorn"
    await service(name, port)
    await backend(port + 1, "2")
    async with Load(name, has_streams) as load:
        await run(f"deploy {name} --to 127.0.0.1:{port + 1} --grace 8s", parts=["ready on 3 of 3", "You can stop it."])
        await backend(port)
    load.check(f"{name}, blue-green")

    async with Load(name, has_streams) as load:
        await run(f"deploy {name} --", BACKEND, "{port}", "3")
    load.check(f"{name}, restart on its port")
    assert set(load.versions) == {"2", "3"}

    async with Load(name, has_streams) as load:
        await run(f"deploy {name} --all --", BACKEND, str(port + 1), "4", "10")
    load.check(f"{name}, migration")
    assert set(load.versions) == {"3", "4"}

    await service(name, port + 2, port + 3, port + 4)
    async with Load(name, has_streams) as load:
        await run(f"deploy {name} --grace 8s --", BACKEND, "{port}", "5")
    # A stream may reconnect to an endpoint whose turn is still to come.
    load.check(f"{name}, rolling restart", reconnects=range(1, 4))
    assert set(load.versions) == {"1", "5"}


async def main():
    await start_cluster()
    await asyncio.gather(cases("gunicorn", 9000), cases("uvicorn", 9100))


asyncio.run(main())
