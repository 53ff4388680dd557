"""The command `manage.py quorate_relay`."""

import os
import re
import shutil
import sysconfig
from argparse import ArgumentParser
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError
from django.db import OperationalError, connections

from ....._django_outbox import postgresql_connection
from ...._checks import is_quorate
from ...._settings import BackendSettings

#: The connection parameters that the relay needs, or must refuse. The others only tune Django's driver.
_PARAMETERS = re.compile(
    "host|hostaddr|port|dbname|user|password|options|connect_timeout|channel_binding|require_auth|requirepeer|gssencmode"
    "|ssl(mode|rootcert|cert|certmode|key|negotiation|crl|crldir|_min_protocol_version)"
)


class Command(BaseCommand):
    """Replaces this process with `queue outbox relay`."""

    help = "Move jobs from the outbox to the cluster until Ctrl-C or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the flags."""
        parser.add_argument("--backend", metavar="ALIAS", help="the entry of TASKS, if several have an outbox")
        parser.add_argument("--check", action="store_true", help="run `queue outbox status --check` instead")

    def handle(self, *_: Any, **given: Any) -> None:
        """Run the relay. Secrets go into its environment, because other users can read its arguments."""
        path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ.get("PATH", "")])
        if not (program := shutil.which(os.environ.get("QUEUE_BIN") or "queue", path=path)):
            raise CommandError("the program `queue` is missing: put it on the PATH, or name it in QUEUE_BIN")
        try:
            backend = _backend(given["backend"])
            environment = os.environ | _cluster_variables(backend.client)
            environment["QUEUE_OUTBOX_DATABASE"] = _connection_string(str(backend.database))
        except (ImproperlyConfigured, OperationalError) as error:
            raise CommandError(str(error), returncode=5 if isinstance(error, OperationalError) else 2) from error
        connections.close_all()
        os.execve(program, [program, "outbox", *(["status", "--check"] if given["check"] else ["relay"])], environment)


def _backend(alias: str | None) -> BackendSettings:
    """Return the backend that has the outbox. For `App(outbox=True)` there may be none, and the defaults apply."""
    ours = [name for name, it in getattr(settings, "TASKS", {}).items() if is_quorate(it.get("BACKEND", ""))]
    aliases = [it for it in ours if BackendSettings.of(it).has_outbox]
    if alias is None and len(aliases) < 2:
        return BackendSettings.of(aliases[0]) if aliases else BackendSettings({})
    if alias not in aliases:
        raise ImproperlyConfigured(f"--backend must name one of the backends with an outbox: {aliases}")
    return BackendSettings.of(str(alias))


def _cluster_variables(client: dict[str, Any]) -> dict[str, str]:
    variables = {}
    if addresses := client.get("addresses"):
        variables["QUEUE_ADDR"] = addresses if isinstance(addresses, str) else ",".join(addresses)
    if client.get("ca_file"):
        variables["QUEUE_CA_FILE"] = str(client["ca_file"])
    if "access_token" in client or "access_token_file" in client:
        variables |= {f"QUEUE_{it.upper()}": str(client.get(it, "")) for it in ("access_token", "access_token_file")}
    return variables


def _connection_string(database: str) -> str:
    connection = postgresql_connection(database)
    given = connection.get_connection_params()
    has_passfile = given.get("passfile") or Path(os.environ.get("PGPASSFILE") or "~/.pgpass").expanduser().exists()
    if given.get("service") or os.environ.get("PGSERVICE") or (has_passfile and not given.get("password")):
        # Only libpq reads these files.
        connection.ensure_connection()
        info = connection.connection.info
        found = info.dsn_parameters if hasattr(info, "dsn_parameters") else info.get_parameters()
        given = found | {"password": info.password, "hostaddr": None} | {name: it for name, it in given.items() if it}
    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        given["options"] = f"{given.get('options', '')} -c role=" + role.replace(" ", r"\ ")
    escaped = {name: re.sub(r"['\\]", r"\\\g<0>", str(it)) for name, it in given.items() if it and _PARAMETERS.fullmatch(name)}
    return " ".join(f"{name}='{it}'" for name, it in escaped.items())
