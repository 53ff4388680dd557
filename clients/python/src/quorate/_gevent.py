"""Under gevent, threads are greenlets of one real thread, so all of them would see the worker's event loop as running."""

from __future__ import annotations

import asyncio
import sys
from typing import Any


def isolate_event_loops() -> None:
    """Make the running event loop local to each greenlet, if gevent has patched threads."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return
    greenlet = sys.modules["greenlet"]
    previous = greenlet.gettrace()

    def on_switch(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        origin._quorate_loop = asyncio._get_running_loop()
        if previous is not None:
            previous(event, greenlets)
        asyncio._set_running_loop(getattr(target, "_quorate_loop", None))

    if getattr(previous, "__module__", None) != __name__:
        greenlet.settrace(on_switch)
