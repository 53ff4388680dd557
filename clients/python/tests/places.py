"""A program that uses the client in one of many places, named by its first argument, and says what came of each way.

`test_places.py` runs it.
"""

import asyncio
import atexit
import json
import os
import threading

PLACE, QUEUE = os.environ["PLACE"], os.environ["PLACE_QUEUE"]
if PLACE == "gevent":
    from gevent import monkey, spawn

    monkey.patch_all()

import quorate  # noqa: E402  # gevent comes first.

client, async_client = quorate.Client(), quorate.AsyncClient()


@quorate.worker(QUEUE)
def send(_):
    raise AssertionError("nobody runs this one")


@quorate.worker(f"{QUEUE}-plain")
def plain(_):
    try:
        ids = [client.add(1, queue=QUEUE).id, send.add(2).id]
        # All greenlets count as one thread to asyncio, and the worker's event loop runs there.
        return [*ids, "" if PLACE == "gevent" else asyncio.run(async_add()).id]
    finally:
        plain.stop()


@quorate.worker(f"{QUEUE}-async")
async def awaits(_):
    try:
        return [client.add(1, queue=QUEUE).id, send.add(2).id, (await async_add()).id]
    finally:
        awaits.stop()


async def async_add():
    return await async_client.add(3, queue=QUEUE)


def run(worker):
    """Have a worker do one job, here."""
    job = worker.add()
    worker.run()
    assert len(job.result(10)) == 3


WAYS = {
    "Client": lambda: client.add(1, queue=QUEUE),
    "AsyncClient": lambda: asyncio.run(async_add()),
    "Worker.add": lambda: send.add(2),
    "in a plain job": lambda: run(plain),
    "in an async job": lambda: run(awaits),
}


def tell(way, call=None):
    """Say what comes of one way."""
    try:
        (call or WAYS[way])()
        said = "works"
    except BaseException as error:
        said = f"{type(error).__name__}: {error}"
    os.write(1, json.dumps([way, said]).encode() + b"\n")


def tell_all():
    for way in WAYS:
        tell(way)


async def tell_in_loop():
    """Say what comes of all ways where an event loop runs."""
    for way in WAYS:
        if way == "AsyncClient":
            await async_add()
            tell(way, lambda: None)
        else:
            tell(way)


def use_all():
    """Use what a parent has used before it forks."""
    for way in ("Client", "AsyncClient", "Worker.add"):
        WAYS[way]()


def in_thread():
    thread = threading.Thread(target=tell_all)
    thread.start()
    thread.join()


def after_fork():
    use_all()
    if (child := os.fork()) == 0:
        tell_all()
        os._exit(0)
    os.waitpid(child, 0)


def in_processes(method):
    from multiprocessing import get_context

    use_all()
    child = get_context(method).Process(target=tell_all)
    child.start()
    child.join()


def in_pool():
    from multiprocessing import get_context

    use_all()
    with get_context("fork").Pool(1) as pool:
        pool.apply(tell_all)


def in_second_run():
    asyncio.run(tell_in_loop())
    os.write(1, b"\n")
    asyncio.run(tell_in_loop())


def under_async_to_sync():
    from asgiref.sync import async_to_sync

    async_to_sync(tell_in_loop)()
    async_to_sync(tell_in_loop)()


def under_uvloop():
    import uvloop

    uvloop.run(tell_in_loop())


def in_greenlets():
    for way in WAYS:
        spawn(tell, way).join()


class RunsAtExit:
    """Lives until the interpreter takes its modules apart."""

    def __del__(self):
        tell_all()


def at_interpreter_exit():
    global last
    use_all()
    last = RunsAtExit()


def at_exit():
    use_all()
    atexit.register(tell_all)


PLACES = {
    "main thread": tell_all,
    "another thread": in_thread,
    "after os.fork": after_fork,
    "multiprocessing, fork": lambda: in_processes("fork"),
    "multiprocessing, forkserver": lambda: in_processes("forkserver"),
    "multiprocessing, spawn": lambda: in_processes("spawn"),
    "multiprocessing.Pool": in_pool,
    "second asyncio.run": in_second_run,
    "async_to_sync": under_async_to_sync,
    "uvloop": under_uvloop,
    "gevent": in_greenlets,
    "atexit": at_exit,
    "interpreter exit": at_interpreter_exit,
    "one file (zipapp)": tell_all,
}


def app(_, start_response):
    """Respond with what comes of all ways: for `gunicorn --preload`."""
    tell_all()
    start_response("200 OK", [("Content-Length", "0")])
    return []


if PLACE == "gunicorn --preload":
    use_all()
elif __name__ == "__main__":
    PLACES[PLACE]()
