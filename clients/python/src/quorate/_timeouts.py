"""Gives single calls a timeout of their own."""

from dataclasses import replace

from .aio import AsyncClient


def with_timeout(client: AsyncClient, timeout: float) -> AsyncClient:
    """Return a blocking client whose calls retry for this long, even while no server is reachable.

    It shares the given client's connections, but not its batches: a call would wait there for those of other threads.
    """
    twin = client._blocking()
    twin._servers = replace(client._servers, timeout=timeout, patience=timeout)
    twin._wait_with(twin._io)
    twin._sessions.get().servers._servers = client._sessions.get().servers._servers
    return twin
