"""Sets the schedules of an app's tasks when a worker starts, and says what it can't set or finds left over."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from ._logs import log
from .client import Client
from .errors import ApiError, NotPermitted, OutcomeUnknown, QuorateError, Unreachable
from .schedules import Schedule, ScheduleOptions

#: How long the start and the end of a worker wait for its schedules, s.
_WAIT_MAX = 3.0


def is_scheduled(options: ScheduleOptions) -> bool:
    """Return whether a task with these options runs by itself."""
    return options.get("cron") is not None or options.get("every") is not None


@contextmanager
def setting_schedules(client: Client, tasks: Mapping[str, ScheduleOptions]) -> Iterator[None]:
    """Set the schedules before a block, or in an outage while it runs. A late error is logged, and raised after the block."""
    started, ended = threading.Event(), threading.Event()
    errors: list[Exception] = []

    def work() -> None:
        try:
            set_schedules(client, tasks, ended)
        except Exception as error:
            errors.append(error)
            if started.is_set():
                log.exception("can't set the schedules of the tasks")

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
    """Set the schedules of tasks, given by their names. Raises `NotPermitted` if the servers refuse the token altogether."""
    for name, options in tasks.items():
        while is_scheduled(options):
            try:
                _set(client, name, options)
                break
            except (Unreachable, OutcomeUnknown, ApiError) as error:
                if isinstance(error, ApiError) and not error.retryable:
                    raise
                log.warning("can't set the schedule of %s, retrying: %s", name, error)
                if (ended or threading.Event()).wait(1):
                    return
    try:
        schedules = client.schedules()
    except QuorateError:
        return  # The worker needs no right to read them, and waits for its servers itself.
    queues = {options.get("queue") or "default" for options in tasks.values()}
    for schedule in schedules:
        name, (queue, kind) = schedule.name, _target(schedule)
        is_of_a_task = kind == name and schedule.raw["job"].get("payload") in ({}, None)  # TypeScript sets none.
        if is_of_a_task and queue in queues and not is_scheduled(tasks.get(name, {})):
            message = "no task has `cron` or `every` for the schedule %s, which remains: `queue schedule delete %s` removes it"
            log.warning(message, name, name)


def _set(client: Client, name: str, options: ScheduleOptions) -> None:
    before = None
    try:
        before = client.schedule(name)
    except NotPermitted as refusal:
        log.debug("the schedule of %s can't be read: %s", name, refusal)
    try:
        # `unique` is only for the task's calls: a schedule has `overlap`.
        without_key: ScheduleOptions = {**options, "unique": False}
        after = client.set_schedule(name, {}, **without_key)
    except NotPermitted as refusal:
        if refusal.status != 403:
            raise
        message = "the schedule of %s can't be set: that requires an access token for all queues with the scope `manage` (%s)"
        log.warning(message, name, "the existing schedule is unchanged" if before else "the task isn't scheduled")
        return
    if before is not None and _target(before) != _target(after):
        message = (
            "the schedule %s added jobs to the queue %s (type %s), and is overwritten. If it was another app's, that app's task"
            " no longer runs: give one of the two tasks another `type`"
        )
        log.warning(message, name, *_target(before))


def _target(schedule: Schedule) -> tuple[str, str]:
    """Return the queue and the type of a schedule's jobs."""
    job = schedule.raw["job"]
    return job.get("queue", "default"), job.get("work_type", "default")
