"""How a worker shows that it runs: to the servers, and to a liveness probe. Nothing here delays a claim."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from ._logs import log
from ._options import closest
from .aio import AsyncClient
from .errors import QuorateError

#: How often a worker announces itself, and how long its last announcement may take, s.
_ANNOUNCE_INTERVAL, _STOP_TIMEOUT = 600.0, 1.0
#: How often the liveness file is touched, s.
_TOUCH_INTERVAL = 1.0


class Announcer:
    """Tells the dashboard a worker's concurrency, and that it stopped cleanly."""

    def __init__(self, client: AsyncClient) -> None:
        self._client, self._has_announced = client, False

    async def run(self, concurrency: int) -> None:
        """Announce the worker until this is cancelled."""
        while True:
            await self._send(concurrency=concurrency)
            await asyncio.sleep(_ANNOUNCE_INTERVAL)

    async def stop(self) -> None:
        """Announce a clean stop."""
        if self._has_announced:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._send(stopped=True), _STOP_TIMEOUT)

    async def _send(self, **fields: int) -> None:
        with suppress(QuorateError):
            await self._client.call("POST", "/work/announce", {"node_id": self._client.node_id, **fields})
            self._has_announced = True


async def keep_touching(file: Path) -> None:
    """Touch a file for as long as the event loop runs."""
    while True:
        with suppress(OSError):  # The probe reports it.
            file.touch()  # noqa: ASYNC240
        await asyncio.sleep(_TOUCH_INTERVAL)


async def check_queues(client: AsyncClient, named: Sequence[str], used: Sequence[str]) -> None:
    """Warn of the named queues that no task uses and the cluster doesn't have."""
    with suppress(QuorateError, KeyError, ValueError):  # Claims report outages and invalid names.
        for name in named:
            if name not in used and await client.queue(name) is None:
                hint = f"; did you mean {meant!r}?" if (meant := closest(name, used)) else ""
                log.warning("queue %r doesn't exist yet%s", name, hint)
