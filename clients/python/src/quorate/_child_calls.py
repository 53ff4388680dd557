"""A workflow's `call` and `gather`: adds the children, and waits for them."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from copy import copy
from functools import partial
from math import inf
from typing import Any
from urllib.parse import quote

from ._child_items import ChildItems
from ._child_outcomes import AsyncChildren
from ._clock import monotonic
from ._path import is_changed
from ._replay import Call, has_ended
from ._values import ValueCodec
from ._workflow import Workflow
from .errors import IdConflict, WaitTimedOut


async def gather(
    workflow: Workflow, name: str, items: ChildItems, timeout_ms: int | None = None, allow_failures: bool = False
) -> AsyncChildren[Any]:
    """Return a set's children once all of them have ended."""
    # The job keeps its retries, so that a rollback heals it.
    mismatch = (
        f"the items of {name!r} differ from those of an earlier run, so the results can't be matched with them. "
        "Restore the earlier code, and compute the items in a step"
    )

    async def produce(call: Call) -> None:
        send = partial(_send_page, workflow, name, items)
        try:
            is_added = has_ended(call.value) or await workflow.scheduler.add_children(call, items.total, send)
        except IdConflict:
            raise RuntimeError(mismatch) from None
        if is_added:
            await workflow.scheduler.wait(inf if timeout_ms is None else monotonic() + timeout_ms / 1000, {}, call)

    wait = await workflow.outcome("wait", name, produce, is_set=True)
    if (over := wait.value)["status"] == "timed_out":
        # The counts aren't saved, so they are only for people.
        done = ": {completed} of {total} had completed".format_map(over["children"]) if "children" in over else ""
        error = WaitTimedOut(f"timed out waiting for the children of {name!r}, which are cancelled{done}")
        error._set = name
        raise error
    if not has_ended(over):
        wait.is_set = False
        workflow._abort(
            RuntimeError(f"{name!r} was a sleep or receive in an earlier run: give the call or gather another name")
        )
    children: AsyncChildren[Any] = AsyncChildren(name, _reader(workflow, name), items.codecs, over["value"])
    if (over["value"]["total"], over["value"].get("digest")) != (items.total, items.digest):
        if not is_changed(name, workflow.changed):
            workflow._abort(RuntimeError(mismatch))
        workflow._warn(
            "items", f"the items of {name!r} differ from those of an earlier run, and only the earlier ones have run"
        )
        children._mismatch = lambda: workflow._abort(RuntimeError(mismatch))
    children._guard = partial(_ResultGuard, workflow, name)
    if not allow_failures:
        await children._raise_if_unsuccessful(await children.counts())
    return children


async def call(workflow: Workflow, name: str, item: ChildItems) -> Any:
    """Return the result of a set's only child."""
    return await anext((await gather(workflow, name, item)).results())


class _ResultGuard:
    """Loads a child's result. An error isn't saved, so the function must not catch it."""

    def __init__(self, workflow: Workflow, name: str, row: Mapping[str, Any], codec: ValueCodec) -> None:
        self.workflow, self.name, self.row, self.codec = workflow, name, row, codec

    def __reduce__(self) -> tuple[Any, ...]:
        """Let a copy of an outcome have only the codec, because a run can't be copied."""
        return copy, (self.codec,)

    def load(self, value: Any) -> Any:
        """Return the result as the type that the child's task declares."""
        child = f"child {self.row['index']} of {self.name!r}"
        try:
            return self.codec.load(value)
        except (TypeError, ValueError) as error:
            self.workflow._abort(TypeError(f"the result of {child} doesn't match its task's return annotation: {error}"))


async def _send_page(workflow: Workflow, name: str, items: ChildItems, offset: int, is_empty: bool) -> int | None:
    """Return how many items the servers have, or `None` if they have no space."""
    workflow.calls.announce()
    response = await workflow.calls.write("/work/children", items.page(offset, is_empty=is_empty, name=name))
    # A set that was fully added with other items replays all the same.
    return None if response is None else items.total if response["added"] == response["total"] else response["added"]


def _reader(workflow: Workflow, name: str) -> Callable[[str], Awaitable[dict[str, Any]]]:
    async def read(query: str) -> dict[str, Any]:
        sequencer = workflow.scheduler.sequencer
        with nullcontext() if sequencer is None else sequencer.paused():
            try:
                return await workflow.calls.read(f"&name={quote(name, safe='')}&{query}", "children")
            except Exception as error:
                workflow._abort(error)

    return read
