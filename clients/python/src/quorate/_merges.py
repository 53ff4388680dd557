"""Warnings about adds that may not do what their caller meant."""

from collections.abc import Mapping
from math import inf
from typing import Any

from ._clock import monotonic
from ._logs import log
from .errors import with_option_names

#: The shortest time between two warnings of one kind, s.
_WARNING_INTERVAL = 60.0


class MergeWarnings:
    """Warns of each kind of problem at most once per minute."""

    def __init__(self) -> None:
        self._warned_at: dict[str, float] = {}

    def hint(self, response: Mapping[str, Any]) -> None:
        """Pass on the server's hint about an add: a merge that loses something, or a time that is probably a mistake."""
        if hint := response.get("hint"):
            if response.get("duplicate"):
                self._throttled("%s", hint)
            else:
                self._throttled("enqueued job %s", f"{response['work_id']}: {with_option_names(hint)}")

    def merged_into_caller(self, id: str) -> None:
        """Warn that a job's add was merged into the job itself."""
        self._throttled(
            'an add in job %s was merged into that same job, so no further job will run: use `on_duplicate="follow"`', id
        )

    def _throttled(self, template: str, value: str) -> None:
        if (now := monotonic()) - self._warned_at.get(template, -inf) >= _WARNING_INTERVAL:
            self._warned_at[template] = now
            log.warning(template, value)
