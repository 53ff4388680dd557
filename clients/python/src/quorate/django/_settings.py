"""Reads a backend's entry of the setting `TASKS`."""

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from .._options import check_options, closest
from .._path import changed_names
from ..jobs import merged_options, milliseconds

_ENTRY = ("BACKEND", "QUEUES", "OPTIONS")
_CLIENT = ("addresses", "access_token", "access_token_file", "ca_file", "timeout")
_JOB = ("max_attempts", "retry_for", "backoff", "run_max", "lease", "expires_in", "group", "share", "cost", "needs", "tags")
#: The options that belong to a task's function, not to its jobs.
WORKFLOW_OPTIONS = ("workflow", "changed", "strict")
_OPTIONS = (*_CLIENT, *_JOB, "enqueue_on_commit", "database", "outbox", "tasks")
#: Names for which Django has its own way.
_DJANGO_NAMES = {
    **dict.fromkeys(("queue", "queue_name", "routing_key"), "@task(queue_name=…)"),
    **dict.fromkeys(("countdown", "eta", "delay", "run_at", "run_after"), "task.using(run_after=DATETIME)"),
    **dict.fromkeys(("name", "type", "unique", "cron", "every"), "@quorate.django.get_app().task for such a task"),
    "priority": "@task(priority=…)",
    "bind": "@task(takes_context=True)",
    "queues": "QUEUES, beside OPTIONS",
}


class BackendSettings:
    """The queues and the `OPTIONS` of a backend."""

    def __init__(self, params: Mapping[str, Any]) -> None:
        try:
            _check_entry(params)
            options = _checked(params.get("OPTIONS", {}), _OPTIONS, "OPTIONS in TASKS")
            tasks = _mapping(options.get("tasks", {}), "OPTIONS['tasks']")
            #: The options of single tasks, by dotted path.
            self.overrides = {path: task_options(it, f"OPTIONS['tasks'][{path!r}]") for path, it in tasks.items()}
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(str(error)) from None
        self.queues: list[str] = list(params.get("QUEUES", ["default"]))
        self.client = {name: options[name] for name in _CLIENT if options.get(name) is not None}
        if "timeout" in self.client:
            self.client["timeout"] = milliseconds("timeout", options["timeout"]) / 1000
        #: The database whose commit an enqueue waits for.
        self.database: str | None = options.get("database", "default") if options.get("enqueue_on_commit", True) else None
        #: Whether jobs are inserted into that database.
        self.has_outbox: bool = options.get("outbox", False)
        if self.has_outbox not in (True, False):
            raise ImproperlyConfigured("OPTIONS['outbox'] must be True or False; OPTIONS['database'] selects its database")
        if self.has_outbox and not self.database:
            raise ImproperlyConfigured("an outbox always enqueues on commit: remove `enqueue_on_commit` from OPTIONS")
        #: The options of all tasks.
        self.defaults = {name: options[name] for name in _JOB if name in options}

    @classmethod
    def of(cls, alias: str) -> BackendSettings:
        """Return the settings of the backend with this alias."""
        if alias not in getattr(settings, "TASKS", {}):
            raise ImproperlyConfigured(f"the setting TASKS has no backend {alias!r}; add it, or name another alias")
        return cls(settings.TASKS[alias])

    def options_for(self, task: Any) -> dict[str, Any]:
        """Return all of a task's options: the backend's, then the decorator's, then those for its path."""
        own = merged_options(self.defaults, getattr(task, "job_options", {}))
        options = merged_options(own, self.overrides.get(task.module_path, {}))
        changed_of(options)
        return options


def task_options(given: Any, where: str) -> dict[str, Any]:
    """Return the options of one task. Raises `TypeError` for an unknown name."""
    options = _checked(given, (*_JOB, *WORKFLOW_OPTIONS), where)
    changed_of(options | {"workflow": True})  # The decorator and the settings may each have one of the options.
    return options


def changed_of(options: Mapping[str, Any]) -> tuple[str, ...] | None:
    """Return the changed names of a workflow, or `None` for another task. Raises `TypeError` or `ValueError`."""
    is_workflow = options.get("workflow")
    names = changed_names(workflow=is_workflow, strict=options.get("strict"), changed=options.get("changed"))
    return names if is_workflow else None


def _check_entry(params: Mapping[str, Any]) -> None:
    for name in params:
        if name in _ENTRY:
            continue
        if name.lower() in _OPTIONS:
            advice = "move it into OPTIONS"
        elif meant := closest(name.upper(), _ENTRY, 0.8):
            advice = f"use {meant}"
        else:
            advice = f"a backend has only {', '.join(_ENTRY)}"
        raise TypeError(f"unknown key {name!r} in the setting TASKS; {advice}")


def _checked(given: Any, known: tuple[str, ...], where: str) -> dict[str, Any]:
    options = {name.lower(): value for name, value in _mapping(given, where).items()}
    for name in options.keys() & _DJANGO_NAMES.keys():
        raise TypeError(f"unknown option {name!r} for {where}; use {_DJANGO_NAMES[name]}")
    check_options(options, known, where)
    return options


def _mapping(given: Any, where: str) -> Mapping[str, Any]:
    if not (isinstance(given, Mapping) and all(isinstance(it, str) for it in given)):
        raise TypeError(f"{where} must be a dict with strings as keys")
    return given
