"""Compares the runs of a workflow within `App.inline`."""

from itertools import zip_longest

from ._workflow import Workflow
from .errors import QuorateError


class ReplayError(QuorateError):
    """A run of a workflow differs from the previous run."""


class ReplayCheck:
    """The last run of one job."""

    def __init__(self, type: str) -> None:
        self._type, self._restarts = type, 0
        self._calls: list[str] = []
        #: What the function has returned, as JSON. One more run must confirm it.
        self.result: bytes | None = None

    def compare(self, run: Workflow, result: bytes | None) -> None:
        """Raise unless a run has repeated the previous run. `result` is `None` if it didn't return."""
        before = self._calls if run.restarts == self._restarts else []
        now = [f"called the {it.kind} {it.name!r}" for it in run.history.calls]
        self._calls, self._restarts = now, run.restarts
        if len(run.scheduler.threads) > 1:  # Threads have no stable order.
            positions = {it: position for position, it in enumerate(before)}
            now = sorted(now, key=lambda it: positions.get(it, len(before)))
        for old, new in zip_longest(before, now if self.result else now[: len(before)], fillvalue="made no further call"):
            if old != new:
                raise self._difference(old, new)
        if run.calls.stop_reason is not None:
            raise ReplayError(f"the workflow {self._type} has stopped: {run.calls.stop_reason}")
        if self.result not in (None, result):
            raise self.changed_result(f"returned {result.decode():.200}" if result else "didn't return")
        self.result = result

    def changed_result(self, now: str) -> ReplayError:
        """Return the error for a replay that doesn't confirm the result."""
        return self._difference(f"returned {(self.result or b'').decode():.200}", now)

    def _difference(self, before: str, now: str) -> ReplayError:
        advice = "move whatever can change, such as the time, a random value or a query, into a step"
        return ReplayError(f"the workflow {self._type} isn't deterministic: one run {before}, but its replay {now}; {advice}")
