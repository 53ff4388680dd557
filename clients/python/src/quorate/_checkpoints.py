"""The checkpoints of one attempt. During a shortage, the last one stays in this process."""

import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ._clock import monotonic
from ._fenced_calls import FencedCalls, HeldJob
from ._json import encoded
from ._validation import RESULT_MAX
from .errors import WrongState


class Checkpoints:
    """Reads a job's checkpoint at its first use, and writes new checkpoints."""

    def __init__(self, job: HeldJob, calls: FencedCalls) -> None:
        self._job, self._calls = job, calls
        self._lock = threading.Lock()
        #: The number of the servers' checkpoint, once it is loaded.
        self._number = -1
        #: The last checkpoint as JSON, saved or not, and the one that the servers have.
        self._last = self._saved = b""

    async def last(self) -> bytes:
        """Return the last checkpoint as JSON."""
        async with self._loaded():
            return self._last or b"null"

    async def save(self, text: bytes) -> None:
        """Save a checkpoint, unless the cluster is short of space. Then release the job if its worker is stopping."""
        if len(text) > RESULT_MAX:
            await self._calls.cannot_save(f"a checkpoint has {len(text)} bytes, more than 256 KiB")

        async with self._loaded():
            self._last = text
            is_saved = monotonic() >= self._calls.shortage_until and await self._write(text)
            if is_saved and self._job._is_draining:
                await self._calls.release()

    async def _write(self, text: bytes) -> bool:
        while True:
            try:
                response = await self._calls.save("/work/save", b'"number":%d,"value":%b' % (self._number + 1, text))
            except WrongState as refusal:
                if "number" not in refusal.details:
                    raise
                self._number = refusal.details["number"]  # A save with an unknown outcome was applied.
                continue

            if response is not None:
                self._calls.has_advanced |= text != self._saved
                self._number, self._saved = response["number"], text
            return response is not None

    @asynccontextmanager
    async def _loaded(self) -> AsyncIterator[None]:
        await self._calls.until(lambda: self._lock.acquire(blocking=False))
        try:
            if self._number < 0:
                saved = await self._calls.read("")
                self._number = saved["number"]
                self._last = self._saved = encoded(saved["checkpoint"]) if self._number else b""
            yield
        finally:
            self._lock.release()
