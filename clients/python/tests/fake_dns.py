"""A resolver for the tests. Its records are files, so that other processes can use it, too."""

import json
import os
import socket
import sys
import time
from pathlib import Path


def resolver(folder, real):
    """Return a `getaddrinfo` that passes only IP addresses to the real one."""
    sleep = sys.modules["gevent.monkey"].get_original("time", "sleep") if "gevent.monkey" in sys.modules else time.sleep

    def getaddrinfo(name, *given, **named):
        if name.endswith(".invalid"):
            with Path(folder, "asked").open("a") as asked:
                print(name, file=asked)
            while (address := json.loads(Path(folder, name).read_text())) == "hangs":
                sleep(0.01)
            if address == "fails":
                raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
            name = address
        return real(name, *given, **named)

    return getaddrinfo


class FakeDns:
    """Has an IP address, `hangs` or `fails` for each name."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "asked").touch()
        #: Makes another Python use it.
        self.source = f"""import socket, sys
sys.path.append({str(Path(__file__).parent)!r})
socket.getaddrinfo = __import__("fake_dns").resolver({str(folder)!r}, socket.getaddrinfo)
"""

    def new(self, record):
        """Return a name that no cache has."""
        self.set(record, name := f"n{os.urandom(6).hex()}.invalid")
        return name

    def set(self, record, *names):
        for name in names:
            (self.folder / "new").write_text(json.dumps(record))
            (self.folder / "new").replace(self.folder / name)

    def count(self, name):
        """Return how often a name was looked up."""
        return (self.folder / "asked").read_text().split().count(name)
