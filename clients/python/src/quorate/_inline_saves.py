"""Stores a job's steps, checkpoint, waits and messages within `App.inline`, as a server does."""

import json
from collections.abc import Sequence
from copy import deepcopy
from typing import Any

from ._inline_children import InlineSet
from ._json import encoded
from ._path import is_changed
from ._steps import check_name
from ._strict_values import strictly_dumped
from .errors import QuorateError, TooLarge, WrongState

_NAMES_MAX, _BYTES_MAX = 1000, 1 << 20


class InlineSaves:
    """The values of one job. Its waits get a message, or time out at once."""

    def __init__(self, messages: Sequence[tuple[str, Any]]) -> None:
        self._saved: dict[str, Any] = {"steps": {}, "waits": {}, "checkpoint": None, "number": 0}
        self._saved |= {"errors": {}, "order": [], "restarts": 0}
        #: The steps that have begun, and have saved nothing since.
        self._started: dict[str, None] = {}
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
        return dict(json.loads(encoded(self._saved))) | {"started": list(self._started)}

    def proceed(self, request: dict[str, Any], step_attempts: int) -> dict[str, Any]:
        """Respond to `POST /work/proceed`."""
        step, changed = request.get("step"), request.get("changed", ())
        call = ("wait", request["wait"]) if "wait" in request else ("step", step)
        begun = self._begun()
        called = set(begun) if request.get("caught_up") else {(kind, name) for kind, name in request["called"]}
        missed = next((name for kind, name in begun if (kind, name) not in called and not is_changed(name, changed)), None)

        reason = None
        if missed is not None and call not in begun and not (call[1] and is_changed(call[1], changed)):
            doing = f"start {call[1]!r}" if call[1] else "end"
            advice = "Restore the code that called it, or list the added and removed steps in `changed`"
            reason = f"it can't {doing}, because an earlier run called {missed!r} and this one hasn't. {advice}"
        elif step in self._started and request.get("max_attempts", step_attempts) == 1:
            reason = f"step {step} was interrupted, and has only one attempt"
        elif step is not None:
            self._started[step] = None

        status = "allowed" if reason is None else "held" if request.get("keep_lease") else "stopped"
        return {"status": status, "caught_up": missed is None, "reason": reason}

    def _begun(self) -> list[tuple[str, str]]:
        """Return the calls that every run must repeat."""
        steps = [*self._saved["steps"], *self._saved["errors"], *self._started]
        receives = [name for name, it in self._saved["waits"].items() if it["status"] == "signalled"]
        return [*(("step", it) for it in steps), *(("wait", it) for it in (*self.sets, *receives))]

    def save(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to `POST /work/save`."""
        self._started.pop(request.get("step", ""), None)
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
            elif is_poll and request.get("timeout_ms") != 0:
                return {"status": "waiting"}  # Time is skipped only while no step runs.
            elif "timeout_ms" in request:
                self._is_closed |= request.get("close", False)
                self._end_wait(name, "timed_out", None)
            else:
                raise QuorateError(f"the job would wait forever: supply a message with `inline(messages=[({topics[0]!r}, …)])`")
        self._saved["order"].append(("wait", name))
        # The job is suspended all the same, so that the test replays it.
        return dict(deepcopy(self._saved["waits"][name])) if is_poll else {"status": "waiting"}

    def restart(self, state: Any) -> None:
        """Respond to `POST /work/restart`."""
        saved, self._is_closed = self._saved, False
        self.sets, self._started, self._sizes = {}, {}, {}
        saved |= {"steps": {}, "errors": {}, "order": [], "waits": {}}
        saved |= {"checkpoint": state, "number": saved["number"] + 1, "restarts": saved["restarts"] + 1}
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

    def end_set(self, name: str, counts: dict[str, Any]) -> None:
        """Store the final counts of a child set, for its wait."""
        self._end_wait(name, "signalled", counts)

    def _end_wait(self, name: str, status: str, value: Any) -> None:
        self._count("wait", name, value)
        self._saved["waits"][name] = {"status": status, "value": value, "read": True}

    def _count(self, kind: str, name: str, value: Any) -> None:
        self._sizes[kind, name] = len(encoded(value))
        if len(self._sizes) - 1 > _NAMES_MAX or sum(self._sizes.values()) > _BYTES_MAX:
            error = f"a job has at most {_NAMES_MAX} steps and waits, and {_BYTES_MAX} bytes of values"
            raise TooLarge(413, {"error": error, "code": "payload_too_large"})
