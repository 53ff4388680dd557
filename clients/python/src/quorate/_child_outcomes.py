"""Reads the outcomes of a child set."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn, get_args

from ._io import run
from ._values import ValueCodec
from .children import ChildState, Counts, Outcome, _Loader
from .errors import ChildFailed

_UNSUCCESSFUL: tuple[ChildState, ...] = ("failed", "cancelled", "expired")
#: The most rows of one response.
_PAGE_MAX = 1000


class AsyncChildren[R]:
    """The children of one `gather`, for asyncio."""

    #: In a workflow: ends the run, if the outcomes don't belong to the caller's items.
    _mismatch: Callable[[], NoReturn] | None = None
    #: In a workflow: wraps the codec of a row.
    _guard: Callable[[Mapping[str, Any], ValueCodec], _Loader] | None = None

    def __init__(
        self,
        name: str,
        read: Callable[[str], Awaitable[dict[str, Any]]],
        codecs: Sequence[ValueCodec | None] = (),
        final: Mapping[str, Any] | None = None,
    ) -> None:
        """`read` takes a query of `GET /work/children`. `final` is the value of the set's wait."""
        self._name, self._read, self._codecs, self._final = name, read, codecs, final or {}

    async def counts(self) -> Counts:
        """Return how many children are in each state."""
        return Counts.of(self._final or (await self._read("limit=1"))["counts"])

    async def outcomes(self, state: ChildState | Sequence[ChildState] | None = None) -> AsyncIterator[Outcome[R]]:
        """Yield the outcomes in the order of the items: all of them, or those in one or several states."""
        states = [state] if isinstance(state, str) else list(state or ())
        if not set(states) <= set(get_args(ChildState)):
            raise ValueError(f"state must be one of {', '.join(get_args(ChildState))}, got {state!r}")
        if self._mismatch:
            self._mismatch()
        async for row in self._rows(states):
            yield self._outcome(row)

    async def results(self) -> AsyncIterator[R]:
        """Yield the results in the order of the items. Raises `ChildFailed` first if any child was unsuccessful.

        Raises `ResultOmitted` for an omitted result, and `LookupError` for a result that the access token may not read.
        """
        counts, index = await self.counts(), 0
        if not self._mismatch:
            await self._raise_if_unsuccessful(counts)
        async for outcome in self.outcomes():
            if outcome.index != index:
                break
            yield outcome.result
            index += 1
        if index < counts.total:
            raise LookupError(f"the result of item {index} is hidden, because its child is outside the access token's queues")

    async def _raise_if_unsuccessful(self, counts: Counts) -> None:
        if counts.unsuccessful:
            row = await anext(self._rows(_UNSUCCESSFUL), None)
            raise ChildFailed(self._name, counts, None if row is None else self._outcome(row))

    async def _rows(self, states: Sequence[str]) -> AsyncIterator[dict[str, Any]]:
        query = f"limit={_PAGE_MAX}" + (f"&state={','.join(states)}" if states else "")
        page = self._final if "items" in self._final else await self._read(query)
        while True:
            for row in page["items"]:
                if not states or row["state"] in states:
                    yield row
            if page.get("next") is None:
                return
            page = await self._read(f"{query}&after={page['next']}")

    def _outcome(self, row: Mapping[str, Any]) -> Outcome[R]:
        index = row["index"]
        codec = self._codecs[index] if row["state"] == "completed" and index < len(self._codecs) else None
        loader = self._guard(row, codec) if self._guard and codec else codec
        reason = row.get("omitted_reason")
        return Outcome(index, row.get("work_id"), row["state"], row.get("error"), reason, row.get("result"), loader)


class Children[R]:
    """The children of one `gather`."""

    def __init__(self, children: AsyncChildren[R]) -> None:
        self._children = children

    def counts(self) -> Counts:
        """Return how many children are in each state."""
        return run(self._children.counts())

    def outcomes(self, state: ChildState | Sequence[ChildState] | None = None) -> Iterator[Outcome[R]]:
        """Yield the outcomes in the order of the items: all of them, or those in one or several states."""
        return blocking(self._children.outcomes(state))

    def results(self) -> Iterator[R]:
        """Yield the results in the order of the items. Raises `ChildFailed` first if any child was unsuccessful.

        Raises `ResultOmitted` for an omitted result, and `LookupError` for a result that the access token may not read.
        """
        return blocking(self._children.results())


def blocking[T](values: AsyncIterator[T]) -> Iterator[T]:
    """Iterate over what a blocking client yields."""

    async def following() -> T:
        return await anext(values)

    with suppress(StopAsyncIteration):
        while True:
            yield run(following())
