"""The saved values of one attempt. During a shortage they stay in this process, and are saved later in their order."""

from __future__ import annotations

import json
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Literal

from ._clock import monotonic
from ._fenced_calls import FencedCalls, HeldJob
from ._json import encoded
from ._logs import log_for
from ._validation import RESULT_MAX
from .errors import ApiError, WrongState

#: The pause between two tries during a shortage, s.
SHORTAGE_DELAY = 0.5

Kind = Literal["step", "checkpoint"]


class Saves:
    """Reads a job's values at their first use, and writes new values."""

    _query = ""

    def __init__(self, job: HeldJob, calls: FencedCalls) -> None:
        self._job, self._calls = job, calls
        self._lock = threading.Lock()
        self._saved: dict[str, Any] = {}
        self._retry_at, self._is_announced = 0.0, False
        #: The values as JSON, by kind and name, oldest first.
        self.unsaved: dict[tuple[Kind, str], bytes] = {}
        #: The last checkpoint as JSON, saved or not, and the one that the servers have.
        self.checkpoint = self._saved_checkpoint = b""
        #: Whether this attempt has saved something new, so that its loss doesn't count.
        self.has_advanced = False

    async def load(self) -> dict[str, Any]:
        """Return what earlier attempts have saved."""
        self._calls.check()
        if not self._saved:
            async with self._locked():
                if not self._saved:
                    saved = await self._calls.read(self._query)
                    self.checkpoint = self._saved_checkpoint = encoded(saved["checkpoint"]) if saved["number"] else b""
                    self._saved = saved
        return self._saved

    def had_step(self, name: str) -> bool:
        """Return whether an earlier attempt has saved this step."""
        return name in self._saved.get("steps", ())

    async def save(self, kind: Kind, name: str, text: bytes) -> Any:
        """Save a value, or keep it during a shortage. Returns a step's stored value."""
        if len(text) > RESULT_MAX:
            await self._calls.fail(f"{f'step {name!r}' if name else 'a checkpoint'} has {len(text)} bytes, more than 256 KiB")
        # Parallel steps don't wait for each other.
        if kind == "step" and not self.unsaved and (response := await self._write(kind, name, text)):
            return response["value"]
        async with self._locked():
            self.unsaved.pop((kind, name), None)
            self.unsaved[kind, name] = text
            if kind == "checkpoint":
                self.checkpoint = text
            await self._flush()
        return json.loads(text) if kind == "step" else None

    async def flush(self) -> bool:
        """Try to save what a shortage has left. Returns whether everything is saved."""
        if self.unsaved:
            async with self._locked():
                await self._flush()
        return not self.unsaved

    async def _flush(self) -> None:
        while self.unsaved and monotonic() >= self._retry_at:
            key, text = next(iter(self.unsaved.items()))
            try:
                if await self._write(*key, text) is None:
                    return
            except ApiError:
                del self.unsaved[key]
                raise
            del self.unsaved[key]

    async def _write(self, kind: Kind, name: str, text: bytes) -> dict[str, Any] | None:
        self.announce()
        if kind == "step":
            response = await self._calls.write("/work/save", b'"step":%b,"value":%b' % (encoded(name), text))
            self.has_advanced |= response is not None
        else:
            response = await self._write_checkpoint(text)
        if response is None:
            self._note_shortage()
        return response

    def announce(self) -> None:
        """Tell the heartbeat process that this attempt may make progress, so that its loss may be free."""
        if not self._is_announced:
            self._is_announced = True
            self._job._announce_save()

    def _note_shortage(self) -> None:
        if not self._retry_at:
            log_for(self._job).warning("job %s continues unsaved while the cluster is short of memory or disk", self._job.id)
        self._retry_at = monotonic() + SHORTAGE_DELAY

    async def _write_checkpoint(self, text: bytes) -> dict[str, Any] | None:
        while True:
            try:
                response = await self._calls.write("/work/save", b'"number":%d,"value":%b' % (self._saved["number"] + 1, text))
            except WrongState as refusal:
                if "number" not in refusal.details:
                    raise
                self._saved["number"] = refusal.details["number"]  # A save with an unknown outcome was applied.
                continue
            if response is not None:
                self.has_advanced |= text != self._saved_checkpoint
                self._saved["number"], self._saved_checkpoint = response["number"], text
            return response

    @asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        await self._calls.until(lambda: self._lock.acquire(blocking=False))
        try:
            yield
        finally:
            self._lock.release()
