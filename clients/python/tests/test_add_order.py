"""Concurrent adds don't overtake their dependencies."""

import asyncio
import threading

import pytest

import quorate
from quorate import aio


@pytest.mark.parametrize("caller", ["task", "thread"])
def test_an_add_waits_for_the_add_of_its_dependency(server, client, monkeypatch, caller):
    send, wait, is_waiting = aio.Session.send_adds, aio.wait_for_adds, threading.Event()

    async def held_send(session, items):
        if b"depends_on" not in items[0]:
            assert await asyncio.to_thread(is_waiting.wait, 20)
        return await send(session, items)

    async def observed_wait(adds, *args, **kwargs):
        if adds:
            is_waiting.set()
        await wait(adds, *args, **kwargs)
        assert all(it.done() for it in adds)

    async def add_both():
        other, options = quorate.AsyncClient(server.address), {"queue": "ordered", "depends_on": [f"part-{caller}"]}
        dependent = other.add(**options) if caller == "task" else asyncio.to_thread(client.add, **options)
        await asyncio.gather(other.add(queue="ordered", id=f"part-{caller}", delay=3600), dependent)

    monkeypatch.setattr(aio.Session, "send_adds", held_send)
    monkeypatch.setattr(aio, "wait_for_adds", observed_wait)
    asyncio.run(add_both())
