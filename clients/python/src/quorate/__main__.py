"""The command `quorate`."""

import argparse
import re
import signal
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path

from ._flags import add_worker_flags, worker_options
from ._options import advice_for
from ._version import VERSION
from .app import App
from .errors import QuorateError

#: Celery's short flags.
_SHORT_FLAGS = {"-c": "concurrency", "-P": "concurrency", "-Q": "queues", "-X": "exclude_queues", "-l": "log_level"}


def main() -> None:
    """Do what the command line says."""
    parser = argparse.ArgumentParser("quorate", description="Run the tasks of a Python program.")
    parser.add_argument("--version", action="version", version=f"quorate {VERSION}")
    worker = parser.add_subparsers(required=True, metavar="COMMAND").add_parser(
        "worker", help="run tasks until Ctrl-C or SIGTERM"
    )
    worker.add_argument("app", metavar="MODULE:APP", help="where the `quorate.App` is, such as shop.tasks:app")
    add_worker_flags(worker)
    worker.add_argument("--reload", action="store_true", help="restart whenever a Python file below this folder changes")
    words = sys.argv[1:]
    if {"-A", "--app"} & {it.partition("=")[0] for it in words}:
        parser.error("name the app after the command: quorate worker tasks:app")
    if words[:1] == ["beat"]:
        parser.error("no scheduler process is needed: use @app.task(cron=…), and run `quorate worker`")
    if words and words[0] != "worker" and not words[0].startswith("-"):
        parser.error(
            f"the only command is `worker`. Servers and jobs are managed by the program `queue`: try `queue {words[0]}`"
        )
    given, unknown = parser.parse_known_args()
    if unknown:
        flag = unknown[0].partition("=")[0]
        advice = advice_for(_SHORT_FLAGS.get(flag[:2], flag.replace("-", "_")), vars(given)) or "see --help"
        advice = re.sub(r"^use `(\w+)`", lambda it: f"use --{it[1].replace('_', '-')}", advice)
        worker.error(f"unknown argument {flag}; {'`queue worker` runs shell commands' if '--' in words else advice}")
    if given.jobs_per_process is not None and given.processes is None:
        worker.error("--jobs-per-process requires --processes: add --processes 1 or more")
    if given.jobs_per_process is not None and given.jobs_per_process < 1:
        worker.error("--jobs-per-process must be at least 1")
    if given.processes is not None and sys.platform == "win32":
        worker.error(
            "--processes doesn't work on Windows, which can't stop child processes gracefully: start several workers instead"
        )
    if given.reload:
        reload([sys.executable, "-m", "quorate", *(it for it in words if it != "--reload")])
        return
    app = find(given.app)
    try:
        app.run(**worker_options(vars(given)))
    except KeyboardInterrupt:
        sys.exit(130)
    except QuorateError as refusal:
        sys.exit(f"quorate: {refusal}")


def find(place: str) -> App:
    """Return the app at `module:name`. Ends the program if there is none."""
    module, _, name = place.partition(":")
    if "/" in module or (module.endswith(".py") and not Path(module[:-3].replace(".", "/")).is_dir()):
        dotted = module.removesuffix(".py").replace("/", ".").strip(".")
        sys.exit(f"quorate: expected a module, not a file; write {dotted}:{name or 'app'}")
    sys.path.insert(0, str(Path.cwd()))
    try:
        found = getattr(import_module(module), name or "app", None)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"quorate: can't find the module {error.name} in {Path.cwd()} or among the installed packages")
    if not isinstance(found, App):
        there = [other for other, value in vars(sys.modules[module]).items() if isinstance(value, App)]
        hint = f"; did you mean `{module}:{there[0]}`?" if there else ""
        sys.exit(f"quorate: `{module}:{name or 'app'}` isn't a quorate.App{hint}")
    found._home = module  # Other processes come the same way, for what the module does besides.
    return found


def reload(command: list[str]) -> None:
    """Run a command, and again after each change of a file, until Ctrl-C or SIGTERM."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    while True:
        before = changes()
        process = subprocess.Popen(command)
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
