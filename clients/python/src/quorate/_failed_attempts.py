"""Shows the failed attempts of a job to whoever waits for it."""

import re
import time
from collections.abc import Mapping
from typing import Any

from ._logs import log

#: The ends of failed and lost attempts, each with a text for attempts that have no error.
_FAILURES = {"failed": "no error was reported", "expired": "its lease expired", "worker_down": "its worker died"}
#: The reason with which a workflow is released for a step's backoff.
_STEP_FAILURE = re.compile(r"step .+ failed: ")


class FailedAttempts:
    """What one wait has seen of its job's failures."""

    def __init__(self) -> None:
        self._reported: set[int] = set()
        #: The latest failure, in words.
        self.last: str | None = None

    def report(self, job: Mapping[str, Any]) -> None:
        """Log a warning for each new failure of an unfinished job."""
        for attempt, text in _failures(job):
            self.last = text
            if attempt["token"] not in self._reported:
                self._reported.add(attempt["token"])
                log.warning("job %s: %s; %s", job["work_id"], text, _outlook(job, attempt))


def _failures(job: Mapping[str, Any]) -> list[tuple[Mapping[str, Any], str]]:
    """Return the attempts that have failed since the job's last retry or move, oldest first, each with a description."""
    is_running = job["state"] in ("claimed", "running")
    found, highest = [], job.get("attempt", 0) - is_running
    for attempt in reversed(job.get("attempts", ())):
        if attempt.get("end") in _FAILURES:
            if attempt["attempt"] > highest:
                break
            highest = attempt["attempt"]
            error = attempt.get("error") or _FAILURES[attempt["end"]]
            found.append((attempt, f"attempt {highest} of {job['max_attempts']} failed: {error}"))
        elif _STEP_FAILURE.match(attempt.get("reason") or ""):
            found.append((attempt, attempt["reason"]))
    return [(attempt, text.partition("\n")[0]) for attempt, text in reversed(found)]


def _outlook(job: Mapping[str, Any], attempt: Mapping[str, Any]) -> str:
    if attempt is not job["attempts"][-1]:
        return "the next attempt has started"
    seconds = job.get("run_at_ms", 0) / 1000 - time.time() if job["state"] == "scheduled" else 0
    return f"the next attempt is due in {seconds:.0f} s" if seconds >= 1 else "the next attempt is due now"
