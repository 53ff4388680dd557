"""A client's state for each process and event loop."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO

from quorate._process_local import ProcessLocal


def test_a_thread_may_make_its_first_call_during_that_of_another(monkeypatch):
    local, made = ProcessLocal(BytesIO, by_loop=True), []

    async def first_call():
        made.append(local.get())

    def interrupt():
        monkeypatch.undo()
        thread.submit(other.run_until_complete, first_call()).result(20)
        return False

    with asyncio.Runner() as first, asyncio.Runner() as second, asyncio.Runner() as third, ThreadPoolExecutor(1) as thread:
        other = third.get_loop()
        first.run(first_call())
        # A first call asks each earlier loop whether it is closed. The other thread runs at that moment.
        monkeypatch.setattr(first.get_loop(), "is_closed", interrupt)
        second.run(first_call())
    assert [it.closed for it in set(made)] == [True] * 3
