"""Converts Django's tasks to jobs, and jobs to Django's results."""

import hashlib
import json
import re
import sys
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from importlib import import_module
from importlib.machinery import PathFinder
from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.conf import settings
from django.utils import timezone

from .._failures import as_text
from .._json import encoded
from .._multidicts import checked_multidicts
from .._results import StoredResult, stored, unstorable
from .._validation import problem_of
from ..jobs import Job, has_succeeded, milliseconds, stored_result
from ._result import result_class, return_value_of
from ._settings import WORKFLOW_OPTIONS

#: The two packages with Django's task API. Each has its own classes and signals.
PACKAGES = ("django.tasks", "django_tasks")
#: How many characters of an error's first line and of its traceback are stored.
_LINE_MAX, _TRACEBACK_MAX = 500, 7000


def package_of(task: object) -> str | None:
    """Return the package that a task belongs to, or `None` if it isn't a task."""
    classes = {f"{it.__module__}.{it.__name__}" for it in type(task).__mro__}
    return next((it for it in PACKAGES if f"{it}.base.Task" in classes), None)


def normalized(task: Any, value: Any) -> Any:
    """Return arguments as JSON, by Django's rules."""
    return json.loads(encoded(_normalize(task, value)), object_pairs_hook=_with_distinct_keys)


def stored_return_value(task: Any, value: Any) -> StoredResult:
    """Convert a task's return value by Django's rules, or omit it."""
    try:
        return stored(_normalize(task, value))
    except TypeError, ValueError, RecursionError:
        return unstorable(value)


def _normalize(task: Any, value: Any) -> Any:
    utils = import_module("django.utils.json" if package_of(task) == "django.tasks" else "django_tasks.utils")
    return utils.normalize_json(checked_multidicts(value))


def _with_distinct_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError("two keys of a dict become equal in JSON, such as 1 and '1'; use only strings as keys")
    return found


def type_of(path: str) -> str:
    """Return the type of a task's jobs."""
    if problem_of("work_type", path):
        return f"{re.sub(r'[^A-Za-z0-9._]', '_', path)[-55:]}-{hashlib.sha256(path.encode()).hexdigest()[:8]}"
    return path


def as_job(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a call as `Client.add` takes it."""
    path, run_at = task.module_path, task.run_after
    payload = {
        "django_task": path,
        "args": normalized(task, args),
        "kwargs": normalized(task, kwargs),
        "priority": task.priority,
        "run_after": run_at and run_at.isoformat(),
        "enqueued_at": timezone.now().isoformat(),
    }
    # Rounding away from 0 keeps the priorities 1 and -1 apart from the default.
    priority = 50 + int(task.priority + (task.priority > 0)) // 2
    run_at = timezone.make_aware(run_at) if run_at and timezone.is_naive(run_at) else run_at
    job = {name: it for name, it in options.items() if name not in WORKFLOW_OPTIONS}
    if run_at and job.get("expires_in"):
        # The servers count from the add, but one setting serves tasks with any `run_after`.
        job["expires_in"] = milliseconds("expires_in", job["expires_in"]) / 1000 + max(run_at.timestamp() - time.time(), 0)
    return job | {"payload": payload, "type": type_of(path), "queue": task.queue_name, "priority": priority, "run_at": run_at}


def is_django_job(payload: Any) -> bool:
    """Return whether a payload is the call of a Django task."""
    return isinstance(payload, dict) and isinstance(payload.get("django_task"), str)


def task_of(job: Job, alias: str) -> Any:
    """Return a job's task, or `None` if this program has no such task. A payload can't name an arbitrary function."""
    path, run_after = job.payload["django_task"], job.payload.get("run_after")
    module, _, name = path.rpartition(".")
    names = vars(import_module(module)) if module in sys.modules or _may_define_task(module, name) else {}
    # After `other = task(function)`, the task has another name than its function.
    for task in (names.get(name), *names.values()):
        if task is not None and package_of(task) and task.module_path == path:
            queues, queue = import_module(str(package_of(task))).task_backends[alias].queues, job.dead_letter_of or job.queue
            return task.using(
                backend=alias,
                queue_name=queue if not queues or queue in queues else None,
                priority=job.payload.get("priority"),
                run_after=run_after and datetime.fromisoformat(run_after),
            )
    return None


def _may_define_task(module: str, name: str) -> bool:
    """Look for a task in a module without running it: a payload must not make the worker import an arbitrary script."""
    first, *rest = module.split(".")
    spec: Any = find_spec(first) if first and "__main__" not in (first, *rest) else None
    for part in rest:
        spec = spec and PathFinder.find_spec(part, list(spec.submodule_search_locations or ()))
    if spec and apps.get_containing_app_config(module):
        return True
    source = spec and hasattr(spec.loader, "get_source") and spec.loader.get_source(spec.name)
    return bool(source and re.search(rf"(?ms)\A(?=.*\bdef {re.escape(name)}\b).*^\s*(from|import) [^\n]*task", source))


def result_of(task: Any, job: Job) -> Any:
    """Return a job as a `TaskResult`."""
    base = import_module(f"{package_of(task)}.base")
    status = "SUCCESSFUL" if has_succeeded(job) else "RUNNING" if job.state in ("claimed", "running") else "READY"
    attempts = [it for it in job.raw.get("attempts", ()) if it.get("end") != "released"]
    errors = [it.get("error") or it["end"] for it in attempts if it.get("end") not in (None, "completed")]
    if status == "READY" and (job.has_ended or job.dead_letter_of):
        status, errors = "FAILED", [*errors[:-1], job.error or f"the job ended as {job.state}"]
    workers, enqueued_at = [it["node_id"] for it in attempts], job.payload.get("enqueued_at")
    result = result_class(package_of(task))(
        task=task,
        id=job.id,
        status=base.TaskResultStatus[status],
        enqueued_at=datetime.fromisoformat(enqueued_at) if enqueued_at else _time(job.raw.get("added_at_ms")),
        started_at=_time(attempts[0]["claimed_at_ms"]) if attempts else None,
        last_attempted_at=_time(attempts[-1]["claimed_at_ms"]) if attempts else None,
        finished_at=_time(job.raw.get("ended_at_ms")),
        args=job.payload.get("args", []),
        kwargs=job.payload.get("kwargs", {}),
        backend=task.backend,
        errors=[error_of(task, it) for it in errors],
        # Django counts attempts by this list, but the job's history may be incomplete.
        worker_ids=["-"] * (job.attempt - len(workers)) + workers,
    )
    object.__setattr__(result, "_return_value", return_value_of(StoredResult(stored_result(job), job.result_omitted)))
    return result


def error_text(error: BaseException, masked: Callable[[str], str]) -> str:
    """Return an exception as a job stores it: a line with the path of its class, then the end of its traceback."""
    line = as_text(masked(f"{type(error).__module__}.{type(error).__qualname__}: {error}")).partition("\n")[0]
    parts = [as_text(masked(it)) for it in traceback.format_exception(error)]
    text = "".join(it if len(it) <= _TRACEBACK_MAX // 4 else f"{it[: _TRACEBACK_MAX // 4]}…\n" for it in parts)
    return f"{line[:_LINE_MAX]}\n{'…' if len(text) > _TRACEBACK_MAX else ''}{text[-_TRACEBACK_MAX:]}"


def error_of(task: Any, text: str) -> Any:
    """Return a stored error as a `TaskError`. Errors without a class, such as a lost lease, become `QuorateError`."""
    match = re.match(r"(\w+(?:\.[\w<>]+)+): .*\n?", text)
    path, rest = (match[1], text[match.end() :]) if match else ("quorate.QuorateError", text)
    return import_module(f"{package_of(task)}.base").TaskError(exception_class_path=path, traceback=rest or text)


def announce(signal: str, result: Any, **changes: Any) -> None:
    """Update a `TaskResult`, and send one of Django's task signals. Django logs the errors of receivers."""
    for name, value in changes.items():
        object.__setattr__(result, name, value)
    signals = import_module(f"{package_of(result.task)}.signals")
    getattr(signals, signal).send_robust(type(result.task.get_backend()), task_result=result)


def _time(ms: int | None) -> Any:
    if ms is None:
        return None
    at = datetime.fromtimestamp(ms / 1000, UTC)
    return at if settings.USE_TZ else timezone.make_naive(at)
