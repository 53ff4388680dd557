"""Keeps a workflow on the path of its earlier runs. The run reports its calls, and the servers decide whether it proceeds."""

from collections.abc import Collection
from typing import Any

from ._clock import monotonic
from ._fenced_calls import SHORTAGE_DELAY, FencedCalls, HeldJob
from ._json import encoded
from ._replay import Call, History
from ._saves import Saves
from ._scheduler import Scheduler
from ._steps import check_name

#: How long a held call waits for a call of another branch before the job stops, s.
_BRANCH_TIMEOUT = 1.0
_CHANGED_MAX = 100


class Path:
    """Asks before a run's new steps and waits, and before its end. Its methods raise `Suspended` if the job stops.

    A `request` has the members of a JSON object that name the call, each followed by a comma.
    """

    def __init__(
        self, job: HeldJob, calls: FencedCalls, saves: Saves, history: History, scheduler: Scheduler, changed: tuple[str, ...]
    ) -> None:
        self._job, self._calls, self._saves, self._history, self._scheduler = job, calls, saves, history, scheduler
        self._changed = changed
        #: Whether the run has repeated all calls that the job has begun.
        self._is_caught_up = False

    async def may_start(self, step: Call, max_attempts: int | None) -> bool:
        """Return whether a step that has its turn must run now. Otherwise it asks again in its next turn."""
        request = b'"step":%b,' % encoded(step.name)
        if max_attempts:
            request += b'"max_attempts":%d,' % max_attempts
        progress = self._history.progress
        if _is_allowed(await self._ask(request)):
            return True

        step.is_running = False
        return await self._branches_rest(step, progress) and await self._stop(request, step)

    async def before_wait(self, wait: Call) -> None:
        """Return once a new wait or child set is allowed or dropped."""
        request = b'"wait":%b,' % encoded(wait.name)
        while not (self._is_caught_up or self._scheduler.is_dropped(wait)):
            progress = self._history.progress
            if _is_allowed(await self._ask(request)):
                return
            if await self._branches_rest(wait, progress) and await self._stop(request):
                return

    async def before_end(self) -> None:
        """Return once the run may complete or restart. No call is open any more."""
        if not (self._is_caught_up or _is_allowed(await self._ask(b""))):
            while not await self._stop(b""):
                pass
        await self._saves.save_pending()

    async def _ask(self, request: bytes) -> dict[str, Any]:
        """Ask whether a call is allowed, and keep the job."""
        if not self._is_caught_up:
            # Parallel steps wait for the first response, which usually spares them the list of all calls.
            async with self._saves.lock:
                if not self._is_caught_up:
                    return await self._send(request, keep_lease=True)
        return await self._send(request, keep_lease=True)

    async def _branches_rest(self, held: Call, progress: int) -> bool:
        """Wait for the other branches. Returns `False` once the run has got beyond `progress`, or a held wait is dropped."""

        def has_moved() -> bool:
            return self._history.progress != progress or (held.kind == "wait" and self._scheduler.is_dropped(held))

        def is_quiet() -> bool:
            return self._scheduler.is_caught_up() and not self._scheduler.has_running_step()

        await self._calls.until(lambda: has_moved() or is_quiet())
        return not await self._calls.until(has_moved, monotonic() + _BRANCH_TIMEOUT)

    async def _stop(self, request: bytes, step: Call | None = None) -> bool:
        """Ask for the last time. Returns `True` if the call is allowed after all, and `False` if the job can't stop yet."""
        await self._calls.until(lambda: not self._scheduler.has_running_step())
        async with self._saves.lock:
            is_saved = await self._saves.flush()
            with self._scheduler.alone() as is_alone:
                if is_saved and is_alone and _is_allowed(await self._send(request, keep_lease=False)):
                    if step is not None:
                        step.is_running = True
                    return True

        if not is_saved:
            await self._job._pause(SHORTAGE_DELAY)
        return False

    async def _send(self, request: bytes, *, keep_lease: bool) -> dict[str, Any]:
        if self._is_caught_up:
            report = b'"caught_up":true'
        else:
            called = [(it.kind, it.name) for it in list(self._history.calls)]
            report = encoded({"called": called, "changed": self._changed})[1:-1]

        response = await self._saves.proceed(request + report, keep_lease=keep_lease)
        self._is_caught_up |= response["caught_up"]
        return response


def _is_allowed(response: dict[str, Any]) -> bool:
    return bool(response["status"] == "allowed")


def changed_names(*, workflow: object, strict: object = True, changed: Any = None) -> tuple[str, ...]:
    """Return the names that a function's options exempt from the path rule. Raises `TypeError` or `ValueError`."""
    if changed is None:
        changed = ()
    if isinstance(changed, str | bytes) or not isinstance(changed, Collection):
        raise TypeError(f'`changed` must be a list of names, such as ["audit"], got {changed!r:.100}')
    if changed and not workflow:
        raise TypeError("`changed` requires `workflow=True`")
    if len(changed) > _CHANGED_MAX:
        raise ValueError(f"`changed` has {len(changed)} names, more than {_CHANGED_MAX}: a final * matches any ending")
    for name in changed:
        check_name("step in `changed`", name)
    return ("*",) if workflow and strict is False else tuple(changed)


def is_changed(name: str, changed: Collection[str]) -> bool:
    """Return whether a name is in a list of `changed`."""
    return any(name.startswith(it[:-1]) if it.endswith("*") else name == it for it in changed)
