"""What a job has saved in order to resume."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

#: A sleep that is over is `timed_out`.
WaitStatus = Literal["waiting", "signalled", "timed_out"]


@dataclass(frozen=True, slots=True)
class SavedWait:
    """A sleep, a wait, or a signal that came before its wait."""

    status: WaitStatus
    #: The signal's value.
    value: Any


@dataclass(frozen=True, slots=True)
class Saved:
    """A job's saved values, as JSON. A completed job has no values."""

    steps: Mapping[str, Any]
    waits: Mapping[str, SavedWait]
    #: The last checkpoint and its number; `None` and 0 if there is none.
    checkpoint: Any
    number: int

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> Saved:
        """Read a response of the HTTP API."""
        waits = {name: SavedWait(it["status"], it["value"]) for name, it in raw["waits"].items()}
        return cls(raw["steps"], waits, raw["checkpoint"], raw["number"])


@dataclass(frozen=True, slots=True)
class SavedSummary:
    """What a job has saved, without the values of its steps and signals."""

    #: The names of its steps, oldest first.
    steps: list[str]
    waits: Mapping[str, WaitStatus]
    #: The sleep or signal that it waits for now.
    waiting_for: str | None
    #: The last checkpoint and its number; `None` and 0 if there is none.
    checkpoint: Any
    number: int

    @classmethod
    def of(cls, raw: Mapping[str, Any]) -> SavedSummary:
        """Read the field `saved` of a job."""
        steps, waits = [it["name"] for it in raw["steps"]], {it["name"]: it["status"] for it in raw["waits"]}
        return cls(steps, waits, raw.get("waiting_for"), raw["checkpoint"], raw["number"])
