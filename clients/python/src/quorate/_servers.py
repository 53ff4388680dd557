"""The servers of a client: which one it asks next, and when it gives one up.

Every request has an identity, so that asking another server again is always safe.
"""

import asyncio
import json
import os
import re
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from copy import copy
from dataclasses import dataclass
from random import SystemRandom
from typing import Any
from urllib.parse import urlsplit

from . import _pins, _testing
from ._background import POLL_INTERVAL
from ._clock import monotonic
from ._http import HandshakeError, Request, Response, WrongServerError
from ._io import Connection, IOBackend, TlsOptions
from ._leader import ASK_TIMEOUT, BLOCKING_BYTES_MAX, JOB_WRITES, TIME_LEFT_MIN, WATCH_INTERVAL, LeaderSearch, Role
from ._logs import log
from ._pins import TrustStore
from ._resolver import WAIT_MAX, Resolver, host_named
from ._token import HIDDEN, REFUSALS, AccessToken, Secret, without_tokens
from ._version import USER_AGENT
from .errors import ApiError, OutcomeUnknown, QuorateError, Unreachable, api_error
from .jobs import milliseconds

#: A server that failed is asked last for that long, s.
_FAILURE_COOLDOWN = 5.0
#: How long a connection may take, s; at first, when a name has several addresses, each has less.
_CONNECT_TIMEOUT, _FIRST_CONNECT_TIMEOUT = 1.0, 0.25
#: How long a TLS handshake may take, s. While there is another server to ask, it has as long as a connection.
_HANDSHAKE_TIMEOUT = 5.0
#: How many connections the tasks of one event loop make to a server at a time.
_CONNECTS_MAX = 64
#: A server that says nothing is asked for its health after this, s …
_HEALTH_CHECK_AFTER = 0.3
#: … and again each time it has been silent for that long, s.
_HEALTH_CHECK_INTERVAL = 1.0
#: How long a healthy server takes to say so, without the network's delay, s.
_HEALTH_CHECK_TIMEOUT = 0.5
#: The pauses between two attempts, s: the first, and the longest.
_BACKOFF_MIN, _BACKOFF_MAX = 0.02, 1.0
#: How long before its deadline a call stops repeating a rejected request, s.
_RESPONSE_TIME = 1.0
#: Statuses with which a proxy says that it didn't reach the server, or had no time for the call.
_PROXY_STATUSES = (408, 429, 502, 503, 504)
#: Error codes that may concern only the server that returns them, so the next attempt goes to another server.
_SERVER_UNAVAILABLE = ("shutting_down", "not_ready", "no_leader")


@dataclass
class Settings:
    """Where the servers are, and how long a client tries."""

    urls: tuple[str, ...]
    token: AccessToken
    trust: TrustStore
    #: How long one call may take in all, s.
    timeout: float
    #: How long it goes on while no server is reached at all, s.
    patience: float

    @classmethod
    def of(
        cls,
        addresses: str | Sequence[str] | None,
        token: AccessToken,
        timeout: float,
        patience: float,
        ca_file: str | os.PathLike[str] | None,
    ) -> Settings:
        """Check the arguments; without them, `QUEUE_ADDR` and `QUEUE_CA_FILE` count."""
        if timeout != float("inf"):
            timeout = milliseconds("timeout", timeout) / 1000
        given = addresses or os.environ.get("QUEUE_ADDR") or "http://127.0.0.1:8770"
        listed = given.split(",") if isinstance(given, str) else given
        urls = tuple(_url(address.strip()) for address in listed if address.strip())
        if not urls:
            raise ValueError("a client needs the address of a server, such as http://127.0.0.1:8770")
        trust = TrustStore.of(os.fspath(ca_file or os.environ.get("QUEUE_CA_FILE") or "") or None)
        if trust.ca_file and token.current.pin:
            # Such a token is never sent in clear, so a proxy's port is 443 unless the address has one.
            urls = tuple(url.replace("http://", "https://", 1) for url in urls)
        return cls(urls, token, trust, timeout, patience)

    @property
    def shown_urls(self) -> list[str]:
        """The addresses, with the scheme that connections really use."""
        return [it.replace("http://", "https://") if self.trust.pin_for(self.token.current) else it for it in self.urls]

    def in_force(self) -> Settings:
        """Return these settings, or within a test those for its own server."""
        if (address := _testing.address) is None:
            return self
        return Settings((_url(address),) if address else (), AccessToken(""), TrustStore.of(None), self.timeout, self.patience)


def _url(address: str) -> str:
    url = urlsplit(address if "://" in address else f"http://{address}")
    port = url.netloc.rpartition("]")[2].rpartition(":")[2] if ":" in url.netloc.rpartition("]")[2] else "0"
    is_named = url.scheme in ("http", "https") and url.hostname and port.isdecimal() and int(port) < 1 << 16
    # A token in place of a name would go to the name servers, and into messages.
    has_secret = "@" in url.netloc or without_tokens(address) != address
    if not is_named or has_secret or url.query or not re.fullmatch("[!-~]*", url.path):
        shown = re.sub(r"(?<=//).*(?=@)|[^/]*(?=@)|(?<=[?=]).+", HIDDEN, without_tokens(address))
        raise ValueError(f"{shown!r} isn't the address of a Quorate server; expected a URL such as http://127.0.0.1:8770")
    return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}"


class _Server:
    """One address, and the connections that no call uses at the moment."""

    def __init__(self, url: str, trust: TrustStore, *, by_loop: bool) -> None:
        parts = urlsplit(url)
        assert parts.hostname
        self.url, self.host, self.named = url, parts.hostname, parts.netloc
        #: The address in errors about TLS, which a token with a pin uses whatever the scheme says.
        self._tls_url = parts._replace(scheme="https").geturl()
        #: The path below which a proxy has the server, or empty.
        self.prefix = parts.path
        self._trust, self._is_https = trust, parts.scheme == "https"
        self.port = parts.port or (443 if self._is_https else 80)
        self._host = host_named(self.host)
        #: The shortest time that a new connection has taken, which is at least a round trip, s.
        self.connect_time = _CONNECT_TIMEOUT
        # By the pin of the token. A new token must not use a connection in clear, or one that another CA verified.
        self._idle: dict[str, list[Connection]] = {}
        self.responded_at = self.failed_at = float("-inf")
        #: Held by the call that checks its health, and when the last such check found it silent.
        self.checking, self.silent_at = threading.Lock(), float("-inf")
        #: The role in its last response; `None` after a failure.
        self.role: Role | None = None
        #: When a connection last failed, for which pin, and why.
        self._failure: tuple[float, str, OSError] = float("-inf"), "", OSError()
        # A thousand tasks that begin at once need fewer connections, when the first ones are free again soon.
        self._connecting = asyncio.Semaphore(_CONNECTS_MAX) if by_loop else nullcontext()
        self._fetching = asyncio.Lock() if by_loop else nullcontext()

    async def connect(self, io: IOBackend, token: Secret, handshake_timeout: float, *, is_optional: bool = False) -> Connection:
        """Return an open connection that may carry this token. Raises `OSError`, and soon if the connection `is_optional`."""
        pin, asked_at = self._trust.pin_for(token), monotonic()
        if pin and pin not in self._trust.authorities:
            async with self._fetching:
                if pin not in self._trust.authorities:
                    with self._attempt(token, asked_at):
                        await self._fetch_authority(io, pin, handshake_timeout)
        async with self._connecting:
            if connection := self._reuse(token):
                return connection
            with self._attempt(token, asked_at):
                return await self._open(io, self._tls(token, handshake_timeout), is_optional=is_optional)

    def note_failure(self) -> None:
        """Ask this server last for a while."""
        self.failed_at, self.role = monotonic(), None

    def keep(self, connection: Connection, token: Secret, response: Response) -> None:
        """Take back a connection from `connect` whose response has come."""
        self.responded_at, self.role = monotonic(), Role.of(response)
        if connection.is_open:
            self._idle.setdefault(token.pin, []).append(connection)

    def close(self) -> None:
        """End the connections that no call uses."""
        idle, self._idle = self._idle, {}
        for connections in list(idle.values()):
            for connection in connections:
                connection.close()

    def request(self, method: str, path: str, token: Secret | None, body: bytes = b"") -> Request:
        """Return a request for this server."""
        head = f"{method} {self.prefix}{path} HTTP/1.1\r\nHost: {self.named}\r\nContent-Length: {len(body)}\r\n"
        access = f"Authorization: Bearer {token}\r\n" if token else ""
        return Request(f"{head}User-Agent: {USER_AGENT}\r\n{access}\r\n".encode("ascii") + body)

    def prefix_advice(self, response: Response) -> str:
        """Say what to do if this response shows that the server got the prefix; else return nothing."""
        if self.prefix and response.status == 404 and f'"path":"{self.prefix}/'.encode() in response.body:
            return f"A proxy must remove the prefix {self.prefix} of {self.url}; without a proxy, leave it out."
        return ""

    def _reuse(self, token: Secret) -> Connection | None:
        # Other threads take connections as well.
        with suppress(IndexError, KeyError):
            while not (connection := self._idle[token.pin].pop()).is_open:
                connection.close()
            return connection
        return None

    @contextmanager
    def _attempt(self, token: Secret, asked_at: float) -> Iterator[None]:
        """Surround an attempt to connect. Tasks that waited for their turn share its failure, or each would wait as long."""
        failed_at, pin, error = self._failure
        if failed_at > asked_at and pin == token.pin:
            raise copy(error)
        try:
            try:
                yield
            except ssl.SSLError as failed:
                raise WrongServerError(f"{self._tls_url}: {self._trust.explain_failure(failed, token)}") from failed
        except OSError as failed:
            self._failure = monotonic(), token.pin, copy(failed)
            raise

    def _tls(self, token: Secret, timeout: float) -> TlsOptions | None:
        if not (self._is_https or token.pin):
            return None
        pin = self._trust.pin_for(token)
        return TlsOptions(self._trust.context(pin), _pins.name_of(pin) if pin else self.host, timeout)

    async def _fetch_authority(self, io: IOBackend, pin: str, timeout: float) -> None:
        """Fetch the certificate of the cluster that the access token belongs to."""
        connection = await self._open(io, TlsOptions(_pins.unverified(), _pins.name_of(pin), timeout))
        try:
            connection.send_request(self.request("GET", _pins.PATH, None))
            response = await connection.read_response(timeout)
        except ssl.SSLEOFError:
            response = None
        finally:
            connection.close()
        if response is None:
            raise HandshakeError(f"no response to GET {_pins.PATH}")
        if self._trust.learn(pin, response.body):
            return
        if response.status == 200 and b"CERTIFICATE" in response.body:
            raise WrongServerError(
                f"{self._tls_url}: it isn't a server of the cluster that the access token belongs to."
                " If the cluster key was changed, the token needs the new pin: `queue token repin`"
            )
        message = f"GET {_pins.PATH} returned {_described(response)}"
        if response.status in _PROXY_STATUSES:
            raise HandshakeError(message)
        advice = self.prefix_advice(response) or _pins.PROXY_ADVICE
        raise WrongServerError(f"{self._tls_url}: it doesn't send the cluster's CA: {message}. {advice}")

    async def _open(self, io: IOBackend, tls: TlsOptions | None, *, is_optional: bool = False) -> Connection:
        if self._host.prepare(has_tls=tls is not None):
            while self._host.look_up.is_running(WAIT_MAX):
                if is_optional and not self._host.look_up.is_running(ASK_TIMEOUT):
                    raise TimeoutError(f"looking up {self.host} timed out")
                await io.sleep(POLL_INTERVAL)
        addresses = self._host.at(self.port)
        error: OSError = ConnectionError(f"{self.host} has no address")
        timeouts = (_FIRST_CONNECT_TIMEOUT, _CONNECT_TIMEOUT) if len(addresses) > 1 else (_CONNECT_TIMEOUT,)
        for timeout in (ASK_TIMEOUT,) if is_optional else timeouts:
            for address in addresses:
                try:
                    begun = monotonic()
                    connection = await io.connect(address, timeout, tls)
                    self.connect_time = min(self.connect_time, monotonic() - begun)
                    return connection
                except ssl.SSLError:
                    raise
                except TimeoutError:
                    error = TimeoutError(f"connecting to {self.url} timed out")
                except OSError as failed:
                    error = error if isinstance(error, HandshakeError) else failed
        raise error


class ServerPool:
    """Carries the calls of one process and event loop to a server that responds."""

    def __init__(self, settings: Settings, io: IOBackend) -> None:
        self._servers = [_Server(url, settings.trust, by_loop=io.by_loop) for url in settings.urls]
        self._settings, self._io = settings, io
        self._resolver = Resolver(settings.urls)
        self._preferred = 0
        self._search = LeaderSearch()

    def close(self) -> None:
        """End the connections that no call uses."""
        for server in self._servers:
            server.close()

    async def call(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        *,
        waits: float = 0.0,
        timeout: float | None = None,
        final: Sequence[str] = (),
        on_retry: Callable[[object], None] = lambda _: None,
    ) -> dict[str, Any]:
        """Return a server's response, trying again until `timeout` is up, by default that of the settings.

        `waits` is how many seconds the call itself asks the server to wait. Errors with a code in `final` aren't retried.
        """
        if not (method.isalpha() and path.isascii() and path.isprintable()) or " " in path or path[:1] != "/":
            raise ValueError(
                f"{method} {path!r} isn't a call of the API; start the path with /, and percent-encode special characters"
            )
        if not self._servers:
            raise QuorateError(f"{method} {path} needs a server, and `app.inline()` has none: use the fixture `quorate_server`")
        begun = resolved_at = monotonic()
        self._resolver.refresh()
        deadline = begun + (self._settings.timeout if timeout is None else timeout) + waits
        was_sent, was_reached, backoff = False, False, _BACKOFF_MIN
        access = self._settings.token
        wrong: set[str] = set()
        warns_at = 0.0
        last: Exception | None = None
        is_job_write = path in JOB_WRITES and not waits and (self._io.by_loop or len(body) <= BLOCKING_BYTES_MAX)
        while True:
            server, token = self._next(monotonic()), access.current
            follower = None
            if is_job_write and (leader := await self._leader_of(server, token, deadline)):
                server, follower = leader, server
            is_unavailable, asked_at, pause_min = False, monotonic(), 0.0
            handshake = _CONNECT_TIMEOUT if self._has_another(server) else _HANDSHAKE_TIMEOUT
            handshake = ASK_TIMEOUT if follower else min(handshake, max(deadline - monotonic(), _FIRST_CONNECT_TIMEOUT))
            try:
                connection = await server.connect(self._io, token, handshake, is_optional=follower is not None)
            except OSError as error:
                last = error
                # A busy program may fail to connect in time, while the server serves its other calls.
                was_reached |= isinstance(error, HandshakeError) or server.responded_at > begun
                wrong |= {server.url} if isinstance(error, WrongServerError) else set()
                # A server that is only slow has a free connection by now. Another server would need a new one.
                if not (isinstance(error, HandshakeError) and server.responded_at > asked_at and not follower):
                    server.note_failure()
                if follower:
                    continue
            else:
                was_reached = True
                try:
                    response = await self._request(
                        server, connection, token, server.request(method, path, token, body), deadline, follower
                    )
                    # The leader's access file, rate limit or proxy may refuse what the follower's accepts.
                    if follower and 300 <= response.status < 500 and Role.of(response) is None:
                        is_job_write = False
                        continue
                    if follower and response.status >= 500 and "x-queue-node" not in response.headers:
                        raise ConnectionError(f"the proxy of {server.url} responded with status {response.status}")
                    if response.status in REFUSALS and monotonic() < deadline and access.renew(token, is_refused=True):
                        continue
                    parsed = _parse(response, server, access)
                except WrongServerError as error:
                    last = error
                    wrong.add(server.url)
                    server.note_failure()
                except OSError as error:
                    last, was_sent = error, True
                    server.note_failure()
                else:
                    if response.status < 400:
                        self._preferred = self._preferred if follower else self._servers.index(server)
                        server.failed_at = float("-inf")
                        return parsed
                    if response.status == 401:
                        # A server cuts the calls of a token that ends, also a call that it has carried out.
                        parsed["applied"] = "unknown" if was_sent else "no"
                        parsed["error"] = f"{parsed.get('error')} {access.advice()}"
                    last = refusal = api_error(response.status, parsed)
                    was_sent |= refusal.applied == "unknown"
                    if not refusal.retryable or refusal.code in final:
                        raise refusal
                    is_unavailable = refusal.code in _SERVER_UNAVAILABLE
                    if is_unavailable:
                        server.note_failure()
                    pause_min = float(refusal.details.get("retry_after_ms", 0)) / 1000
                    backoff = max(backoff, pause_min)
            if isinstance(last, OSError):
                self._resolver.refresh(has_failed=True, is_awaited=not self._has_another(server))
                # A server cuts the calls of a revoked token, and the new token may name another CA.
                if access.renew(token, is_refused=len(wrong) == len(self._servers)):
                    wrong.clear()
            # The servers aren't unreachable while DNS may still return other addresses, or before those were tried.
            is_resolving = self._resolver.is_resolving(begun)
            if self._resolver.changed_at > resolved_at:
                is_resolving, resolved_at, backoff = True, monotonic(), _BACKOFF_MIN if isinstance(last, OSError) else backoff
                wrong.clear()
            limit = deadline if was_reached or is_resolving else min(deadline, resolved_at + self._settings.patience)
            pause = SystemRandom().uniform(max(backoff / 2, pause_min), max(backoff, pause_min * 1.25))
            pause = 0 if is_unavailable and self._has_another(server) else pause
            # A retry without time for its response would turn a rejection into an unknown outcome.
            needed = min(_RESPONSE_TIME, (deadline - begun) / 4) if isinstance(last, ApiError) and pause else 0
            is_late = monotonic() + max(pause, _BACKOFF_MIN) + needed > limit
            if is_late or (len(wrong) == len(self._servers) and not is_resolving):
                raise self._failure(last, was_sent, begun)
            # A long poll retries for most of a minute before it raises.
            if waits and monotonic() > (warns_at := warns_at or monotonic() + self._settings.patience):
                log.warning("%s %s keeps failing, retrying: %s", method, path, last)
                warns_at = deadline
            on_retry(last)
            await self._io.sleep(pause)
            backoff = min(backoff * 2, _BACKOFF_MAX)

    def _failure(self, last: Exception | None, was_sent: bool, begun: float) -> Exception:
        if was_sent:
            return OutcomeUnknown(f"timed out, and the call may have been applied: {last or 'no response'}")
        if isinstance(last, ApiError):
            return last
        urls = ", ".join(self._settings.shown_urls)
        advice = "; is `queue dev` or your cluster running, and is QUEUE_ADDR set to it?"
        if any(it.responded_at > max(begun, monotonic() - _FAILURE_COOLDOWN) for it in self._servers):
            advice = "; a server has responded, so the cluster may have no quorum: check `queue status`"
        cause = str(last or "timed out").removeprefix(f"{urls}: ")
        return Unreachable(f"can't connect to {urls}: {cause}{'' if isinstance(last, WrongServerError) else advice}")

    def _next(self, now: float) -> _Server:
        """Return the one that responded last, or the next one that hasn't failed of late."""
        order = self._servers[self._preferred :] + self._servers[: self._preferred]
        return min(order, key=lambda server: (now - server.failed_at < _FAILURE_COOLDOWN, max(server.failed_at, 0)))

    def _has_another(self, server: _Server) -> bool:
        now = monotonic()
        return any(now - other.failed_at >= _FAILURE_COOLDOWN for other in self._servers if other is not server)

    async def _leader_of(self, follower: _Server, token: Secret, deadline: float) -> _Server | None:
        """Return the server that a follower forwards to, if it is known or a search finds it."""
        if (role := follower.role) is None or role.leads or deadline - monotonic() < TIME_LEFT_MIN:
            return None
        wanted, now = role._replace(leads=True), monotonic()
        others = [it for it in self._servers if it is not follower and now - it.failed_at >= _FAILURE_COOLDOWN]
        if known := next((it for it in others if it.role == wanted), None):
            return known
        for server in others if self._search.count_write(role.leader) else ():
            # The search must leave the call enough time.
            if deadline - monotonic() > TIME_LEFT_MIN:
                await self._probe(server, token, is_for_role=True)
            if server.role == wanted:
                return server
        return None

    async def _check_leader(self, role: Role, follower: _Server, token: Secret) -> None:
        """Raise `ConnectionError` if the follower names another leader than `role`."""
        asked_at = monotonic()
        if self._search.take_watch():
            if await self._probe(follower, token):
                self._search.note_watch_response(asked_at)
            else:
                follower.note_failure()
        if (current := follower.role) and current.leader != role.leader:
            raise ConnectionError(f"{role.leader} is no longer the leader")

    async def _request(
        self,
        server: _Server,
        connection: Connection,
        token: Secret,
        request: Request,
        deadline: float,
        follower: _Server | None,
    ) -> Response:
        """Wait for a response for as long as the server lives. `follower` is the server that the request bypasses."""
        role = (server.role or follower.role) if follower else None
        quiet, sent_at = _HEALTH_CHECK_AFTER, monotonic()
        pause = WATCH_INTERVAL if follower else quiet
        try:
            connection.send_request(request)
            while (response := await connection.read_response(min(pause, max(deadline - monotonic(), 0)))) is None:
                if monotonic() >= deadline:
                    raise TimeoutError(f"no response from {server.url}")
                if follower and role:
                    # A leader that is cut off from its cluster still passes health checks.
                    await self._check_leader(role, follower, token)
                    if monotonic() < sent_at + _HEALTH_CHECK_AFTER:
                        continue
                if not self._has_another(server) or monotonic() - server.responded_at < quiet:
                    pause = quiet = _HEALTH_CHECK_INTERVAL
                elif server.silent_at > max(sent_at, server.responded_at):
                    raise TimeoutError(f"{server.url} stopped responding")
                else:
                    # The response may arrive meanwhile, so the next round decides.
                    pause = 0 if await self._check_health(server, token) else WATCH_INTERVAL
        except BaseException:
            connection.close()
            raise
        server.keep(connection, token, response)
        return response

    async def _check_health(self, server: _Server, token: Secret) -> bool:
        """Note if a server fails a health check, and responds to nothing else. Return `False` if another call is checking."""
        if not server.checking.acquire(blocking=False):
            return False
        try:
            asked_at = monotonic()
            if not await self._probe(server, token) and server.responded_at < asked_at:
                server.silent_at = monotonic()
        finally:
            server.checking.release()
        return True

    async def _probe(self, server: _Server, token: Secret, *, is_for_role: bool = False) -> bool:
        """Return whether a server responds, and refresh its role. `/ready` fails at a leader that is shutting down."""
        path, handshake = ("/ready", ASK_TIMEOUT) if is_for_role else ("/health", _CONNECT_TIMEOUT)
        with suppress(OSError), ExitStack() as on_failure:
            connection = await server.connect(self._io, token, handshake, is_optional=is_for_role)
            on_failure.callback(connection.close)
            connection.send_request(server.request("GET", path, token))
            timeout = ASK_TIMEOUT if is_for_role else _HEALTH_CHECK_TIMEOUT + server.connect_time
            if response := await connection.read_response(timeout):
                on_failure.pop_all()
                server.keep(connection, token, response)
                return True
        return False


def _parse(response: Response, server: _Server, access: AccessToken) -> dict[str, Any]:
    """Return the JSON of a response. Raises `ConnectionError` for what a proxy says of a server that it doesn't reach."""
    try:
        parsed = json.loads(response.body or b"{}")
    except ValueError:
        parsed = None
    if isinstance(parsed, dict) and (response.status < 300 or "code" in parsed):
        if advice := server.prefix_advice(response):
            # Not as `NotFound`, which says that there is no such job.
            raise ApiError(response.status, parsed | {"error": f"{parsed.get('error')} {advice}"})
        return parsed
    # A proxy's page may repeat the request's headers.
    message = f"{server.url} responded with {_described(response, access.masked)}"
    if response.status in _PROXY_STATUSES:
        raise ConnectionError(message)
    raise api_error(response.status, {"error": f"{message}: is this a Quorate server?"})


def _described(response: Response, masked: Callable[[str], str] = str) -> str:
    """Return the status of a response, with the address that it redirects to or the beginning of its body."""
    if location := response.headers.get("location"):
        return f"status {response.status} and a redirect to {masked(location)[:200]!r}, which the client doesn't follow"
    text = masked(response.body.decode(errors="replace"))[:200].strip()
    return f"status {response.status}" + (f" and {text!r}" if text else "")
