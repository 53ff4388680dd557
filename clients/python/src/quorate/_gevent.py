"""Under gevent, threads are greenlets of one real thread, so all of them would see the worker's event loop as running."""

import asyncio
import sys
from asyncio.tasks import _swap_current_task  # type: ignore[attr-defined]
from typing import Any


def isolate_event_loops() -> None:
    """Make the running event loop and its current task local to each greenlet, if gevent has patched threads."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return
    greenlet = sys.modules["greenlet"]
    previous = greenlet.gettrace()

    def on_switch(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        loop = asyncio._get_running_loop()
        origin._quorate_running = loop, None if loop is None else _swap_current_task(loop, None)
        if previous is not None:
            previous(event, greenlets)
        loop, task = getattr(target, "_quorate_running", (None, None))
        asyncio._set_running_loop(loop)
        if task is not None:
            _swap_current_task(loop, task)

    if getattr(previous, "__module__", None) != __name__:
        greenlet.settrace(on_switch)
