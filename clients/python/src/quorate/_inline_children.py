"""Stores a child set within `App.inline`, as a server does."""

import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, get_args

from ._json import encoded
from .children import ChildState
from .errors import IdConflict
from .jobs import Job, stored_result

BATCH_TYPE = "quorate.batch"
#: How much of a child's error its parent gets, bytes.
_ERROR_MAX = 256


@dataclass
class InlineSet:
    """The children of a `gather` or a batch."""

    total: int
    digest: str | None
    ids: list[str] = field(default_factory=list)

    def new_items(self, page: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the items of a page that the set lacks."""
        if (page["total"], page.get("digest")) != (self.total, self.digest):
            raise IdConflict(409, {"error": f"job {page['work_id']} already exists with other items", "code": "id_conflict"})
        return list(page["items"][len(self.ids) - page["offset"] :])

    def read(self, jobs: Mapping[str, Job]) -> dict[str, Any]:
        """Respond to `GET /work/children`, with all rows. The reader filters them."""
        rows = [_row(index, jobs[it]) for index, it in enumerate(self.ids)]
        states = Counter(it["state"] for it in rows)
        counts = {"total": self.total, "added": len(rows)} | {it: states[it] for it in get_args(ChildState)}
        return {"counts": counts, "items": json.loads(encoded(rows))}


def _row(index: int, job: Job) -> dict[str, Any]:
    state, error = (
        job.state if job.has_ended else "unfinished",
        job.error and job.error.encode()[:_ERROR_MAX].decode(errors="ignore"),
    )
    row = {"index": index, "work_id": job.id, "state": state, "result": stored_result(job), "error": error}
    if job.result_omitted is not None:
        row |= {"omitted": True, "omitted_reason": f"the result of child {index} is omitted: {job.result_omitted}"}
    return row
