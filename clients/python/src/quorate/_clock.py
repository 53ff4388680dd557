"""The clock for deadlines. It keeps running when a test freezes the time.

The heartbeat process runs this file, too: it imports nothing of the package.
"""

import sys
import time
from functools import partial

# freezegun may be active during this import. It also replaces the function in all modules, but not within a partial.
monotonic: partial[float] = partial(getattr(sys.modules.get("freezegun.api"), "real_monotonic", time.monotonic))


def is_frozen() -> bool:
    """Return whether a test has replaced the clock of asyncio's timers."""
    return time.monotonic is not monotonic.func
