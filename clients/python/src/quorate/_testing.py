"""Keeps the clients of a test away from real servers, whatever addresses they have."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

#: Has the address of the test's server for the processes that the test starts, or `_NO_SERVER`.
VARIABLE = "QUORATE_TEST_SERVER"
#: Not an address, so no client can dial it. An empty value wouldn't do: Windows drops it.
_NO_SERVER = "no server"

#: The address that all clients of this process use instead of theirs; empty for no server at all, `None` outside tests.
address: str | None = os.environ.get(VARIABLE) or None
address = "" if address == _NO_SERVER else address
_blocks: list[str] = [] if address is None else [address]


@contextmanager
def instead(server: str) -> Iterator[None]:
    """Have all clients use this server until the block ends. With an empty address they use none, unless the test has one."""
    _blocks.append(server)
    _choose()
    try:
        yield
    finally:
        _blocks.remove(server)
        _choose()


def _choose() -> None:
    global address
    address = next(filter(None, reversed(_blocks)), "") if _blocks else None
    if address is None:
        os.environ.pop(VARIABLE, None)
    else:
        os.environ[VARIABLE] = address or _NO_SERVER
