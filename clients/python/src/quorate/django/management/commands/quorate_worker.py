"""The command `manage.py quorate_worker`."""

import os
from argparse import SUPPRESS, ArgumentParser
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError
from django.db import connections
from django.utils.autoreload import get_child_arguments

from ....__main__ import reload
from ...._flags import add_worker_flags, worker_options
from ....errors import QuorateError
from ... import get_app

#: The environment variable that marks the child process of `--reload`.
_RELOADED = "QUORATE_RELOADED"
_LEVELS = {0: "warning", 2: "debug", 3: "debug"}


class Command(BaseCommand):
    """Runs a worker."""

    help = "Run tasks until Ctrl-C or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the flags of `quorate worker`, and `--backend`."""
        parser.add_argument("--backend", default="default", metavar="ALIAS", help="use this entry of the setting TASKS")
        add_worker_flags(parser)
        parser.add_argument("--reload", action="store_true", help="restart whenever a Python file below this folder changes")
        parser.add_argument("--batch", action="store_true", help=SUPPRESS)

    def handle(self, *_: Any, **given: Any) -> None:
        """Run the worker."""
        if given["batch"]:
            raise CommandError("unknown argument --batch; use --burst")
        connections.close_all()  # Jobs run in other threads or processes.
        if given["reload"] and not os.environ.pop(_RELOADED, None):
            os.environ[_RELOADED] = "1"
            reload(get_child_arguments())  # Django's own reloader would interrupt running jobs.
            return
        given["log_level"] = given["log_level"] or _LEVELS.get(given["verbosity"])
        try:
            get_app(given["backend"]).run(**worker_options(given))
        except (ImproperlyConfigured, QuorateError, ValueError) as error:
            raise CommandError(str(error)) from error
