"""Every way to use the client, in every place where Python programs run it: it works, or raises at once."""

import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
import zipapp
from pathlib import Path

import pytest

import quorate
from pytest_quorate import free_ports

PROGRAM = Path(__file__).with_name("places.py")
WAYS = ("Client", "AsyncClient", "Worker.add", "in a plain job", "in an async job")
#: By then Python starts no threads any more.
REFUSED = {("interpreter exit", "in a plain job"), ("interpreter exit", "in an async job")}

PLACES = [
    "main thread",
    "another thread",
    "after os.fork",
    "multiprocessing, fork",
    "multiprocessing, forkserver",
    "multiprocessing, spawn",
    "multiprocessing.Pool",
    "gunicorn --preload",
    "second asyncio.run",
    "async_to_sync",
    "uvloop",
    "gevent",
    "Jupyter",
    "atexit",
    "interpreter exit",
    "one file (zipapp)",
]


def environment(server, place):
    queue = f"place-{PLACES.index(place)}"
    return os.environ | {"QUEUE_ADDR": server.address, "PLACE": place, "PLACE_QUEUE": queue}


def in_gunicorn(server, place, log):
    port, _ = free_ports()
    command = [sys.executable, "-m", "gunicorn", "--preload", "--bind", f"127.0.0.1:{port}", "places:app"]
    with subprocess.Popen(command, cwd=PROGRAM.parent, env=environment(server, place), stdout=log, stderr=log) as master:
        try:
            until = time.monotonic() + 40
            while True:
                try:
                    with urllib.request.urlopen(f"http://127.0.0.1:{port}", timeout=30) as answer:
                        assert answer.status == 200
                    return
                except OSError:
                    assert time.monotonic() < until
                    time.sleep(0.05)
        finally:
            master.terminate()


def in_jupyter(server, place, log):
    from jupyter_client.manager import start_new_kernel

    manager, kernel = start_new_kernel(env=environment(server, place), cwd=PROGRAM.parent)
    try:
        cell = "import places, os\nos.dup2(os.open(%r, os.O_WRONLY | os.O_APPEND), 1)\nawait places.tell_in_loop()"
        kernel.execute_interactive(cell % log.name, timeout=40, output_hook=lambda _: None)
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)


def in_process(server, place, log):
    program = PROGRAM
    if place == "one file (zipapp)":
        folder = Path(log.name).with_name("app")
        shutil.copytree(Path(quorate.__file__).parent, folder / "quorate")
        shutil.copy(PROGRAM, folder / "__main__.py")
        zipapp.create_archive(folder, program := folder.with_suffix(".pyz"))
    subprocess.run([sys.executable, program], env=environment(server, place), stdout=log, stderr=log, timeout=40, check=True)


@pytest.mark.parametrize("place", PLACES)
def test_every_way_works_or_raises_at_once(server, place, tmp_path):
    said = dict.fromkeys(WAYS, "waits for ever")
    runs = {"gunicorn --preload": in_gunicorn, "Jupyter": in_jupyter}
    with (tmp_path / "said").open("wb") as log:
        try:
            runs.get(place, in_process)(server, place, log)
        finally:
            text = Path(log.name).read_text()
            said.update(json.loads(line) for line in text.splitlines() if line.startswith('["'))
    wrong = {
        way: came for way, came in said.items() if ("the interpreter is shutting down" in came) != ((place, way) in REFUSED)
    }
    wrong |= {way: came for way, came in said.items() if came != "works" and (place, way) not in REFUSED}
    assert not wrong, text
