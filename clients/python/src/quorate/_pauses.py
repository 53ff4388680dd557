"""The pauses that a worker has just requested. It may hold more of the paused jobs, because it prefetches."""

from collections.abc import Mapping
from typing import Any

from ._clock import monotonic


class Pause:
    """The pause that a release or a failure requests for a job's share or queue."""

    def __init__(self, queue: str, share: str | None, request: Mapping[str, Any]) -> None:
        self._queue, self._share = queue, share
        self._pauses_share = "pause_share_ms" in request
        # The first job after a queue's pause probes for the others, so the worker must not requeue it.
        self._queue_until: float = monotonic() + request.get("pause_queue_ms", 0) / 1000

    @property
    def is_active(self) -> bool:
        """Whether a claim that is on its way may bring paused jobs."""
        return (self._pauses_share and self._share is not None) or monotonic() < self._queue_until

    def reason_for(self, queue: str, share: str | None) -> str | None:
        """Return why a job of this queue and share must not begin, or `None` if it may."""
        if queue != self._queue:
            return None
        if monotonic() < self._queue_until:
            return "a queue was paused"
        return "a share was paused" if self._pauses_share and share == self._share else None
