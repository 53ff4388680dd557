"""Ports and listeners on loopback."""

import random
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import cycle, islice

HOST = "127.0.0.1"
#: A server's port is free until the server has started, so no two threads may try the same port.
_PORTS = cycle(random.sample(range(10_000, 20_000), 10_000))


def listener() -> socket.socket:
    """Listen on a free port below the ephemeral range."""
    for port in islice(_PORTS, 100):
        with suppress(OSError):
            return socket.create_server((HOST, port), backlog=1024)
    raise OSError("no port is free")


def port_of(server: socket.socket) -> int:
    """Return a listener's port."""
    return int(server.getsockname()[1])


def address_of(server: socket.socket) -> str:
    """Return a listener's `HOST:PORT`."""
    return f"{HOST}:{port_of(server)}"


def free_ports() -> tuple[int, int]:
    """Return two free ports."""
    with listener() as first, listener() as second:
        return port_of(first), port_of(second)


def listens(port: int) -> bool:
    """Return whether a port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def serve(server: socket.socket, handle: Callable[[socket.socket], None]) -> None:
    """Handle each connection in a thread, until the listener is closed."""

    def run(connection: socket.socket) -> None:
        with connection, suppress(OSError, ValueError):
            handle(connection)

    def accept() -> None:
        with suppress(OSError):
            while True:
                connection, _ = server.accept()
                threading.Thread(target=run, args=[connection], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
