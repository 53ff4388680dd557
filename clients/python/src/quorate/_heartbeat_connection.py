"""The heartbeat process's connections to the servers. This file imports only modules that `_leases` names."""

import http.client
import json
import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, urlsplit

from ._clock import monotonic
from ._pins import PATH, TrustStore, name_of, unverified
from ._resolver import WAIT_MAX, Resolver, host_named
from ._token import REFUSALS, AccessToken
from ._version import USER_AGENT

#: How long a server has for its response, s.
_RESPONSE_TIMEOUT = 2.0

#: A request's JSON, or a function that returns it for each attempt. With a body the method is POST, else GET.
Body = dict[str, Any] | Callable[[], dict[str, Any]] | None


@dataclass
class ConnectionSettings:
    """The servers, and how the client reaches them."""

    servers: list[str]
    #: The heartbeat process reads the token's file and fetches a CA by itself, because its client may be computing.
    token: AccessToken
    trust: TrustStore


class HeartbeatConnection:
    """A connection to any of the servers."""

    def __init__(self, access: ConnectionSettings) -> None:
        self._access = access
        self._servers = [urlsplit(server) for server in access.servers]
        #: The token that the connection was made for.
        self._token = access.token.current
        self._connection: http.client.HTTPConnection | None = None
        self._resolver = Resolver(access.servers)
        #: When the request was sent whose response is awaited; infinite without one.
        self.sent_at = float("inf")
        self._has_hung_up = False

    def hang_up(self) -> None:
        """Cut the call that another thread waits for, and make no more."""
        self._has_hung_up = True
        if (connection := self._connection) and (sock := connection.sock):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def call(self, path: str, body: Body = None, waits: float = 0) -> tuple[int, dict[str, Any]] | None:
        """Ask each server once, again if the token was replaced, and return a status with its response; `None` for none."""
        self._resolver.refresh()
        response = self._try_each(path, body, waits)
        is_refused = response is not None and response[0] in REFUSALS
        if (response is None or is_refused) and self._access.token.renew(self._token, is_refused=is_refused):
            return self._try_each(path, body, waits)
        return response

    def _try_each(self, path: str, body: Body, waits: float) -> tuple[int, dict[str, Any]] | None:
        for _ in range(len(self._servers)):
            with suppress(OSError, http.client.HTTPException, ValueError):
                response = self._request(self._servers[0].path + path, body, waits)
                parsed = json.loads(response.read())
                if response.status < 500 and isinstance(parsed, dict):
                    return response.status, parsed
            self._close()
            self._resolver.refresh(has_failed=True)
            self._servers.append(self._servers.pop(0))
        return None

    def _request(self, path: str, body: Body, waits: float) -> http.client.HTTPResponse:
        # After `Connection: close` there is no socket. Servers and proxies also close idle connections without a word.
        if self._connection is not None and self._connection.sock is not None and self._token == self._access.token.current:
            with suppress(ConnectionError, ssl.SSLError):
                return self._send(self._connection, path, body, waits)
            # A server cuts the calls of a revoked token.
            self._access.token.renew(self._token, is_refused=False)
        self._close()
        self._token = self._access.token.current
        self._connection = self._connect(self._servers[0])
        return self._send(self._connection, path, body, waits)

    def _send(self, connection: http.client.HTTPConnection, path: str, body: Body, waits: float) -> http.client.HTTPResponse:
        connection.sock.settimeout(_RESPONSE_TIMEOUT + waits)
        headers = {"User-Agent": USER_AGENT} | ({"Authorization": f"Bearer {self._token}"} if self._token else {})
        text = None if body is None else json.dumps(body() if callable(body) else body)
        connection.request("POST" if text else "GET", path, text, headers)
        self.sent_at = monotonic()
        try:
            return connection.getresponse()
        finally:
            self.sent_at = float("inf")

    def _connect(self, server: SplitResult) -> http.client.HTTPConnection:
        if self._has_hung_up:
            raise ConnectionError("the worker is gone")
        if not (server.scheme == "https" or self._token.pin):
            return _open(server, None, "")
        trust = self._access.trust
        pin = trust.pin_for(self._token)
        if pin and pin not in trust.authorities:
            with closing(_open(server, unverified(), pin)) as connection:
                connection.request("GET", server.path + PATH, headers={"User-Agent": USER_AGENT})
                if not trust.learn(pin, connection.getresponse().read()):
                    raise ConnectionError("the server doesn't have the CA that the access token names")
        return _open(server, trust.context(pin), pin)

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _open(server: SplitResult, tls: ssl.SSLContext | None, pin: str) -> http.client.HTTPConnection:
    port = server.port or (443 if server.scheme == "https" else 80)
    connection = http.client.HTTPConnection(server.hostname or "", port)
    # The header `Host` leaves this port out, as the client's own calls do.
    connection.default_port = 443 if server.scheme == "https" else 80
    # If it connected again by itself, that would be without TLS.
    connection.auto_open = 0
    connection.sock = _dial(connection.host, port, has_tls=tls is not None)
    if tls is not None:
        connection.sock = tls.wrap_socket(connection.sock, server_hostname=name_of(pin) if pin else server.hostname)
    return connection


def _dial(name: str, port: int, *, has_tls: bool) -> socket.socket:
    host = host_named(name)
    if host.prepare(has_tls=has_tls):
        host.look_up.wait(WAIT_MAX)
    for address in host.at(port):
        with suppress(OSError), ExitStack() as unless_connected:
            sock = unless_connected.enter_context(socket.socket(address.family, socket.SOCK_STREAM))
            sock.settimeout(_RESPONSE_TIMEOUT)
            sock.connect(address.sockaddr)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            unless_connected.pop_all()
            return sock
    raise ConnectionError(f"no address of {name} accepts a connection")
