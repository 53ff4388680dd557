"""Writes and reads the outbox through a database of Django."""

import json
from collections.abc import Callable
from contextvars import copy_context
from importlib import import_module
from typing import Any

from . import _testing
from ._outbox import insert
from .jobs import Job


def outbox_database(app: Any) -> str | None:
    """Return the alias of the database with an app's outbox. `inline()` and the pytest fixtures have no relay, so use none."""
    return app._outbox_database if _testing.address is None else None


def enqueue(app: Any, job: dict[str, Any], database: str, then: Callable[[], object]) -> None:
    """Insert a job, and call `then` after the commit."""
    connection, context = postgresql_connection(database), copy_context()
    for tracer in app._tracers.values():
        context.run(tracer.prepare, job)
    try:
        context.run(insert, app, connection, job)
    except import_module("django.core.exceptions").SynchronousOnlyOperation as error:
        # Inserting from another thread would miss the transaction of a caller above `async_to_sync`.
        error.add_note("With an outbox, use `await task.aenqueue(…)` or `await sync_to_async(task.add_on_commit)(…)`.")
        raise
    if connection.in_atomic_block:
        connection.on_commit(lambda: context.run(then))
    else:
        context.run(then)


def find(database: str, id: str) -> Job | None:
    """Return a job that is still in the table: as failed if the relay has rejected it."""
    with postgresql_connection(database).cursor() as cursor:
        cursor.execute("SELECT job::text, error FROM quorate_outbox WHERE id = %s", [id])
        if (row := cursor.fetchone()) is None:
            return None
    job, error = json.loads(row[0]), row[1]
    return Job(id, "failed" if error else "pending", queue=job.get("queue"), payload=job.get("payload"), error=error)


def postgresql_connection(database: str) -> Any:
    """Return Django's connection with this alias. Raises `ImproperlyConfigured` unless it is to PostgreSQL."""
    if (connection := import_module("django.db").connections[database]).vendor != "postgresql":
        problem = f"the outbox requires PostgreSQL, but the database {database!r} is {connection.display_name}"
        raise import_module("django.core.exceptions").ImproperlyConfigured(problem)
    return connection
