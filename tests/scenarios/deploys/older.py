"""A member of the version in OLD, which cannot count, never lets a drain succeed."""

import asyncio
import os

from rig import backend, run, service, start_cluster


async def main():
    await start_cluster(("raftgate", "raftgate", os.environ["OLD"]))
    await service("shop", 9000)
    await backend(9001, "2")
    too_old = ["node 3 has not reported: its version is too old", "--without-node"]
    await run("route set shop --to 127.0.0.1:9001 --ready", code=1, parts=too_old)
    text = await run("route set shop --to 127.0.0.1:9001 --drain", code=1, parts=too_old)
    assert "You can stop it" not in text
    await run("endpoint drain shop", code=1, parts=["feature level 47"])
    await run("route set shop --to 127.0.0.1:9000 --drain --without-node 3", parts=["You can stop it"])


asyncio.run(main())
