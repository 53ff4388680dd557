"""The ports of the pytest plugin, which parallel test processes must not share."""

import socket
import subprocess
import sys
from contextlib import ExitStack

from pytest_quorate import free_ports

# With equal process ids, as in two containers on the host's network, only a reservation keeps the ports apart.
PROGRAM = "import os, pytest_quorate; os.getpid = lambda: 1; print(*pytest_quorate.free_ports(), flush=True); os.read(0, 1)"


def test_concurrent_processes_get_different_ports():
    with ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        children = [stack.enter_context(subprocess.Popen([sys.executable, "-c", PROGRAM], **pipes)) for _ in range(2)]
        assert len({port for child in children for port in child.stdout.readline().split()}) == 4


def test_ports_in_use_are_skipped_beyond_the_first_block():
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", free_ports()[1]))) for _ in range(40)]
        assert len({server.getsockname() for server in servers}) == 40
