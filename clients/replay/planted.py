"""Deliberate bugs, which show that the test can fail. Run this file to check that they still fit the clients' sources."""

import shutil
from pathlib import Path
from typing import NamedTuple

CLIENTS_FOLDER = Path(__file__).resolve().parent.parent


class Bug(NamedTuple):
    """A replacement in a client's code, and the check that must find it."""

    client: str
    check: str
    old: str
    new: str

    def file(self, clients: Path, *patterns: str) -> Path:
        """Return the only file with the code to replace."""
        files = [it for pattern in patterns for it in clients.glob(pattern) for _ in range(it.read_text().count(self.old))]
        assert len(files) == 1, f"{self.old!r} occurs {len(files)} times in the clients: update {__file__}"
        return files[0]

    def plant(self, clients: Path, copy: Path) -> Path:
        """Return a copy of the built clients with this bug."""
        for part in ("python/src", "typescript/dist/cjs"):
            shutil.copytree(clients / part, copy / part)
        file = self.file(copy, "python/src/quorate/*.py", "typescript/dist/cjs/index.js")
        file.write_text(file.read_text().replace(self.old, self.new))
        return copy


_UNSAVED_ERROR = "is_final:\n                await self.saves.save_outcome(call.name, field)", "is_final:"
BUGS = [
    # A step's final error is raised, but not saved.
    Bug("python", "outcome", *_UNSAVED_ERROR),
    Bug("asyncio", "outcome", *_UNSAVED_ERROR),
    Bug("typescript", "outcome", 'await this.store.save({ kind: "outcome", verb: "save",', "void ({"),
    # Outcomes are replayed in the order of the calls.
    Bug(
        "asyncio",
        "order",
        "heapq.heappush(self._outcomes, (call.position,",
        "heapq.heappush(self._outcomes, (self._loop.time() - 1e9,",
    ),
    Bug("typescript", "order", "other.position <= position", "true"),
    # The job ends without waiting for its other branches.
    Bug("asyncio", "unfinished", "await self.calls.until(lambda: not self.scheduler.open)", "pass"),
    Bug("typescript", "unfinished", "await this.#scheduler.until(() => !this.#scheduler.hasSteps);", ""),
    # Children's outcomes come in the wrong order.
    Bug("python", "rows", 'for row in page["items"]:', 'for row in reversed(page["items"]):'),
    Bug("typescript", "rows", "this.#value.items.filter(", "this.#value.items.toReversed().filter("),
    # A later run gives its children another name. The server stops it before it adds them again.
    Bug("python", "stopped", " mismatch = (", " name += str(workflow._job.token % 2); mismatch = ("),
    # A retry runs failed children again, although their parent has acted on the failure.
    Bug("python", "stopped", "for it in failed if self._turn_at_call", "for it in failed if it.is_set or self._turn_at_call"),
    # A parent waits under a name that its children don't signal.
    Bug("python", "stuck", "if is_added:", "call.name += '-other'\n        if is_added:"),
    # A run reports that it has caught up, without asking.
    Bug("python", "path", "self._is_caught_up = False", "self._is_caught_up = True"),
    Bug("asyncio", "path", "self._is_caught_up = False", "self._is_caught_up = True"),
    Bug("typescript", "path", "#isCaughtUp = false", "#isCaughtUp = true"),
]

if __name__ == "__main__":
    for bug in BUGS:
        bug.file(CLIENTS_FOLDER, "python/src/quorate/*.py", "typescript/src/*.ts")
