"""Sets the schedules of an app's tasks when a worker starts, and reports schedules that are left over."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from ._logs import log
from .client import Client
from .errors import ApiError, NotPermitted, OutcomeUnknown, QuorateError, Unreachable, api_error
from .schedules import ScheduleOptions, as_schedule

#: How long the start and the end of a worker wait for its schedules, s.
_WAIT_MAX = 3.0


def is_scheduled(options: ScheduleOptions) -> bool:
    """Return whether a task with these options runs by itself."""
    return options.get("cron") is not None or options.get("every") is not None


@contextmanager
def setting_schedules(client: Client, tasks: Mapping[str, ScheduleOptions], stop: Callable[[], object]) -> Iterator[None]:
    """Set the schedules before a block, or after an outage while it runs. A late error calls `stop`, and is then raised."""
    started, ended = threading.Event(), threading.Event()
    errors: list[Exception] = []

    def work() -> None:
        try:
            set_schedules(client, tasks, ended)
        except Exception as error:
            errors.append(error)
            if started.is_set():
                log.error("the worker is stopping: %s", error)
                stop()

    (thread := threading.Thread(target=work, name="quorate-schedules", daemon=True)).start()
    try:
        thread.join(_WAIT_MAX)
        started.set()
        if not errors:
            yield
            thread.join(_WAIT_MAX)
    finally:
        ended.set()
    if errors:
        raise errors[0]


def set_schedules(client: Client, tasks: Mapping[str, ScheduleOptions], ended: threading.Event | None = None) -> None:
    """Set the schedules of tasks, given by their names. Retries until `ended`, but raises a permanent error."""
    for name, options in tasks.items():
        while is_scheduled(options):
            try:
                _set(client, name, options)
                break
            except (Unreachable, OutcomeUnknown, ApiError) as error:
                if isinstance(error, ApiError) and not error.retryable:
                    raise api_error(error.status, error._body | {"error": _cannot_set(name, error)}) from None
                log.warning("can't set the schedule of %s, retrying: %s", name, error)
                if (ended or threading.Event()).wait(1):
                    return
            except (TypeError, ValueError) as error:
                raise ValueError(_cannot_set(name, error)) from None
    _report_leftovers(client, tasks)


def _cannot_set(name: str, error: Exception) -> str:
    return f"can't set the schedule of the task {name}: {error}"


def _report_leftovers(client: Client, tasks: Mapping[str, ScheduleOptions]) -> None:
    try:
        schedules = client.schedules()
    except QuorateError:
        return  # The worker needs no right to read them, and waits for its servers itself.
    queues = {options.get("queue") or "default" for options in tasks.values()}
    for schedule in schedules:
        name, (queue, kind) = schedule.name, _target(schedule.raw)
        is_of_a_task = kind == name and schedule.raw["job"].get("payload") in ({}, None)  # TypeScript sets none.
        if is_of_a_task and queue in queues and not is_scheduled(tasks.get(name, {})):
            message = "no task has `cron` or `every` for the schedule %s, which remains: `queue schedule delete %s` removes it"
            log.warning(message, name, name)


def _set(client: Client, name: str, options: ScheduleOptions) -> None:
    # `unique` is only for the task's calls: a schedule has `overlap`.
    without_key: ScheduleOptions = {**options, "unique": False}
    try:
        client.set_schedule(name, {}, **without_key)
    except NotPermitted as refusal:
        if refusal.status != 403 or not _exists(client, name, as_schedule({}, without_key)):
            raise


def _exists(client: Client, name: str, wanted: Mapping[str, Any]) -> bool:
    """Return whether somebody else has set a schedule with this queue, type and times."""
    try:
        found = client.schedule(name)
    except NotPermitted:
        return False
    return found is not None and _target(found.raw) == _target(wanted) and _times(found.raw) == _times(wanted)


def _target(schedule: Mapping[str, Any]) -> tuple[str, str]:
    """Return the queue and the type of a schedule's jobs."""
    job = schedule["job"]
    return job.get("queue", "default"), job.get("work_type", "default")


def _times(schedule: Mapping[str, Any]) -> object:
    return schedule.get("every_ms") or (schedule["cron"].split(), schedule.get("time_zone") or "UTC")
