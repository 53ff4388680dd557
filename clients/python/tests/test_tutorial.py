"""`docs/tutorial.md`: its commands print what the page shows."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

from servers import program, until

from pytest_quorate import _reserve_block

PAGE = (Path(__file__).parents[3] / "docs/tutorial.md").read_text()
ADDRESSES = "127.0.0.1:8770,127.0.0.1:8780,127.0.0.1:8790"


def blocks(language, text=PAGE):
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def install(folder):
    """Stand in for the page's first step, with the programs under test. Returns the environment that has them."""
    folder.mkdir()
    programs = {
        "queue": [str(Path(program()).resolve())],
        "python": [sys.executable],
        "quorate": [sys.executable, "-m", "quorate"],
    }
    for name, words in programs.items():
        (folder / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
        (folder / name).chmod(0o755)
    others = {name: value for name, value in os.environ.items() if not name.startswith("QUEUE_")}
    return others | {"PATH": f"{folder}:{os.environ['PATH']}"}


@contextmanager
def terminal(script, environment, stdout=None):
    """Run a script that ends with `exec`, until the end of the `with` block."""
    process = subprocess.Popen(["bash", "-ec", script], env=environment, stdin=subprocess.DEVNULL, stdout=stdout)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(20)
        finally:
            process.kill()


def run(script, environment):
    ended = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, f"{script}\n{ended.stderr}"
    return ended.stdout


def follow(text, export, environment):
    """Run the commands that a part of the page shows with their output, in which `…` stands for any text."""
    assert blocks("console", text)
    for block in blocks("console", text):
        lines = block.splitlines(keepends=True)
        commands = "".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))
        shown = "".join(line for line in lines if not line.startswith("$ "))
        printed = run(export + commands, environment)
        assert re.fullmatch(".+".join(map(re.escape, shown.split("…"))), printed), f"{commands}\n{printed}"


def test_the_tutorial_works_as_written(tmp_path, monkeypatch):
    environment = install(tmp_path / "bin")
    monkeypatch.chdir(tmp_path)
    for source in blocks("python"):
        Path(source.split()[1]).write_text(source)
    _install, dev, export, worker = blocks("sh")
    before, after = PAGE.split("Press `l`")
    described = Path("cluster.json")

    def started():
        assert servers.poll() is None, "`queue dev` has ended"
        with suppress(ValueError):
            return json.loads(described.read_text())

    # The three servers spread over 22 ports.
    dev = f"exec {dev.strip()} --port {_reserve_block()[0]} -o json"
    with described.open("w") as file, terminal(dev, environment, file) as servers:
        cluster = until(started, within=60)
        assert ADDRESSES in export
        export = export.replace(ADDRESSES, ",".join(it.removeprefix("http://") for it in cluster["addresses"]))
        with terminal(f"{export}exec {worker}", environment):
            follow(before, export, environment)
            # Without a terminal there are no keys: this is what `l` does.
            leader = run(f"{export}queue leader -o plain", environment).strip()
            [process_id] = [it["process_id"] for it in cluster["nodes"] if it["node_id"] == leader]
            os.kill(process_id, signal.SIGKILL)
            follow(after, export, environment)
