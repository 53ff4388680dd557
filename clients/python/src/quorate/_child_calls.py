"""A workflow's `call` and `gather`: adds the children, and waits for them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from math import inf
from typing import Any
from urllib.parse import quote

from ._child_items import ChildItems
from ._child_outcomes import AsyncChildren
from ._clock import monotonic
from ._replay import Call
from ._workflow import Workflow
from .errors import IdConflict, Refuse, WaitTimedOut


async def gather(
    workflow: Workflow, name: str, items: ChildItems, timeout_ms: int | None = None, allow_failures: bool = False
) -> AsyncChildren[Any]:
    """Return a set's children once all of them have ended."""
    mismatch = (
        f"the items of {name!r} differ from those of an earlier run, so the results can't be matched with them: compute the "
        f"items in a step, and run `queue retry {workflow._job.id} --from {name}`"
    )

    async def produce(call: Call) -> None:
        send = partial(_send_page, workflow, name, items)
        try:
            is_added = _has_ended(call.value) or await workflow.scheduler.add_children(call, items.total, send)
        except IdConflict:
            raise Refuse(mismatch) from None
        if is_added:
            await workflow.scheduler.wait(inf if timeout_ms is None else monotonic() + timeout_ms / 1000, {}, call)

    wait = await workflow.outcome("wait", name, produce, is_set=True)
    if (over := wait.value)["status"] == "timed_out":
        error = WaitTimedOut(f"timed out waiting for the children of {name!r}, which are cancelled")
        error._set = name
        raise error
    if not _has_ended(over):
        wait.is_set = False
        raise Refuse(f"{name!r} was a signal in an earlier run: give the call or gather another name")
    children: AsyncChildren[Any] = AsyncChildren(name, _reader(workflow, name), items.codecs, over["value"])
    if (over["value"]["total"], over["value"].get("digest")) != (items.total, items.digest):
        children._mismatch = mismatch
    if not allow_failures:
        await children._raise_if_unsuccessful(await children.counts())
    return children


async def call(workflow: Workflow, name: str, item: ChildItems) -> Any:
    """Return the result of a set's only child."""
    return await anext((await gather(workflow, name, item)).results())


def _has_ended(saved: dict[str, Any] | None) -> bool:
    """Return whether a wait has a set's final counts, as it does when the children have woken the job."""
    return saved is not None and isinstance(saved["value"], dict) and saved["value"].keys() >= {"added", "unfinished"}


async def _send_page(workflow: Workflow, name: str, items: ChildItems, offset: int, is_empty: bool) -> int | None:
    """Return how many items the servers have, or `None` if they have no space."""
    workflow.saves.announce()
    response = await workflow.calls.write("/work/children", items.page(offset, is_empty=is_empty, name=name))
    # A set that was fully added with other items replays all the same.
    return None if response is None else items.total if response["added"] == response["total"] else response["added"]


def _reader(workflow: Workflow, name: str) -> Callable[[str], Awaitable[dict[str, Any]]]:
    async def read(query: str) -> dict[str, Any]:
        sequencer = workflow.scheduler.sequencer
        with nullcontext() if sequencer is None else sequencer.paused():
            return await workflow.calls.read(f"&name={quote(name, safe='')}&{query}", "children")

    return read
