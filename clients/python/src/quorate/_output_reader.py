"""Reads a job's stored output."""

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

from ._clock import monotonic
from ._output_buffer import plain

#: How long the output of an attempt that has just ended may take to arrive, and how often that is checked, s.
_ARRIVAL_TIMEOUT, _POLL_INTERVAL = 3.0, 0.1
#: The bytes in which the last lines are searched first.
_FIRST_TAIL_BYTES = 64 << 10

Get = Callable[[str], Awaitable[dict[str, Any]]]


async def read_output(get: Get, sleep: Callable[[float], Awaitable[None]], tail: int | None, *, last: bool) -> str:
    """Return the text of `Client.logs`. `get` makes the call with a query."""
    if tail is not None and tail < 0:
        raise ValueError("tail must be a number of lines, 0 or more")
    deadline = monotonic() + _ARRIVAL_TIMEOUT
    while True:
        attempts = (await get("tail_bytes=0"))["attempts"]
        if monotonic() > deadline or not any(it["live"] and "end" in it for it in attempts):
            break
        await sleep(_POLL_INTERVAL)
    attempts = attempts[-1:] if last else attempts
    query = {"token": attempts[0]["token"]} if last and attempts else {}
    ends, tail_bytes = {it["token"]: it["bytes"] for it in attempts}, _FIRST_TAIL_BYTES
    while tail is not None:
        lines = (await _read(get, query | {"tail_bytes": tail_bytes}, ends)).split("\n")[:-1]
        if len(lines) > tail or tail_bytes >= sum(ends.values()):
            return "".join(f"{line}\n" for line in lines[max(len(lines) - tail, 0) :])
        tail_bytes *= 16
    return await _read(get, query, ends)


async def _read(get: Get, query: dict[str, int] | None, ends: dict[int, int]) -> str:
    """Read on until the attempts' output has these lengths. Each attempt ends with a line break."""
    texts: list[str] = []
    token, is_in_line = None, False
    while query is not None:
        page = await get(urlencode(query))
        for part in sorted([*page["pieces"], *page["gaps"]], key=lambda it: (it["token"], it["offset"])):
            text = plain(part["text"]) if "text" in part else f"… {part['bytes']:,} bytes missing …\n"
            texts += ["\n" * (is_in_line and (part["token"] != token or "text" not in part)), text]
            token, is_in_line = part["token"], not text.endswith("\n")
        query = page.get("next")
        if query and not any(
            it > query["token"] or (it == query["token"] and end > query["offset"]) for it, end in ends.items()
        ):
            break
    return "".join(texts) + "\n" * is_in_line
