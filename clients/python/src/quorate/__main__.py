"""The command `quorate`."""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path

from ._flags import add_worker_flags, worker_options
from .app import App
from .errors import NotPermitted


def main() -> None:
    """Do what the command line says."""
    parser = argparse.ArgumentParser("quorate", description="Run the tasks of a Python program.")
    worker = parser.add_subparsers(required=True, metavar="COMMAND").add_parser(
        "worker", help="run tasks until Ctrl-C or SIGTERM"
    )
    worker.add_argument("app", metavar="MODULE:APP", help="where the `quorate.App` is, such as shop.tasks:app")
    add_worker_flags(worker)
    worker.add_argument("--reload", action="store_true", help="restart whenever a Python file below this folder changes")
    given = parser.parse_args()
    if given.jobs_per_process is not None and given.processes is None:
        worker.error("--jobs-per-process requires --processes: add --processes 1 or more")
    if given.jobs_per_process is not None and given.jobs_per_process < 1:
        worker.error("--jobs-per-process must be at least 1")
    if given.processes is not None and sys.platform == "win32":
        worker.error("--processes doesn't work on Windows, which can't stop them gently: start several workers instead")
    if given.reload:
        reload([it for it in sys.argv[1:] if it != "--reload"])
        return
    try:
        find(given.app).run(**worker_options(vars(given)))
    except KeyboardInterrupt:
        sys.exit(130)
    except NotPermitted as refusal:
        sys.exit(f"quorate: {refusal}")


def find(place: str) -> App:
    """Return the app at `module:name`. Ends the program if there is none."""
    module, _, name = place.partition(":")
    sys.path.insert(0, str(Path.cwd()))
    try:
        found = getattr(import_module(module), name or "app", None)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"quorate: there is no module {error.name} in {Path.cwd()} or among the installed packages")
    if not isinstance(found, App):
        there = [other for other, value in vars(sys.modules[module]).items() if isinstance(value, App)]
        hint = f", but `{module}:{there[0]}` is one" if there else ""
        sys.exit(f"quorate: `{module}:{name or 'app'}` isn't a quorate.App{hint}")
    found._home = module  # Other processes come the same way, for what the module does besides.
    return found


def reload(command: list[str]) -> None:
    """Run a command, and again after each change of a file, until Ctrl-C or SIGTERM."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    while True:
        before = changes()
        process = subprocess.Popen([sys.executable, "-m", "quorate", *command])
        try:
            while changes() == before:
                time.sleep(0.5)
        except KeyboardInterrupt:
            return
        finally:
            process.terminate()
            process.wait()


def changes() -> dict[Path, float]:
    """Return when each Python file below this folder was changed."""
    return {file: file.stat().st_mtime for file in Path.cwd().rglob("*.py") if file.exists()}


if __name__ == "__main__":
    main()
