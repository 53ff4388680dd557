"""An incremental parser of HTTP/1.1 responses."""

from typing import NamedTuple


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    #: By lower-case name.
    headers: dict[str, str]
    body: bytes

    @property
    def keeps_open(self) -> bool:
        """Whether another request can follow on the same connection."""
        return self.headers.get("connection", "").lower() != "close"


class WrongServerError(ConnectionError):
    """What responds there is no server of the queue."""


class HandshakeError(ConnectionError):
    """A server or a balancer accepted the connection, and then ended it or said nothing."""


class Request(bytes):
    """A request as it is sent. Its `repr` has only the first line, because a header has the access token."""

    def __repr__(self) -> str:
        return repr(self.partition(b"\r\n")[0])


class ResponseParser:
    """Reads one response."""

    def __init__(self) -> None:
        self._received = bytearray()
        self._head: tuple[int, dict[str, str]] | None = None
        self._chunks: list[bytes] = []

    def feed(self, data: bytes) -> Response | None:
        """Take a piece, and return the response once it is complete. Raises `WrongServerError` for what isn't HTTP."""
        self._received += data
        try:
            return self._read()
        except ValueError, IndexError:
            start = bytes(self._received[:60]).decode("latin-1")
            raise WrongServerError(f"the server responded with {start!r}, which isn't HTTP") from None

    def end(self) -> Response:
        """Return a response whose body ends with the connection (RFC 9112 §6.3). Raises `ConnectionError` if truncated."""
        if self._head is not None and not {"content-length", "transfer-encoding"} & self._head[1].keys():
            return Response(*self._head, bytes(self._received))._replace(headers=self._head[1] | {"connection": "close"})
        raise ConnectionResetError("the server closed the connection")

    def _read(self) -> Response | None:
        while self._head is None:
            end = self._received.find(b"\r\n\r\n")
            if end < 0:
                if not b"HTTP/".startswith(self._received[:5]) and self._received[:5] != b"HTTP/":
                    raise ValueError
                return None
            first, *lines = self._received[:end].decode("latin-1").split("\r\n")
            version, status, *_ = first.split(" ", 2)
            if not version.startswith("HTTP/1."):
                raise ValueError
            pairs = (line.partition(":") for line in lines)
            del self._received[: end + 4]
            # A proxy may send interim responses (1xx) before the one that counts.
            if int(status) >= 200:
                self._head = (int(status), {name.strip().lower(): value.strip() for name, _, value in pairs})
        status_, headers = self._head
        if headers.get("transfer-encoding", "").lower() == "chunked":
            return self._read_chunks()
        if status_ in (204, 304):
            return Response(status_, headers, b"")
        if "content-length" not in headers:
            return None
        length = int(headers["content-length"])
        return Response(status_, headers, bytes(self._received[:length])) if len(self._received) >= length else None

    def _read_chunks(self) -> Response | None:
        while (end := self._received.find(b"\r\n")) >= 0:
            size = int(self._received[:end].split(b";")[0], 16)
            if len(self._received) < end + 2 + size + 2:
                return None
            self._chunks.append(bytes(self._received[end + 2 : end + 2 + size]))
            del self._received[: end + 2 + size + 2]
            if size == 0:
                assert self._head is not None
                return Response(*self._head, b"".join(self._chunks))
        return None
