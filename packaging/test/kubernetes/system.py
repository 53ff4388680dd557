"""Commands, threads and deadlines."""

import os
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

CHECKOUT = Path(__file__).resolve().parents[3]
#: The test's own folder, which `run` has created.
HOME = Path.home()
#: The address of the node, as its pods see it. It exists only in the test's network namespace.
NODE_IP = "10.77.0.1"


def attempt(script: str, stdin: str = "", folder: Path = HOME) -> subprocess.CompletedProcess[str]:
    """Run a script, which may fail."""
    command = ["bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, input=stdin, cwd=folder, capture_output=True, text=True, timeout=600)


def sh(script: str, stdin: str = "", folder: Path = HOME) -> str:
    """Run a script that must succeed, and return its output."""
    done = attempt(script, stdin, folder)
    assert done.returncode == 0, f"{script}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def wait_for[T](what: str, condition: Callable[[], T | None], seconds: float = 120) -> T:
    """Return the first true result of a condition."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.3)
    return result


def stays_true(what: str, condition: Callable[[], bool], seconds: float) -> None:
    """Check a condition for a time, to show that something doesn't happen."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert condition(), f"expected {what} for {seconds} s"
        time.sleep(1)


def background(function: Callable[[], None]) -> None:
    """Run a function in a thread. Its failure ends the test."""

    def run() -> None:
        try:
            function()
        except Exception:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()
