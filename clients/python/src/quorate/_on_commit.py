"""Defers adds until Django's transaction commits."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from importlib import import_module

from ._hooks import _raise
from ._logs import enable_logger, log


def in_transaction(database: str) -> bool:
    """Return whether a database has an atomic block or a manual transaction. Opens no connection."""
    connection = import_module("django.db").connections[database]
    return bool(connection.in_atomic_block or (connection.connection is not None and not connection.autocommit))


def on_commit(database: str, add: Callable[[], object], name: str) -> None:
    """Call `add` after the commit, in the current context. Its error is raised after all other callbacks have run."""
    context = copy_context()

    def callback() -> None:
        try:
            context.run(add)
        except Exception as error:
            enable_logger()
            log.exception("adding the job %s failed after the commit", name)
            # Django drops the remaining callbacks if one raises, and `robust=True` would hide the error from the caller.
            # Only a local variable has those callbacks. `captureOnCommitCallbacks` lacks it.
            if not (remaining := sys._getframe(1).f_locals.get("current_run_on_commit")):
                raise
            remaining.append((set(), partial(_raise, error), False)[: len(remaining[0])])  # Pairs before Django 4.2.

    import_module("django.db.transaction").on_commit(callback, database)
