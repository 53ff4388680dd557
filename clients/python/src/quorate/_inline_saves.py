"""Stores a job's steps, checkpoint and signals within `App.inline`, as a server does."""

from __future__ import annotations

import json
from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from ._json import encoded
from ._saved_values import dumped
from .errors import IdConflict, QuorateError, TooLarge, WrongState

_NAMES_MAX, _BYTES_MAX = 1000, 1 << 20


class InlineSaves:
    """The values of one job. Its waits get `signals`, or time out at once."""

    def __init__(self, signals: Mapping[str, Any]) -> None:
        self._signals = signals
        self._saved: dict[str, Any] = {"steps": {}, "waits": {}, "checkpoint": None, "number": 0}
        self._sizes: dict[tuple[str, str], int] = {("checkpoint", ""): 0}

    def read(self) -> dict[str, Any]:
        """Respond to `GET /work/saved`."""
        return deepcopy(self._saved)

    def save(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to `POST /work/save`."""
        value = deepcopy(request["value"])
        if "step" in request:
            self._count("step", request["step"], value)
            self._saved["steps"][request["step"]] = value
        else:
            self._count("checkpoint", "", value)
            self._saved |= {"checkpoint": value, "number": request["number"]}
        return request

    def wait(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to `POST /work/wait`."""
        if (name := request["name"]) not in self._saved["waits"]:
            if name in self._signals:
                self.signal(name, self._signals[name])
            elif "timeout_ms" in request:
                self._end_wait(name, "timed_out", None)
            else:
                raise QuorateError(f"the job would wait forever: supply its signal with `inline(signals={{{name!r}: …}})`")
        return dict(deepcopy(self._saved["waits"][name]))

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
