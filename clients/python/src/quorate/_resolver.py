"""The last known addresses of the servers' host names, so that a reconnect doesn't wait for DNS.

All clients of a process share them, and pass them on to the heartbeat process and to worker processes. The heartbeat process
runs this file, too: it imports nothing of the package but `_clock` and `_background`.
"""

import encodings.idna  # noqa: F401  # Else a look-up's thread would import it, which a fork or gevent can deadlock.
import ipaddress
import os
import socket
import time
from collections.abc import Iterable
from copy import copy
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from ._background import POLL_INTERVAL, BackgroundCall, unpatched
from ._clock import monotonic

#: The time between two look-ups of a name, s: while calls succeed, and at least.
_REFRESH_INTERVAL, _LOOK_UP_INTERVAL = 15.0, 1.0
#: Without TLS, nothing shows that an address now belongs to another cluster. So addresses older than this are checked first, s.
_STALE_AFTER = 30.0
#: For how long after its start connections wait for a look-up that they need, s. The call then tries the other servers.
WAIT_MAX = 1.0
#: For how long after its start a fork waits for a look-up, s. An older look-up is waiting for the network, and holds no lock.
_FORK_WAIT_MAX = 0.25

_LONG_AGO = float("-inf")


class Address(NamedTuple):
    """An address of a server."""

    family: int
    sockaddr: Any


#: By host name: when it was resolved, and its addresses without a port.
KnownAddresses = dict[str, tuple[float, list[Address]]]


class Host:
    """A host name or an IP address. Threads share it. Times are those of the monotonic clock."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.look_up = BackgroundCall(self._resolve)
        #: A failed look-up leaves them as they are.
        self.addresses: list[Address] = []
        #: When the last look-up began that has ended.
        self.checked_at = _LONG_AGO
        #: When a look-up last returned addresses, and when it last returned other ones.
        self.resolved_at = self.changed_at = _LONG_AGO
        self._error: OSError | None = None

    def refresh(self, interval: float, *, is_awaited: bool = False) -> None:
        """Start a look-up, unless one is running, or the last one is less than that many seconds old."""
        if monotonic() - max(self.checked_at, self.resolved_at) >= interval:
            self.look_up.start(is_awaited=is_awaited)

    def prepare(self, *, has_tls: bool) -> bool:
        """Return whether a new connection must wait for `look_up` first, and start that."""
        is_usable = self.addresses and (has_tls or monotonic() - self.resolved_at <= _STALE_AFTER)
        if is_usable or _is_literal(self._name):
            return False
        self.refresh(_LOOK_UP_INTERVAL, is_awaited=True)
        # A name that has only failed so far must not delay a failover to the other servers.
        return bool(self.addresses) or self._error is None

    def at(self, port: int) -> list[Address]:
        """Return the last known addresses with a port. Raises `OSError` if there are none."""
        if not self.addresses and _is_literal(self._name):
            self._resolve()
        # In this order, because a look-up may end in between.
        error, addresses = self._error, self.addresses
        if not addresses:
            raise copy(error) if error else TimeoutError(f"DNS hasn't resolved {self._name} yet")
        return [Address(family, (ip, port, *scope)) for family, (ip, _, *scope) in addresses]

    def update(self, resolved_at: float, addresses: Iterable[Any]) -> None:
        """Take the result of a look-up, unless a newer one is known."""
        if resolved_at > self.resolved_at:
            found = list(dict.fromkeys(Address(family, tuple(sockaddr)) for family, sockaddr in addresses))
            before, self.addresses, self.resolved_at = self.addresses, found, resolved_at
            if set(found) != set(before):
                self.changed_at = monotonic()

    def _resolve(self) -> None:
        asked_at = monotonic()
        try:
            found = unpatched(socket, "getaddrinfo")(self._name, None, type=socket.SOCK_STREAM)
            self.update(monotonic(), [(family, sockaddr) for family, _, _, _, sockaddr in found])
        except Exception as error:  # A program may have replaced `getaddrinfo`.
            self._error = copy(error) if isinstance(error, OSError) else OSError(f"can't resolve {self._name}: {error!r}")
        self.checked_at = asked_at


_hosts: dict[str, Host] = {}


def _finish_look_ups() -> None:
    """Wait before a fork: if the child inherits a lock of `getaddrinfo`, all of its own look-ups hang."""
    for host in _hosts.copy().values():
        while host.look_up.is_running(_FORK_WAIT_MAX):
            unpatched(time, "sleep")(POLL_INTERVAL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_finish_look_ups)


def host_named(name: str) -> Host:
    """Return the host that all connections of this process to a name share."""
    return Host(name) if _is_literal(name) else _hosts.get(name) or _hosts.setdefault(name, Host(name))


def known_addresses() -> KnownAddresses:
    """Return what this process has resolved, for `adopt_addresses` in another process of this machine."""
    return {name: (host.resolved_at, host.addresses) for name, host in _hosts.copy().items() if host.addresses}


def adopt_addresses(known: KnownAddresses) -> None:
    """Take what another process has resolved."""
    for name, result in known.items():
        host_named(name).update(*result)


class Resolver:
    """Keeps the host names of all servers of a client resolved, so that they are known before a failover."""

    def __init__(self, urls: Iterable[str]) -> None:
        names = {urlsplit(url).hostname or "" for url in urls}
        self._hosts = [host_named(name) for name in names if not _is_literal(name)]

    def refresh(self, *, has_failed: bool = False, is_awaited: bool = False) -> None:
        """Start the look-ups that are due. After a failed connection all are: servers often move together."""
        for host in self._hosts:
            host.refresh(_LOOK_UP_INTERVAL if has_failed else _REFRESH_INTERVAL, is_awaited=is_awaited)

    def is_resolving(self, since: float) -> bool:
        """Return whether a name that wasn't looked up since that time is being looked up."""
        return any(host.look_up.is_running() and host.checked_at < since for host in self._hosts)

    @property
    def changed_at(self) -> float:
        """When a name last got other addresses."""
        return max((host.changed_at for host in self._hosts), default=_LONG_AGO)


def _is_literal(name: str) -> bool:
    try:
        return ipaddress.ip_address(name) is not None
    except ValueError:
        return False
