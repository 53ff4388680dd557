"""The items of a child set, encoded for `POST /work/children`."""

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any

from ._batches import bytes_max
from ._json import encoded
from ._tags import TAGS_MAX, fit_trace_tags, option_tags
from ._tracing import Tracer, with_trace_tags
from ._validation import PAYLOAD_MAX, validated
from ._values import ValueCodec
from .jobs import as_sent

#: The tag with which the servers name a child's parent.
PARENT_TAG = "quorate.parent"
#: The most items of a set, and of one request.
_ITEMS_MAX, _PAGE_MAX = 1_000_000, 1000
_SORTED = json.JSONEncoder(sort_keys=True, separators=(",", ":"))
#: The options that a child can't have, each with the way to clear it.
_FORBIDDEN = {
    "unique": "clear it with `task.options(unique=False).job(…)`",
    "group": "clear it with `task.options(group=None).job(…)`, or with `task.job(…) | {'group': None}` for a Django task",
    "id": "remove it, because a repeated add continues the same children",
    "depends_on": "pass results instead of jobs as arguments, or make the child a workflow that uses `job.call`",
}


class ChildItems:
    """Checks all items before the first one is sent, and keeps only their JSON."""

    def __init__(
        self, jobs: Iterable[Mapping[str, Any]], tracers: Iterable[Tracer], *, has_digest: bool = True, is_batch: bool = False
    ) -> None:
        self._items: list[bytes] = []
        self._is_batch = is_batch
        self._hash, self._trace = hashlib.sha256() if has_digest else None, with_trace_tags({}, tracers)
        #: The options of the last item that was validated.
        self._checked: dict[str, Any] | None = None
        #: What converts each item's result.
        self.codecs: list[ValueCodec | None] = []
        #: The first item's queue.
        self.queue: str | None = None
        for job in jobs:
            self.add(job)

    @property
    def total(self) -> int:
        """The number of items."""
        return len(self._items)

    @property
    def digest(self) -> str | None:
        """Identifies the items' types and payloads, and a batch's queues. A deploy may change those of a waiting workflow."""
        return None if self._hash is None else self._hash.hexdigest()[:32]

    def add(self, job: Mapping[str, Any]) -> None:
        """Append an item. Raises if it can't be a child."""
        if self.total == _ITEMS_MAX:
            raise ValueError(f"a gather or a batch has at most {_ITEMS_MAX:,} items: let each child gather a part of them")
        self._items.append(item := encoded(body := _as_item(self.total, job, self._trace)))
        if (options := body | {"payload": None}) != self._checked or len(item) > PAYLOAD_MAX:
            validated(body)
            self._checked = options
        if self._hash is not None:
            self._hash.update(f"{body.get('work_type', 'default')}\n{_sorted_json(body['payload'])}\n".encode())
            if self._is_batch:
                self._hash.update(body.get("queue", "default").encode())
        self.codecs.append(getattr(job, "_codec", None))
        self.queue = self.queue or body.get("queue", "default")

    def page(self, offset: int, *, is_empty: bool = False, **fields: Any) -> bytes:
        """Return the members of a request's JSON object, with as many items from `offset` as it should have."""
        items = [] if is_empty else self._items[offset : offset + _PAGE_MAX]
        bytes_left = bytes_max(())
        for count, item in enumerate(items):
            if (bytes_left := bytes_left - len(item)) < 0:
                del items[max(count, 1) :]
                break
        fields |= {"total": self.total, "digest": self.digest, "offset": offset}
        head = encoded({name: it for name, it in fields.items() if it is not None})[1:-1]
        return b'%b,"items":[%b]' % (head, b",".join(items))


def _as_item(index: int, job: Mapping[str, Any], trace: dict[str, str]) -> dict[str, Any]:
    if not isinstance(job, Mapping):
        raise TypeError(f"item {index} must be `task.job(…)`, or a dict with a `payload` and options, got {job!r:.100}")
    options = dict(job)
    for name, advice in _FORBIDDEN.items():
        if options.pop(name, None):
            raise ValueError(f"item {index} ({job.get('type', 'default')}) has `{name}`, which a child can't have: {advice}")
    options.pop("on_duplicate", None)
    if trace or options.get("tags"):
        reserved = {PARENT_TAG, *option_tags(options)}
        options["tags"] = fit_trace_tags(trace | dict(options.get("tags") or {}), reserved=reserved)
        if len(options["tags"].keys() | reserved) > TAGS_MAX:
            most = TAGS_MAX - len(reserved)
            raise ValueError(f"item {index} ({job.get('type', 'default')}) is a child, so it can have at most {most} tags")
    return as_sent(options.pop("payload", None), options)


def _sorted_json(payload: Any) -> str:
    try:
        return _SORTED.encode(payload)
    except TypeError:  # Keys of different types have no order.
        return _SORTED.encode(json.loads(encoded(payload)))
