"""One run of a workflow: its steps with their retries and saved errors, and an end that waits for all branches."""

import asyncio
import inspect
import json
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from math import inf
from typing import Any, NoReturn

from ._await_guard import AwaitGuard
from ._clock import monotonic
from ._failures import async_step_advice, described, step_error
from ._fenced_calls import SHORTAGE_DELAY, WAITS, FencedCalls, HeldJob
from ._io import run
from ._json import encoded
from ._logs import log_for
from ._path import Path
from ._replay import Call, History, Sequencer, failed_steps
from ._saved_values import result_codec
from ._saves import Saves
from ._scheduler import Scheduler
from ._steps import check_name, enclosing, is_suspension, stored_result
from ._strict_values import strictly_dumped
from .errors import Refuse, ResultOmitted, Retry, StepFailed, Suspended, WrongState
from .jobs import as_pause, milliseconds

#: The longest backoff after an error that the cluster had no space for, s.
_LOCAL_BACKOFF_MAX = 60
#: A step that blocks the event loop for this long causes a warning, s.
_BLOCKING_MAX = 0.25
#: The value of a shorter step may be saved with the run's next request, s.
_SHORT_STEP = 0.02


class Workflow:
    """One run of a workflow's function. Its threads or asyncio tasks may make calls in parallel."""

    #: These exist once the saved outcomes are loaded.
    history: History
    scheduler: Scheduler
    _path: Path

    def __init__(self, job: HeldJob, calls: FencedCalls, changed: tuple[str, ...]) -> None:
        self._job, self.calls, self.saves = job, calls, Saves(job, calls)
        #: The names that a deploy has added, removed or changed.
        self.changed = changed
        self._lock = threading.Lock()
        #: The kinds and names of the calls, and the kinds of warnings that were given.
        self._names: set[tuple[str, str]] = set()
        self._warnings: set[str] = set()
        self._saved: dict[str, Any] = {}
        self._awaits = AwaitGuard()
        #: An error that the function must not catch, and what the function has raised.
        self._fatal: BaseException | None = None
        self._raised: BaseException | None = None
        #: Whether new calls are rejected, and whether the function has returned or raised.
        self._is_closed = self._has_ended = False
        self._loaded_at = 0.0

    def run(self, function: Callable[[], Any]) -> Any:
        """Run a plain function. Returns a coroutine if it turns out to be `async`."""
        run(self._begin())
        try:
            result = function()
        except BaseException as error:
            run(self._end(error))
            raise
        if inspect.isawaitable(result):
            return self.run_async(lambda: result)
        run(self._end(None))
        return result

    async def run_async(self, function: Callable[[], Any]) -> Any:
        """Run an `async` function."""
        if not self._saved:
            await self._begin()
        self.scheduler.sequencer, self.saves.lock = Sequencer(self._job), asyncio.Lock()
        self.scheduler.threads = {threading.get_ident()}
        try:
            result = await function()
        except BaseException as error:
            await self._end(error)
            raise
        else:
            await self._end(None)
            return result
        finally:
            self._is_closed = True
            self.scheduler.sequencer.close()

    async def _begin(self) -> None:
        saved = await self.calls.read("&workflow=true&messages=true")
        if (delay_ms := saved.get("postpone_ms")) is not None:
            why = "the cluster is short of space, and earlier jobs of this type wait for their children"
            await self._job.release(delay_ms / 1000, reason=why, unstarted=True)
            self.calls.suspend("was postponed")
        self._saved = saved
        self.history, self._loaded_at = History(self._saved), monotonic()
        self.scheduler = Scheduler(self._job, self.calls, self.saves, self.history, self._check)
        self._path = Path(self._job, self.calls, self.saves, self.history, self.scheduler, self.changed)

    async def _end(self, error: BaseException | None) -> None:
        self._raised, self._has_ended = error, True
        if isinstance(error, Exception | None) and self.calls.end is not None:
            self.calls.check()  # The function has swallowed its suspension, as `gather(return_exceptions=True)` does.
        if not (self._job.is_settled or _is_interruption(error)):
            await self._finish(is_failure=error is not None)

    async def before_end(self, *, is_failure: bool) -> None:
        """Prepare for a call of `complete` or `fail`, unless the function has ended already."""
        if self._saved and not self._has_ended:
            await self._finish(is_failure=is_failure)

    def after_end(self) -> None:
        """Unwind the function's other branches after its own `complete` or `fail`, because they get no more outcomes."""
        if self._saved and not (self._has_ended or enclosing.get()):  # A step unwinds them when it returns.
            with suppress(Suspended):
                self._abort(Suspended(f"job {self._job.id} has ended"))

    def releasing(self) -> AbstractAsyncContextManager[None]:
        """Surround a call of `release`."""
        return self.scheduler.snoozing() if self._saved else nullcontext()

    async def _finish(self, *, is_failure: bool) -> None:
        """Let every called step run and save, without further retries, before the job completes, fails or restarts."""
        self.scheduler.is_ending = True
        self.scheduler.leave_step()
        if self.scheduler.sequencer is not None:
            self.scheduler.sequencer.is_stopped = True
            self.scheduler.sequencer.advance()
            await self.calls.until(self.scheduler.is_caught_up)
        self._is_closed = True
        await self.calls.until(lambda: not self.scheduler.open)

        if not is_failure:
            self._fatal = self._fatal or self._awaits.error(is_ending=True)
        if not (is_failure or self._fatal):
            try:
                await self._path.before_end()
            except Suspended as stop:
                self._abort(stop)
            except Exception as error:
                self._fatal = error

        if is_failure or self._fatal:
            async with self.saves.lock:
                await self.saves.flush(at_once=True)
        if self._fatal is not None:
            raise self._fatal from self._fatal.__cause__

    def as_failure(self, body: dict[str, Any]) -> dict[str, Any]:
        """Return the body of `POST /work/fail` with the steps and sets that `queue retry` runs again."""
        if not self._saved or self._saved.get("read_only"):
            return body
        forget = self.history.forgettable(list(failed_steps(self._raised)))
        return self.scheduler.pauses | body | {"forget": forget}

    @property
    def restarts(self) -> int:
        """How often the job has restarted."""
        return int(self._saved.get("restarts", 0))

    def last_checkpoint(self) -> bytes:
        """Return the state of the last restart as JSON."""
        self.calls.check()
        return encoded(self._saved["checkpoint"])

    def track(self, name: str, call: Callable[[], Coroutine[Any, Any, Any]]) -> Coroutine[Any, Any, Any]:
        """Return the coroutine of a call, which the function must await."""
        return self._awaits.track(name, call())

    def _abort(self, error: BaseException) -> NoReturn:
        """Unwind the function, and then fail the attempt. A catchable error could lead to another branch."""
        if not isinstance(error, Suspended):
            self._fatal, error = self._fatal or error, Suspended(f"job {self._job.id} fails: {error}")
        if self.scheduler.sequencer is not None and threading.get_ident() in self.scheduler.threads:
            self.scheduler.sequencer.unwind(error)
        raise error

    def _check(self) -> None:
        self.calls.check()
        if self._fatal is not None:
            self._abort(self._fatal)

    def _warn(self, kind: str, text: str) -> None:
        """Warn in the worker's log and in the job's log, once per run and kind."""
        if kind not in self._warnings:
            self._warnings.add(kind)
            text = self._job._masked(text)
            log_for(self._job).warning("job %s: %s", self._job.id, text)
            self._job.log(f"warning: {text}")

    def _report_if_late(self, name: str, *, was_held: bool = False) -> None:
        """Log an error if a branch reaches a new step after a wait has released the job. A `finally` block is no branch."""
        if self.calls.end == WAITS and name not in self._saved["steps"] and (was_held or not is_suspension(sys.exception())):
            message = "job %s: step %r can't start until the job's wait has ended: beside a wait, do all slow work inside steps"
            log_for(self._job).error(message, self._job.id, name)

    def _use(self, kind: str, name: str) -> None:
        check_name(kind, name)
        with self._lock:
            if (kind, name) in self._names:
                raise ValueError(f"the job already has a {kind} {name!r}: in a loop, add the item's key to the name")
            self._names.add((kind, name))

    def _admit(self, kind: str, name: str) -> None:
        """Check that the function may make a call now."""
        self._check()
        for outer in enclosing.get():
            if outer in self.scheduler.open:
                self._abort(Refuse(f"the {kind} {name!r} is inside step {outer.name!r}: move it to the workflow's function"))
        if self._is_closed:
            raise Suspended(f"the function of job {self._job.id} has ended")
        if mistake := self._awaits.error(is_ending=False):
            self._abort(mistake)

    async def outcome(self, kind: str, name: str, produce: Callable[[Call], Awaitable[None]], *, is_set: bool = False) -> Call:
        """Return a call with its saved outcome, or with the one that `produce` gives it."""
        self._admit(kind, name)
        try:
            self._use(kind, name)
            if is_set:  # `forget` has one namespace for steps and sets.
                self._use("step", name)
        except ValueError as mistake:
            self._abort(Refuse(str(mistake)))
        with self._lock:
            call = self.history.call(kind, name)
            call.is_set = is_set
            if call.position is None:
                if call.error:
                    call.retry_at = self._loaded_at + call.error.get("retry_in_ms", 0) / 1000
                self.scheduler.open[call] = None
        if self.scheduler.sequencer is None:
            self.scheduler.threads.add(threading.get_ident())
            if call.position is None:
                await self._produce(call, produce)
            if call.position is None:
                raise Suspended(f"the function of job {self._job.id} has ended")
        elif self.scheduler.sequencer.was_skipped(call):
            advice = "outside steps, a workflow must be deterministic, and await only the job's calls"
            self._abort(Refuse(f"the {kind} {name!r} is called later than in the previous run: {advice}"))
        else:
            await self.scheduler.sequencer.enter(call, partial(self._produce_in_task, call, produce, self.scheduler.sequencer))
        with self._lock:
            self.history.deliver(call)
        return call

    async def _produce(self, call: Call, produce: Callable[[Call], Awaitable[None]]) -> None:
        try:
            if call.kind == "wait" and call.value is None:
                await self._path.before_wait(call)
            await produce(call)
        except BaseException as error:
            if _is_interruption(error):
                raise
            self._abort(error)
        finally:
            self.scheduler.open.pop(call, None)

    async def _produce_in_task(self, call: Call, produce: Callable[[Call], Awaitable[None]], sequencer: Sequencer) -> None:
        with suppress(Suspended):
            try:
                await self._produce(call, produce)
            except asyncio.CancelledError:
                if not call.is_cancelled:  # Its caller would wait for ever.
                    self._abort(RuntimeError(f"the asyncio task of the {call.kind} {call.name!r} was cancelled"))
                raise
            sequencer.resolve(call)

    async def step(
        self, name: str, function: Callable[[], Any], *, is_async: bool, max_attempts: int | None = None, result: bool = True
    ) -> Any:
        """Return a step's value, or raise its final error as `StepFailed`."""
        if self._is_closed or not is_async:
            self._report_if_late(name)
        call = await self.outcome("step", name, partial(self._run_attempts, function, max_attempts, result))
        if call.error:
            raise StepFailed(name, call.error["type"], call.error["message"])
        try:
            return stored_result(name, result_codec(function), call.value) if result else None
        except TypeError as error:
            self._abort(error)

    async def _run_attempts(self, function: Callable[[], Any], max_attempts: int | None, has_result: bool, call: Call) -> None:
        if self._saved.get("read_only"):
            why = f"job {self._job.id} is a dead letter, so it can't save step {call.name!r}: move it back first"
            raise WrongState(409, {"error": why, "code": "wrong_state"})

        limit, is_allowed = max_attempts or self._saved["step_attempts"], False
        while call.position is None:
            try:
                await self.scheduler.await_turn(call)
            except Suspended:
                if not (call.error or self._job._is_draining):
                    self._report_if_late(call.name, was_held=True)
                raise
            if call.error and (self.scheduler.is_dropped(call) or call.error["attempt"] >= limit):
                return await self._save_error(call, {it: call.error[it] for it in ("type", "message", "attempt")}, True)

            is_allowed = is_allowed or await self._path.may_start(call, max_attempts)
            if not is_allowed:
                continue

            outer, begun = enclosing.set((call,)), monotonic()
            self._job._running_steps.append(None)
            try:
                value = await self._invoke(call.name, function)
            except (Exception, SystemExit, asyncio.CancelledError) as error:
                if _is_interruption(error):
                    raise
                await self._fail_attempt(call, error, 1 if self._job._skips_retries else limit)
            else:
                is_cheap_to_repeat = limit > 1 and monotonic() - begun < _SHORT_STEP
                await self._save_value(call, function, value, has_result, is_cheap_to_repeat)
            finally:
                self._job._end_step()
                enclosing.reset(outer)
                call.is_running = call.position is not None
        return None

    async def _invoke(self, name: str, function: Callable[[], Any]) -> Any:
        if self.scheduler.sequencer is None:
            if inspect.isawaitable(value := function()):
                getattr(value, "close", lambda: None)()
                self._abort(Refuse(async_step_advice(name)))
            return value
        if len(self.scheduler.sequencer.pending) == 1:
            value = function()
        elif _may_leave_loop(function):
            value = await asyncio.to_thread(self._call_in_thread, function)
        else:
            value = self._call_on_loop(name, function)
        return await value if inspect.isawaitable(value) else value

    def _call_in_thread(self, function: Callable[[], Any]) -> Any:
        """Count the step once more, because its thread outlasts a cancelled asyncio task."""
        self._job._running_steps.append(None)
        try:
            if self._job.lost is not None:
                self.calls.check()
            return _without_stop_iteration(function)
        finally:
            self._job._end_step()

    def _call_on_loop(self, name: str, function: Callable[[], Any]) -> Any:
        begun, value = monotonic(), function()
        if monotonic() - begun > _BLOCKING_MAX:
            advice = "pass a plain function instead of a lambda, or use `asyncio.to_thread`"
            self._warn("blocking", f"step {name!r} blocked the event loop, so no other step ran meanwhile: {advice}")
        return value

    async def _save_value(
        self, call: Call, function: Callable[[], Any], value: Any, has_result: bool, is_cheap_to_repeat: bool
    ) -> None:
        try:
            text = strictly_dumped(value, "result", result_codec(function)) if has_result else b"null"
        except Exception as error:  # A model's own code may raise anything.
            advice = "Return another value, or use `job.options(result=False)`. A retry runs the step again."
            raise Refuse(f"step {call.name!r} has run, but can't be saved: {error}. {advice}") from None

        # A step that was interrupted before is saved at once, so a crash that follows it can't repeat it for ever.
        is_first_try = not call.error and call.name not in self._saved.get("started", ())
        field = b'"value":' + text
        async with self.saves.lock:
            may_defer = is_cheap_to_repeat and is_first_try and len(self.scheduler.open) == 1
            if not (may_defer and self.saves.defer(call.name, field)):
                await self.saves.save_outcome(call.name, field)
            call.value, call.error = json.loads(text), None
            self.history.append(call)

    async def _fail_attempt(self, call: Call, error: BaseException, limit: int) -> None:
        self.calls.check()
        job, attempt = self._job, call.error["attempt"] + 1 if call.error else 1
        is_final = attempt >= limit or isinstance(error, Refuse | ResultOmitted) or self.scheduler.is_dropped(call)
        fields = step_error(error, job._masked) | {"attempt": attempt}
        if isinstance(error, Retry):
            self.scheduler.pauses |= as_pause(error.pause_share, error.pause_queue)
            if error.after is not None and not is_final:
                fields["retry_in_ms"] = max(milliseconds("after", error.after), 0)
        text = f"step {call.name!r} failed in attempt {attempt} of {limit}: {described(error, job._masked)}"
        log_for(job).warning("job %s: %s", job.id, text)
        if job._captures:
            job.log(text)
        if is_final or not isinstance(error, Retry):
            for listener in job._on_step_error:
                with suppress(Exception):  # An error tracker must not change the step's outcome.
                    listener(call.name, error)
        await self._save_error(call, fields, is_final)

    async def _save_error(self, call: Call, error: dict[str, Any], is_final: bool) -> None:
        call.error, field = error, b'"error":' + encoded(error | {"final": is_final})
        async with self.saves.lock:
            if is_final:
                await self.saves.save_outcome(call.name, field)
                self.history.append(call)
                return
            response = await self.saves.try_save(call.name, field)
        local = min(2 ** (error["attempt"] - 1), _LOCAL_BACKOFF_MAX) * 1000
        call.retry_at, call.is_unsaved = monotonic() + (response or error).get("retry_in_ms", local) / 1000, response is None

    async def wait(self, name: str, timeout_ms: int | None, **fields: Any) -> dict[str, Any]:
        """Return the `status` and `value` of a wait that is over. Until then, release the job whenever no step runs."""
        deadline = inf if timeout_ms is None else monotonic() + timeout_ms / 1000
        over: dict[str, Any] = (await self.outcome("wait", name, partial(self.scheduler.wait, deadline, fields))).value
        return over

    async def restart(self, state: Any) -> NoReturn:
        """Start the job again with nothing but this state and its unread messages."""
        self._admit("call", "restart")
        try:
            text = strictly_dumped(state, "state")
        except Exception as error:  # A model's own code may raise anything.
            self._abort(Refuse(f"the job can't restart: {error}"))
        try:
            await self._finish(is_failure=False)
            while True:
                await self.calls.restart(text)
                if await self.saves.flush() and self._job._is_draining:
                    await self.scheduler.release(None)
                await self._job._pause(SHORTAGE_DELAY)
        except (Exception, Suspended) as error:
            self._abort(error)


def _is_interruption(error: BaseException | None) -> bool:
    """Return whether the running code is being stopped from outside."""
    if isinstance(error, asyncio.CancelledError):
        with suppress(RuntimeError):
            return (task := asyncio.current_task()) is not None and task.cancelling() > 0
    return isinstance(error, KeyboardInterrupt | GeneratorExit)


def _may_leave_loop(function: Callable[..., Any]) -> bool:
    """Return whether a step's function is plain. A lambda often wraps a call that requires the event loop."""
    while isinstance(function, partial):
        function = function.func
    function = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    is_of_asyncio = str(getattr(function, "__module__", "")).startswith("asyncio")
    return not (inspect.iscoroutinefunction(function) or is_of_asyncio or getattr(function, "__name__", "") == "<lambda>")


def _without_stop_iteration(function: Callable[[], Any]) -> Any:
    try:
        return function()
    except StopIteration as error:  # A future can't carry it, and would never end.
        raise RuntimeError("the step raised StopIteration") from error
