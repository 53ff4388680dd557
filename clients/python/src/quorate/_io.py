"""How a client waits: `BlockingIO` in its thread, `EventLoopIO` on the event loop that runs.

Everything else of the client is written once, as coroutines. A blocking client runs them with `run`, and none of them ever
waits for an event loop: so it works after a `fork`, under gevent, inside `async` functions and while the interpreter ends.
"""

import asyncio
import select
import socket
import ssl
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple, Protocol

from ._clock import is_frozen, monotonic
from ._gevent import isolate_event_loops
from ._http import HandshakeError, Response, ResponseParser
from ._resolver import Address

#: How long a server may take none of a request, s.
_SEND_TIMEOUT = 30.0
#: A timeout that fires this late shows that the event loop was blocked, s. Connecting is then repeated that many times.
_BLOCKED_AFTER, _BLOCKED_RETRIES = 0.5, 3


class TlsOptions(NamedTuple):
    """How a connection is encrypted."""

    context: ssl.SSLContext
    #: The name that the server is asked for (SNI), and must have.
    name: str
    #: How long the handshake with a nearby server may take, s.
    timeout: float

    def timeout_after(self, dialled_at: float) -> float:
        """Return the timeout on a new connection. Connecting took one round trip, and a handshake may take three."""
        return self.timeout + 3 * min(monotonic() - dialled_at, 1.0)


class Connection(Protocol):
    """A connection that carries one request at a time."""

    @property
    def is_open(self) -> bool:
        """Whether another request can go out."""

    def send_request(self, request: bytes) -> None:
        """Send a request. Raises `OSError`."""

    async def read_response(self, timeout: float) -> Response | None:
        """Return the response, or `None` when it isn't complete after that many seconds. Raises `OSError`."""

    def close(self) -> None:
        """End it; a response that is under way is lost."""


class IOBackend(Protocol):
    """What a client needs of its surroundings."""

    #: Whether each event loop needs connections of its own.
    by_loop: bool

    async def connect(self, address: Address, timeout: float, tls: TlsOptions | None) -> Connection:
        """Connect within that many seconds. Raises `OSError`, such as `TimeoutError`, `HandshakeError` and `ssl.SSLError`."""

    async def sleep(self, seconds: float) -> None:
        """Wait."""

    async def finish(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Carry this out, even when the caller is interrupted meanwhile."""


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Return what a coroutine of a blocking client comes to."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    raise AssertionError("a blocking client waited for an event loop")


def has_loop() -> bool:
    """Whether an event loop runs in this thread."""
    with suppress(RuntimeError):
        return asyncio.get_running_loop() is not None
    return False


async def with_real_clock[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run the main coroutine of an event loop that the client owns, with timers that ignore a frozen clock."""
    with suppress(AttributeError):  # Other kinds of loops have their own clock.
        asyncio.get_running_loop().time = monotonic  # type: ignore[method-assign]
    return await coroutine


def in_a_loop[T](begin: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Return what a coroutine comes to, on an event loop in a thread of its own: the caller's may have one that runs."""
    isolate_event_loops()
    runner = asyncio.Runner()

    def carry_out() -> T:
        with runner:
            return runner.run(with_real_clock(begin()))

    with ThreadPoolExecutor(1, "quorate-loop") as thread:
        ended = thread.submit(carry_out)
        try:
            return ended.result()
        except BaseException:
            # Interrupted: nothing of it goes on.
            with suppress(RuntimeError):
                loop = runner.get_loop()
                loop.call_soon_threadsafe(lambda: [task.cancel() for task in asyncio.all_tasks(loop)])
            raise


@contextmanager
def _handshake() -> Iterator[None]:
    """Tell a handshake that may succeed next time from one that never will: a balancer ends it while its server restarts."""
    try:
        yield
    except TimeoutError:
        raise HandshakeError("the TLS handshake timed out") from None
    except ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError:
        raise HandshakeError("the server closed the connection during the TLS handshake") from None


class BlockingIO:
    """Waits in the thread of the caller."""

    by_loop = False

    async def connect(self, address: Address, timeout: float, tls: TlsOptions | None) -> Connection:
        """Connect, and agree on encryption."""
        sock = socket.socket(address.family, socket.SOCK_STREAM)
        try:
            sock.settimeout(timeout)
            dialled_at = monotonic()
            sock.connect(address.sockaddr)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                sock.settimeout(tls.timeout_after(dialled_at))
                with _handshake():
                    sock = tls.context.wrap_socket(sock, server_hostname=tls.name)
        except BaseException:
            sock.close()
            raise
        return _BlockingConnection(sock)

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        time.sleep(seconds)  # noqa: ASYNC251  # It is this thread that is to wait.

    async def finish(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Carry this out."""
        await coroutine


class _BlockingConnection:
    def __init__(self, sock: socket.socket) -> None:
        self._socket: socket.socket | None = sock
        self._parser = ResponseParser()

    @property
    def is_open(self) -> bool:
        # Between two requests a server says nothing: if there is something to read, it is the end of the connection.
        return self._socket is not None and not _is_readable(self._socket)

    def send_request(self, request: bytes) -> None:
        if self._socket is None:
            raise ConnectionResetError("the server closed the connection")
        self._parser = ResponseParser()
        self._socket.settimeout(_SEND_TIMEOUT)
        self._socket.sendall(request)

    async def read_response(self, timeout: float) -> Response | None:
        until = monotonic() + timeout
        while self._socket is not None:
            self._socket.settimeout(max(until - monotonic(), 0.001))
            try:
                data = self._socket.recv(1 << 16)
            except TimeoutError:
                return None
            if not data:
                self.close()
                return self._parser.end()
            if (response := self._parser.feed(data)) is not None:
                if not response.keeps_open:
                    self.close()
                return response
        raise ConnectionResetError("the connection was closed")

    def close(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            sock.close()

    __del__ = close


def _is_readable(sock: socket.socket) -> bool:
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(sock, select.POLLIN)
        return bool(poll.poll(0))
    return bool(select.select([sock], [], [], 0)[0])


class EventLoopIO:
    """Waits on the event loop that runs."""

    by_loop = True

    async def connect(self, address: Address, timeout: float, tls: TlsOptions | None) -> Connection:
        """Connect, and agree on encryption."""
        for _ in range(_BLOCKED_RETRIES):
            deadlines = [monotonic() + timeout]
            try:
                return await self._connect(address, timeout, tls, deadlines)
            except TimeoutError, HandshakeError:
                if monotonic() < deadlines[-1] + _BLOCKED_AFTER:
                    raise
        return await self._connect(address, timeout, tls, [])

    async def _connect(self, address: Address, timeout: float, tls: TlsOptions | None, deadlines: list[float]) -> Connection:
        """Try once. The handshake adds its deadline to `deadlines`."""
        loop, dialled_at = asyncio.get_running_loop(), monotonic()
        # asyncio sends small pieces at once only if the socket says that it is TCP.
        sock = socket.socket(address.family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            sock.setblocking(False)
            async with asyncio.timeout(timeout):
                await loop.sock_connect(sock, address.sockaddr)
        except BaseException:
            sock.close()
            raise
        # From here on the loop closes the socket. If this did too, the loop would mistake the next socket for this one.
        if tls is None:
            _, connection = await loop.create_connection(_EventLoopConnection, sock=sock)
        else:
            timeout = tls.timeout_after(dialled_at)
            deadlines.append(monotonic() + timeout)
            with _handshake():
                async with asyncio.timeout(timeout):
                    _, connection = await loop.create_connection(
                        _EventLoopConnection, sock=sock, ssl=tls.context, server_hostname=tls.name
                    )
        return connection

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await (asyncio.to_thread(time.sleep, seconds) if is_frozen() else asyncio.sleep(seconds))

    async def finish(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Carry this out, even when the caller is cancelled meanwhile."""
        await asyncio.shield(coroutine)


class _EventLoopConnection(asyncio.Protocol):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: Any = None
        self._parser = ResponseParser()
        self._response: asyncio.Future[Response | None] | None = None
        self.is_open = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self.is_open = transport, True

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        if self._response is not None and not self._response.done():
            if exc is not None:
                self._response.set_exception(exc)
            else:
                self._settle(self._parser.end)

    def send_request(self, request: bytes) -> None:
        if not self.is_open:
            raise ConnectionResetError("the server closed the connection")
        self._parser, self._response = ResponseParser(), self._loop.create_future()
        self._transport.write(request)

    async def read_response(self, timeout: float) -> Response | None:
        assert self._response is not None
        if not self._response.done():
            # `asyncio.wait` would cost another iteration of the event loop.
            timer = self._loop.call_later(timeout, self._time_out, self._response)
            try:
                await self._response
            finally:
                timer.cancel()
        return self._response.result() if self._response.done() else None

    def _time_out(self, awaited: asyncio.Future[Response | None]) -> None:
        if not awaited.done():
            self._response = self._loop.create_future()
            awaited.set_result(None)

    def close(self) -> None:
        self.is_open = False
        if self._response is not None and not self._response.cancel() and not self._response.cancelled():
            # Its caller has given up before: asyncio would complain that nobody looks at the error.
            self._response.exception()
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        if self._response is not None and not self._response.done():
            self._settle(lambda: self._parser.feed(data))

    def _settle(self, read: Any) -> None:
        assert self._response is not None
        try:
            response = read()
        except ConnectionError as error:
            self._response.set_exception(error)
            self.close()
            return
        if response is not None:
            self.is_open = self.is_open and response.keeps_open
            self._response.set_result(response)
