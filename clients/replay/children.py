"""Runs the children of a batch's jobs. It talks to the server directly, so only the parents are interrupted."""

import asyncio
from typing import Any

from cases import ERROR_RATE, Case
from processes import Server

#: A result with this much padding doesn't fit into a wait's value, so the client must read the rows.
_PADDING = " " * 1100


async def run_children(server: Server, queue: str, cases: list[Case]) -> None:
    """Give each child a random outcome after a random time, until cancelled. A payload is `JOB RESTARTS/SET/INDEX`."""
    by_id = {it.path.name: it for it in cases}
    async with asyncio.TaskGroup() as group:
        while True:
            claim = await server.call("POST /work/claim_batch", node_id=queue, queues=[queue], lease_ms=300_000, wait_ms=20_000)
            for child in claim["items"]:
                job, key = child["payload"].split()
                case = by_id[job]
                random = case.random(key, sum(it[1:3] == ("child", key) for it in case.history()))
                outcome = f"{'error' if random.random() < ERROR_RATE * 0.6 else 'value'}-{random.randrange(20, 100)}"
                case.log(0, "child", key, child["work_id"], outcome)
                result = outcome + _PADDING * (random.random() < 0.25)
                group.create_task(_finish(server, child, result, random.choice([0, 0, 0.01, 0.04, 0.15])))


async def _finish(server: Server, child: Any, outcome: str, seconds: float) -> None:
    await asyncio.sleep(seconds)
    lease = {"work_id": child["work_id"], "token": child["token"]}
    # The server rejects these calls if the parent's timeout or end has cancelled the child.
    if outcome.startswith("error"):
        await server.call("POST /work/fail", **lease, error=outcome.strip(), retry=False)
    else:
        await server.call("POST /work/complete", **lease, result=outcome)
