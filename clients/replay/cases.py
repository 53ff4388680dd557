"""A case is one job: a program, an interruption, and the history of what happened."""

from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from programs import Node

#: How often a step's execution fails.
ERROR_RATE = 0.35


class Event(NamedTuple):
    """A line of a history. The fencing token identifies the run, and is 0 outside runs.

    Interpreters write `begin`, `call`, `outcome` and `end`. The proxy and the runners write the other kinds.
    """

    token: int
    kind: str
    name: str = ""
    value: str = ""


@dataclass(eq=False)
class Case:
    """The fault occurs at the first suitable request from number `at` on. A step's execution counts as a request."""

    seed: int
    program: Node
    fault: str = "none"
    at: int = 0
    #: The file of the history. Its name is the job's id.
    path: Path = field(default_factory=Path)
    requests: list[str] = field(default_factory=list)
    #: The number of the request that was interrupted.
    interrupted_at: int | None = None
    #: The job after its end.
    job: dict[str, Any] = field(default_factory=dict)

    def random(self, *purpose: object) -> Random:
        """Return random numbers that don't depend on the order of requests."""
        return Random(repr((self.seed, *purpose)))

    def log(self, *words: object) -> None:
        """Append an event. All processes append to the same file, which orders their events."""
        with self.path.open("a") as file:
            file.write(" ".join(map(str, words)) + "\n")

    def history(self) -> list[Event]:
        """Return the events so far."""
        lines = (line.split(" ", 3) for line in self.path.read_text().splitlines())
        return [Event(int(token), *rest) for token, *rest in lines]


def is_error(outcome: str) -> bool:
    """Return whether a step's outcome is an error, such as `refuse-23`."""
    return outcome.startswith(("error-", "refuse-", "retry-"))
