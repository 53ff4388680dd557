"""Stores a job's steps, checkpoint, signals and messages within `App.inline`, as a server does."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any

from ._inline_children import InlineSet
from ._json import encoded
from ._saved_values import dumped
from ._steps import check_name
from ._strict_values import strictly_dumped
from .errors import IdConflict, QuorateError, TooLarge, WrongState

_NAMES_MAX, _BYTES_MAX = 1000, 1 << 20


class InlineSaves:
    """The values of one job. Its waits get `signals`, or time out at once."""

    def __init__(self, signals: Mapping[str, Any], messages: Sequence[tuple[str, Any]]) -> None:
        self._signals = signals
        self._saved: dict[str, Any] = {"steps": {}, "waits": {}, "checkpoint": None, "number": 0}
        self._saved |= {"errors": {}, "order": [], "restarts": 0}
        self._sizes: dict[tuple[str, str], int] = {("checkpoint", ""): 0}
        self._mailbox: list[dict[str, Any]] = []
        self._is_closed = False
        #: The keys of the messages that were sent.
        self.keys: set[str] = set()
        #: Its child sets, by name.
        self.sets: dict[str, InlineSet] = {}
        for topic, value in messages:
            self.send(topic, value, None)

    def read(self) -> dict[str, Any]:
        """Respond to `GET /work/saved`."""
        return dict(json.loads(encoded(self._saved)))

    def save(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to `POST /work/save`."""
        if error := request.get("error"):
            self._count("step", request["step"], error["message"])
            self._saved["errors"][request["step"]] = error if error["final"] else error | {"retry_in_ms": 0}
            if error["final"]:
                self._saved["order"].append(("step", request["step"]))
            return {"retry_in_ms": 0}
        value = deepcopy(request["value"])
        if "step" in request:
            self._count("step", request["step"], value)
            self._saved["steps"][request["step"]] = value
            self._saved["errors"].pop(request["step"], None)
            self._saved["order"].append(("step", request["step"]))
        else:
            self._count("checkpoint", "", value)
            self._saved |= {"checkpoint": value, "number": request["number"]}
        return request

    def wait(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to `POST /work/wait`."""
        name, topics, is_poll = request["name"], request.get("topics", ()), request.get("keep_lease")
        if name not in self._saved["waits"]:
            self._is_closed &= not topics
            if message := next((it for it in self._mailbox if it["topic"] in topics), None):
                self._mailbox.remove(message)
                self._end_wait(name, "signalled", message)
            elif name in self._signals and not topics:
                self.signal(name, self._signals[name])
            elif is_poll and request.get("timeout_ms") != 0:
                return {"status": "waiting"}  # Time is skipped only while no step runs.
            elif "timeout_ms" in request:
                self._is_closed |= request.get("close", False)
                self._end_wait(name, "timed_out", None)
            elif topics:
                raise QuorateError(f"the job would wait forever: supply a message with `inline(messages=[({topics[0]!r}, …)])`")
            else:
                raise QuorateError(f"the job would wait forever: supply its signal with `inline(signals={{{name!r}: …}})`")
        self._saved["order"].append(("wait", name))
        # A workflow is suspended all the same, so that the test replays it.
        return {"status": "waiting"} if request.get("workflow") and not is_poll else dict(deepcopy(self._saved["waits"][name]))

    def restart(self, state: Any) -> None:
        """Respond to `POST /work/restart`."""
        saved, self._is_closed = self._saved, False
        unread = {
            name: it for name, it in saved["waits"].items() if not (("wait", name) in saved["order"] or name in self.sets)
        }
        self.sets = {}
        saved |= {"steps": {}, "errors": {}, "order": [], "waits": unread}
        saved |= {"checkpoint": state, "number": saved["number"] + 1, "restarts": saved["restarts"] + 1}
        self._sizes = {("wait", name): self._sizes["wait", name] for name in unread}
        self._count("checkpoint", "", state)

    def send(self, topic: str, value: Any, key: str | None) -> bool:
        """Store a message, and return whether it is new."""
        check_name("topic", topic)
        if key in self.keys:
            return False
        if self._is_closed:
            raise WrongState(409, {"error": "the job has closed its mailbox", "code": "wrong_state"})
        self._mailbox.append({"topic": topic, "value": json.loads(strictly_dumped(value, "value"))})
        if key is not None:
            self.keys.add(key)
        return True

    def signal(self, name: str, value: Any) -> None:
        """Store a signal."""
        value = json.loads(dumped(value))
        if (known := self._saved["waits"].get(name)) is None:
            self._end_wait(name, "signalled", value)
        elif known["status"] == "timed_out":
            raise WrongState(409, {"error": f"the wait for {name!r} has timed out", "code": "wrong_state"})
        elif known["value"] != value:
            raise IdConflict(409, {"error": f"the job has the signal {name!r} with another value", "code": "id_conflict"})

    def _end_wait(self, name: str, status: str, value: Any) -> None:
        self._count("wait", name, value)
        self._saved["waits"][name] = {"status": status, "value": value, "read": True}

    def _count(self, kind: str, name: str, value: Any) -> None:
        self._sizes[kind, name] = len(encoded(value))
        if len(self._sizes) - 1 > _NAMES_MAX or sum(self._sizes.values()) > _BYTES_MAX:
            error = f"a job has at most {_NAMES_MAX} steps, sleeps and signals, and {_BYTES_MAX} bytes of values"
            raise TooLarge(413, {"error": error, "code": "payload_too_large"})
