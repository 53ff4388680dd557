"""HTTP messages, and a proxy that can inspect, change and drop them."""

import asyncio
import json
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import BinaryIO, Self

from .network import HOST, address_of, serve


@dataclass
class Message:
    """An HTTP/1.1 request or response. The names of its headers are in lower case."""

    first_line: str
    headers: dict[str, str]
    body: bytes

    @classmethod
    def with_json(cls, first_line: str, body: object) -> Self:
        """Return a message with a JSON body, or without a body for `None`."""
        headers = {"content-type": "application/json"}
        if not first_line.startswith("HTTP/"):
            headers["host"] = HOST
        text = "" if body is None else json.dumps(body)
        return cls(first_line, headers, text.encode())

    @classmethod
    def error(cls, code: str) -> Self:
        """Return a retryable error of a server."""
        body = {"error": code, "code": code, "retryable": True, "applied": "no", "details": {"retry_after_ms": 100}}
        return cls.with_json("HTTP/1.1 503 Service Unavailable", body)

    @classmethod
    def read(cls, stream: BinaryIO) -> Self:
        """Read a message. Raises `ConnectionError` at the end of the stream."""
        head = []
        while line := stream.readline().strip():
            head.append(line)
        if not head:
            raise ConnectionError
        message = cls._from_head(head)

        message.body = stream.read(message._content_length)
        if message.headers.pop("transfer-encoding", None):
            while chunk := stream.read(int(stream.readline(), 16) + 2)[:-2]:
                message.body += chunk
        return message

    @classmethod
    async def receive(cls, reader: asyncio.StreamReader) -> Self | None:
        """Read a message that isn't chunked. Returns `None` at the end of the stream."""
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            message = cls._from_head(head.strip().splitlines())
            message.body = await reader.readexactly(message._content_length)
        except asyncio.IncompleteReadError, ConnectionError:
            return None
        return message

    @classmethod
    def _from_head(cls, lines: list[bytes]) -> Self:
        first_line, *header_lines = (line.decode() for line in lines)
        headers = {}
        for line in header_lines:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()

        # The body is forwarded with the head, so the server must not send `100 Continue`.
        headers.pop("expect", None)
        return cls(first_line, headers, b"")

    @property
    def _content_length(self) -> int:
        return int(self.headers.get("content-length", 0))

    def __bytes__(self) -> bytes:
        headers = self.headers | {"content-length": str(len(self.body))}
        header_lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"{self.first_line}\r\n{header_lines}\r\n".encode() + self.body

    def calls(self, verb: str) -> bool:
        """Return whether this is a request for `/work/VERB` or `/work/VERB_batch`."""
        path = self.first_line.split()[1].partition("?")[0]
        return path in (f"/work/{verb}", f"/work/{verb}_batch")


class Proxy:
    """Forwards a client's requests. A hook that raises `ConnectionError` closes the connection instead."""

    def __init__(self, server: socket.socket, upstream_port: int) -> None:
        self.address = address_of(server)
        #: May return a response, so that the server doesn't get the request.
        self.on_request: Callable[[Message], Message | None] = lambda _: None
        #: May change or delay the response to a request.
        self.on_response: Callable[[Message, Message], object] = lambda *_: None
        self._upstream_port = upstream_port
        self._connections: list[socket.socket] = []
        serve(server, self._forward)

    def disconnect(self) -> None:
        """Close all of the client's connections."""
        while self._connections:
            with suppress(OSError):
                self._connections.pop().shutdown(socket.SHUT_RDWR)

    def _forward(self, client: socket.socket) -> None:
        self._connections.append(client)
        with (
            socket.create_connection((HOST, self._upstream_port)) as server,
            client.makefile("rb") as requests,
            server.makefile("rb") as responses,
        ):
            while True:
                request = Message.read(requests)
                response = self.on_request(request)
                if response is None:
                    server.sendall(bytes(request))
                    # The server must notice when the client abandons a long poll.
                    readable, _, _ = select.select([client, server], [], [])
                    if client in readable:
                        return
                    response = Message.read(responses)
                    self.on_response(request, response)

                client.sendall(bytes(response))
                if request.headers.get("connection") == "close" or request.first_line.endswith("1.0"):
                    return
