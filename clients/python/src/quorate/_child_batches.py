"""Batches: child sets whose parent no worker runs."""

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, cast
from urllib.parse import quote

from ._child_items import ChildItems
from ._child_outcomes import AsyncChildren
from ._fenced_calls import NO_SPACE
from ._handles import AsyncAdded, ClientProtocol
from .children import Counts
from .errors import ApiError, JobEnded, NotFound, NotPermitted, OutcomeUnknown, Unreachable, api_error
from .jobs import Seconds


class AsyncBatch(AsyncAdded, AsyncChildren[Any]):
    """A job that ends when all its children have ended, for asyncio. It completes with its counts, or else it fails."""

    def __init__(self, client: ClientProtocol, id: str, items: ChildItems | None = None) -> None:
        AsyncAdded.__init__(self, client, id)
        path = f"/work/children/{quote(id, safe='')}?"
        codecs = items.codecs if items else ()
        AsyncChildren.__init__(self, id, lambda query: client._send_children("GET", path + query, b""), codecs)

    @property
    def output(self) -> Counts:
        """The handle itself, but with the type of the result: `other.add(batch.output)` does what `other.add(batch)` does."""
        return cast(Counts, self)

    async def result(self, timeout: Seconds | None = None) -> Counts:
        """Return the counts once all children have completed. Raises `JobEnded` when the batch didn't complete."""
        return Counts.of(await super().result(timeout))

    async def results(self, timeout: Seconds | None = None) -> AsyncIterator[Any]:
        """Wait for the batch's end, then do what `AsyncChildren.results` does. Raises `JobEnded` if it was cancelled."""
        if (job := await self.wait(timeout)).state != "completed":
            if job.state == "failed":
                await self._raise_if_unsuccessful(await self.counts())
            raise JobEnded(job)
        async for result in super().results():
            yield result

    async def _add(self, items: ChildItems) -> None:
        """Send the items that the servers lack. Wait for space while the batch's own children can free some."""
        added, counts = 0, None
        advice = f"the same call with id={self.id!r} continues the batch"
        while True:
            try:
                page = items.page(added, work_id=self.id, queue=items.queue)
                response = await self._client._send_children("POST", "/work/children", b"{%b}" % page)
                added = response["added"]
                if added == items.total:
                    return
            except (Unreachable, OutcomeUnknown) as error:
                raise type(error)(f"{error}; {advice}") from None
            except ApiError as refusal:  # The client has retried it for its whole timeout.
                if refusal.code not in NO_SPACE:
                    raise
                # A full queue accepts an item unless the batch has unfinished children. An adder may lack the scope `read`.
                if refusal.code == "queue_full" and added:
                    continue
                before = counts
                with suppress(NotFound, NotPermitted):
                    counts = await self.counts()
                if counts is None or (counts == before and not counts.unfinished):
                    raise api_error(refusal.status, refusal._body | {"error": f"{refusal}; {advice}"}) from None
