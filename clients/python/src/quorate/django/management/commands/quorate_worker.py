"""The command `manage.py quorate_worker`."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.management import BaseCommand, CommandError
from django.db import connections

from ...._flags import add_worker_flags, worker_options
from ....errors import QuorateError
from ... import get_app


class Command(BaseCommand):
    """Runs a worker."""

    help = "Run tasks until Ctrl-C or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the flags of `quorate worker`, and `--backend`."""
        parser.add_argument("--backend", default="default", metavar="ALIAS", help="use this entry of the setting TASKS")
        add_worker_flags(parser)

    def handle(self, *_: Any, **given: Any) -> None:
        """Run the worker."""
        connections.close_all()  # Jobs run in other threads or processes.
        try:
            get_app(given["backend"]).run(**worker_options(given))
        except (QuorateError, ValueError) as error:
            raise CommandError(str(error)) from error
