"""Checks the names of options, and says what to write instead of a misspelling or another library's name."""

import functools
import inspect
import logging
import re
from collections.abc import Callable, Collection, Iterable
from typing import Any, cast

#: The options of Celery, RQ, Dramatiq, arq and BullMQ, by the option that replaces them. The first that a call has is named.
_REPLACED = {
    "delay": "countdown defer_by run_in enqueue_in",
    "run_at": "eta run_after defer_until enqueue_at",
    "expires_in": "expires expiry ttl max_age",
    "run_max": "timeout time_limit soft_time_limit job_timeout max_duration",
    "max_attempts": "max_retries retries retry attempts tries max_tries retry_kwargs retry_policy retry_for",
    "backoff": "retry_backoff retry_backoff_max retry_jitter default_retry_delay retry_delay min_backoff max_backoff",
    "id": "task_id job_id work_id",
    "type": "name task task_name actor_name work_type shadow",
    "queue": "queue_name routing_key exchange",
    "priority": "at_front lifo prio",
    "tags": "headers",
    "unique": "deduplication debounce once unique_on",
    "depends_on": "parent children",
    "lease": "lock_duration visibility_timeout",
    "cron": "crontab pattern repeat schedule",
    "every": "run_every interval",
    "time_zone": "tz",
    "state": "status",
    "initial": "delay min base",
    "factor": "type multiplier",
    "max": "most",
    "after": "countdown delay eta defer",
    "addresses": "broker broker_url connection url host port servers",
    "access_token": "token password",
    "modules": "include imports",
    "concurrency": "slots threads pool max",
    "jobs_per_process": "max_tasks_per_child",
    "burst": "batch",
}
_UNITS = {
    **dict.fromkeys(("delay", "expires_in", "run_max", "lease", "every", "retry_for"), "in seconds or as a timedelta"),
    **dict.fromkeys(("initial", "after", "timeout", "drain"), "in seconds"),
    "max": "in seconds for a backoff, or in jobs for a claim",
    "run_at": "a datetime with a time zone",
    "max_attempts": "which includes the first attempt: 4 retries are max_attempts=5",
    "backoff": 'in seconds: {"initial": 1, "factor": 2, "max": 300}',
    "priority": "from 0 to 100; higher runs first",
    "cron": 'such as "30 3 * * *"',
    "factor": "2 for exponential delays or 1 for fixed delays",
    "addresses": 'such as "http://127.0.0.1:8770", or set QUEUE_ADDR',
}
#: Their options that no option replaces, by the advice.
_REMOVED = {
    "remove it and `self`, and call `quorate.current_job()` in the task": "bind",
    "remove it: all exceptions except `quorate.Refuse` are retried, up to `max_attempts`": "autoretry_for dont_autoretry_for",
    "remove it: a job is always acknowledged after it has run": "acks_late reject_on_worker_lost",
    "remove it: the servers store results, and delete old jobs themselves": (
        "backend result_backend ignore_result result_ttl failure_ttl remove_on_complete remove_on_fail"
    ),
    "remove it: arguments are always sent as JSON": "serializer compression",
    "limit the queue instead: `queue set-queue NAME --rate 500/1m`": "rate_limit limiter",
    "pass the job to the next task instead: `second.add(first.add(…))`": "link on_success",
    "register a hook with `@app.on_failure`": "link_error on_failure",
    "pass the task's arguments as in a call: `task.add(1, b=2)`": "args kwargs",
    "use `cron` or `every` in `@app.task(…)` or `set_schedule`": "repeat",
    "write `raise quorate.Retry(…) from error`": "exc",
}


def closest(name: str, names: Iterable[str], cutoff: float = 0.7) -> str | None:
    """Return the name that was probably meant."""
    from difflib import get_close_matches  # Only mistakes need it.

    return next(iter(get_close_matches(name, list(names), 1, cutoff)), None)


def advice_for(name: str, known: Collection[str]) -> str | None:
    """Return what to write instead of an option, or `None` if it resembles no other option."""
    name = re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower().strip("_")
    name = re.sub("_(ms|s|secs|seconds)$", "", name)
    meant = {other: advice for advice, others in _REMOVED.items() for other in others.split()}
    for ours, others in [*reversed(_REPLACED.items()), *zip(known, known, strict=True)]:
        if ours in known:
            meant |= dict.fromkeys(others.split(), f"use `{ours}`" + (f", {_UNITS[ours]}" if ours in _UNITS else ""))
    return meant.get(name) or meant.get(closest(name, known, 0.75) or closest(name, meant, 0.85) or "")


def check_options(names: Iterable[str], known: Collection[str], what: str) -> None:
    """Raise `TypeError` for an unknown name."""
    for name in names:
        if name not in known:
            advice = advice_for(str(name), known) or f"the options are {', '.join(known)}"
            raise TypeError(f"unknown option {name!r} for {what}; {advice}")


@functools.lru_cache(1000)
def warn_ignored(name: str, why: str) -> None:
    """Log once that an option has no effect."""
    log = logging.getLogger("quorate")
    log.disabled = False  # `dictConfig` disables existing loggers by default.
    log.warning("the option %r is ignored: %s", name, why)


def checks_options[F: Callable[..., Any]](function: F) -> F:
    """Give a method's unknown keyword arguments the messages of `check_options`."""
    known, what = list(inspect.signature(function).parameters)[1:], function.__qualname__.removesuffix(".__init__")

    @functools.wraps(function)
    def checked(*args: Any, **options: Any) -> Any:
        check_options(options, known, what)
        return function(*args, **options)

    return cast(F, checked)


def points_to[T: type](replacements: dict[str, str]) -> Callable[[T], T]:
    """Make a class's `AttributeError` say what to use. Each key has attributes of other libraries, separated by spaces."""
    advice = {name: ours for names, ours in replacements.items() for name in names.split()}

    def missing(self: object, name: str) -> Any:
        if name in advice:
            raise AttributeError(f"{type(self).__name__} has no attribute {name!r}; use {advice[name]}")
        return object.__getattribute__(self, name)

    def decorate(cls: T) -> T:
        cast(Any, cls).__getattr__ = missing
        return cls

    return decorate
