"""What a workflow's function has called and seen in one run, and the order in which an `async` function gets its outcomes."""

import asyncio
import heapq
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from operator import attrgetter, methodcaller
from typing import Any

from ._context import _current
from .errors import StepFailed, Suspended, WaitTimedOut

#: How many iterations of the event loop a function gets to react to an outcome. Each nested `gather` takes two.
YIELDS = 32
#: Each step scans the callbacks of all jobs. With these, the scan runs no Python code.
_context_of_callback, _job_of_context = attrgetter("_context"), methodcaller("get", _current)


class Call:
    """A step or a wait."""

    #: The position of its outcome in the job's order, once it has one.
    position: int | None = None
    #: A step's value, or the `status` and `value` of a wait.
    value: Any = None
    #: A step's latest error, as the servers store it, and when its next attempt is due.
    error: dict[str, Any] | None = None
    retry_at = 0.0
    #: Whether that error is unsaved, so that the backoff must pass in this process.
    is_unsaved = False
    is_running = False
    #: Whether it is the wait of a `call` or `gather`.
    is_set = False
    #: In an `async` function: what the caller awaits, and the task that produces the outcome.
    future: asyncio.Future[None] | None = None
    task: asyncio.Task[None] | None = None

    def __init__(self, kind: str, name: str, seen: int) -> None:
        self.kind, self.name = kind, name
        #: How many outcomes the function had got before this call.
        self.seen = seen

    @property
    def has_failed(self) -> bool:
        """Whether its outcome is a step's error, or a set's timeout or unsuccessful children."""
        if self.position is None or not self.is_set:
            return self.position is not None and bool(self.error)
        return bool(self.value["status"] == "timed_out" or self.value["value"]["completed"] < self.value["value"]["total"])

    @property
    def is_cancelled(self) -> bool:
        """Whether its caller was cancelled."""
        return self.future is not None and self.future.cancelled()


class History:
    """The calls of one run. It decides which errors the function may have acted on."""

    def __init__(self, saved: dict[str, Any]) -> None:
        self._saved = saved
        #: The positions of the saved outcomes that this run hasn't asked for yet.
        self._uncalled = {(kind, name): position for position, (kind, name) in enumerate(saved["order"])}
        self._length = len(self._uncalled)
        sets = (("wait", name) for name, it in saved["waits"].items() if "children" in it or has_ended(it))
        #: The steps and sets that the run hasn't called, and that have no position, such as a step between two attempts.
        self._unplaced = {*(("step", it) for it in (*saved["errors"], *saved.get("started", ()))), *sets} - set(self._uncalled)
        self.calls: list[Call] = []
        #: The numbers of the last delivered outcome and of the last error or wait among them: now, and at the latest call.
        self._seen = self._turn = self._seen_at_call = self._turn_at_call = 0

    @property
    def progress(self) -> int:
        """A number that grows with each call and each new outcome."""
        return len(self.calls) + self._length

    def call(self, kind: str, name: str) -> Call:
        """Record a call, and return it with what earlier runs have saved."""
        self.calls.append(call := Call(kind, name, self._seen))
        self._seen_at_call, self._turn_at_call = self._seen, self._turn
        call.position = self._uncalled.pop((kind, name), None)
        self._unplaced.discard((kind, name))
        if kind == "wait":
            call.value = self._saved["waits"].get(name)
        else:
            call.value, call.error = self._saved["steps"].get(name), self._saved["errors"].get(name)
        return call

    def append(self, call: Call) -> None:
        """Put a new outcome last in the order."""
        call.position, self._length = self._length, self._length + 1

    def deliver(self, call: Call) -> None:
        """Record that the function gets an outcome."""
        self._seen += 1
        if call.error or call.kind == "wait":
            self._turn = self._seen

    def forgettable(self, raised: list[str]) -> list[str]:
        """Return the failed steps and sets that `queue retry` may repeat. The errors of `raised` ended the function."""
        # An earlier run got further than this one, perhaps because of an error.
        unreached = max(self._uncalled.values(), default=-1)
        if self._unplaced:
            unreached = len(self._saved["order"]) - 1
        failed = [it for it in self.calls if it.has_failed and it.position is not None and it.position > unreached]
        # A step that values have overtaken may have lost a race.
        return [
            it.name for it in failed if self._turn_at_call <= it.seen and (self._seen_at_call <= it.seen or it.name in raised)
        ]


def has_ended(wait: dict[str, Any] | None) -> bool:
    """Return whether a wait has a set's final counts, as it does when the children have woken the job."""
    return wait is not None and isinstance(wait["value"], dict) and wait["value"].keys() >= {"added", "unfinished"}


def failed_steps(error: BaseException | None) -> Iterator[str]:
    """Name the steps and sets whose error is an exception, a member of its group, or its cause. The outermost comes first."""
    left, visited = [error], set()
    while left:
        if (it := left.pop()) is not None and id(it) not in visited:
            visited.add(id(it))
            left += [it.__cause__ or it.__context__, *(it.exceptions[::-1] if isinstance(it, BaseExceptionGroup) else ())]
            if isinstance(it, StepFailed):
                yield it.step
            elif isinstance(it, WaitTimedOut) and it._set:
                yield it._set


class Sequencer:
    """Delivers outcomes in their saved order, each after the function has reacted to the previous one.

    New work starts only when no outcome is left to deliver.
    """

    def __init__(self, job: object) -> None:
        self._job, self._loop = job, asyncio.get_running_loop()
        #: The calls that aren't delivered yet, each with its caller.
        self.pending: dict[Call, asyncio.Task[Any] | None] = {}
        self._outcomes: list[tuple[int, Call]] = []
        self._unstarted: list[tuple[Call, Callable[[], Coroutine[Any, Any, None]], Context]] = []
        self._yields_left = 0
        #: How many branches are within `paused`, and whether no tick is scheduled because of them.
        self._pauses, self._is_paused = 0, False
        #: How many outcomes were delivered, and the greatest of their positions.
        self._delivered, self._passed = 0, -1
        #: Whether the function may still be reacting to an outcome.
        self.is_busy = False
        #: Whether the function has ended, so that its remaining branches get no more outcomes.
        self.is_stopped = False

    def was_skipped(self, call: Call) -> bool:
        """Return whether a call has missed its turn because its branch awaited something else.

        A call in reaction to an outcome is in time, because a step that a deploy has inserted comes last in the order.
        """
        return call.position is not None and call.position < self._passed and not self.is_busy

    def enter(self, call: Call, produce: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Future[None]:
        """Return the future of a call's delivery. Without a saved outcome, `produce` runs in a task, and calls `resolve`."""
        call.future, self.pending[call] = self._loop.create_future(), asyncio.current_task()
        if call.position is None:
            self._unstarted.append((call, produce, copy_context()))
            self.advance()
        else:
            self.resolve(call)
        return call.future

    def resolve(self, call: Call) -> None:
        """Queue a call's outcome, if it has one."""
        if call.position is not None:
            heapq.heappush(self._outcomes, (call.position, call))
            self.advance()
        elif call.is_cancelled:
            self.pending.pop(call, None)

    def advance(self) -> None:
        """Deliver or start something once the function is idle."""
        self._yields_left = YIELDS
        if not self.is_busy:
            self._tick()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Count a block as part of the function's reaction, although it awaits a request. So its duration changes no order."""
        self._pauses += 1
        self.advance()
        try:
            yield
        finally:
            self._pauses -= 1
            if self._is_paused:
                self._is_paused, self._yields_left = False, YIELDS
                self._loop.call_soon(self._tick)

    def _tick(self) -> None:
        if self._pauses:
            self.is_busy = self._is_paused = True
            return
        self._yields_left -= 1
        self.is_busy = (self._yields_left >= 0 and self._may_be_reacting()) or (self._deliver() and self._watches_reaction())
        if self.is_busy:
            self._loop.call_soon(self._tick)
        elif self._unstarted:
            unstarted, self._unstarted = self._unstarted, []
            for call, produce, context in unstarted:
                call.task = self._loop.create_task(produce(), context=context)

    def _watches_reaction(self) -> bool:
        """Return whether other calls are pending, or some were skipped. Sequential steps need no yield."""
        return bool(self.pending) or self._delivered <= self._passed

    def _may_be_reacting(self) -> bool:
        # All the yields cost more than a step. asyncio's own loop shows whether the job has anything to run in them.
        # A task factory may start a branch while its parent is still running.
        if self._loop.get_task_factory() is None:
            try:
                ready = self._loop._ready  # type: ignore[attr-defined]
                return bool(ready) and self._job in map(_job_of_context, map(_context_of_callback, ready.copy()))
            except AttributeError:
                pass
        return True

    def _deliver(self) -> bool:
        while self._outcomes and not self.is_stopped:
            position, call = heapq.heappop(self._outcomes)
            del self.pending[call]
            self._delivered, self._passed = self._delivered + 1, max(self._passed, position)
            if call.future is not None and not call.future.done():
                call.future.set_result(None)
                self._yields_left = YIELDS
                return True
        return False

    def unwind(self, reason: Suspended) -> None:
        """Raise `Suspended` in all callers."""
        self.is_stopped = True
        for call, caller in self.pending.items():
            if call.future is not None and not call.future.done():
                call.future.set_exception(Suspended(*reason.args))
                if caller is not None:  # asyncio would log the exception of a branch that nobody awaits.
                    caller.add_done_callback(lambda it: it.cancelled() or it.exception())

    def close(self) -> None:
        """Cancel the remaining branches and steps."""
        self.is_stopped = True
        self._unstarted.clear()
        for call in self.pending:
            for it in filter(None, (call.future, call.task)):
                it.cancel()
