"""Sends the output of jobs from the heartbeat process, so that a busy or crashed worker loses none of it."""

import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

from ._clock import monotonic
from ._heartbeat_connection import ConnectionSettings, HeartbeatConnection
from ._output_buffer import Chunk, OutputBuffer

#: The limits of one request.
_REQUEST_BYTES_MAX, _ITEMS_MAX = 256 << 10, 1000
#: How often the output of running jobs is sent, and how often the sender checks for pieces to resend, s.
_INTERVAL, _POLL_INTERVAL = 1.0, 0.1
#: The pause after a request, so that the jobs that end meanwhile share the next one, s.
_GATHER_WINDOW = 0.01
#: The first and the longest pause after a piece wasn't stored, s.
_BACKOFF_MIN, _BACKOFF_MAX = 0.25, 8.0
#: The output of an ended job is given up when the servers have dropped it this often in a row.
_DROPS_MAX = 8
#: How long a worker that ends waits for its output, s.
FLUSH_TIMEOUT = 3.0
#: How long the output of jobs that are no longer held is kept, s, and how much of it, bytes.
_KEPT_FOR, _KEPT_BYTES_MAX = 600.0, 64 << 20
#: About what a buffer takes beside its text, and the most output that goes before that of noisier jobs, bytes.
_OVERHEAD_BYTES, _SMALL_BYTES = 1 << 10, 16 << 10
#: For how many ended attempts the length of the output is remembered.
_OFFSETS_MAX = 10_000

#: A token, its buffer, and the chunks of one item.
_Piece = tuple[int, OutputBuffer, list[Chunk]]


class OutputSender:
    """The buffers of all jobs, and the thread that empties them. No job waits for it."""

    def __init__(self, access: ConnectionSettings, is_held: Callable[[int], bool]) -> None:
        self._access, self._is_held = access, is_held
        #: By token.
        self._buffers: dict[int, OutputBuffer] = {}
        #: Where late lines continue. The worker's own count is too high if colours or tokens were removed.
        self._offsets: dict[int, int] = {}
        self._has_thread = self._is_sending = False
        #: When the pause after a refused request ends.
        self._paused_until = 0.0
        #: When the output of running jobs is next sent.
        self._tick_at = 0.0
        self._changed = threading.Condition()

    def write(self, job: str, token: int, text: str, bytes_before: int) -> None:
        """Take what a job has printed. If its earlier output is forgotten here, this continues after `bytes_before`."""
        with self._changed:
            if (buffer := self._buffers.get(token)) is None:
                offset = self._offsets.pop(token, bytes_before)
                buffer = self._buffers[token] = OutputBuffer(job, offset, self._access.token.masked)
                if len(self._buffers) == 1:
                    self._changed.notify_all()
            buffer.write(text)
            buffer.printed_at = monotonic()
            if not self._has_thread:
                self._has_thread = True
                threading.Thread(target=self._run, daemon=True).start()

    def end(self, tokens: Iterable[int]) -> None:
        """Note that these attempts have ended, and wake the sender for their remaining output."""
        with self._changed:
            for token in self._buffers.keys() & tokens if self._buffers else ():
                self._buffers[token].end()
                self._changed.notify_all()

    def flush(self, *, ends_all: bool = False) -> None:
        """Wait until the output of the attempts that have ended is stored or refused, for a few seconds at most."""

        def is_over() -> bool:
            waiting = (it for it in self._buffers.values() if it.has_ended and it.drops <= 2)
            return monotonic() < self._paused_until or not (self._is_sending or any(waiting))

        with self._changed:
            self.end(list(self._buffers) if ends_all else ())
            self._changed.wait_for(is_over, FLUSH_TIMEOUT)

    def _run(self) -> None:
        connection = HeartbeatConnection(self._access)
        self._tick_at = monotonic() + _INTERVAL
        while True:
            with self._changed:
                while not (pieces := self._due_pieces()):
                    self._changed.wait(_POLL_INTERVAL if self._buffers else None)
                self._is_sending = True
                items = [_item(*piece) for piece in pieces]

            response = connection.call("/work/logs", {"items": items})

            with self._changed:
                self._is_sending = False
                is_stored = self._note(pieces, items, response)
                self._changed.notify_all()
            time.sleep(_GATHER_WINDOW if is_stored else _POLL_INTERVAL)

    def _due_pieces(self) -> list[_Piece]:
        if monotonic() >= self._tick_at:
            self._tick()
            self._tick_at = monotonic() + _INTERVAL
        return self._pieces() if monotonic() >= self._paused_until else []

    def _tick(self) -> None:
        now, kept_bytes = monotonic(), 0
        for token, buffer in reversed(list(self._buffers.items())):
            buffer.tick()
            if buffer.has_ended or not self._is_held(token):
                kept_bytes += buffer.size + _OVERHEAD_BYTES
                if kept_bytes > _KEPT_BYTES_MAX or now - buffer.printed_at > _KEPT_FOR or now < self._paused_until:
                    self._forget(token, buffer)

    def _forget(self, token: int, buffer: OutputBuffer) -> None:
        self._buffers.pop(token, None)
        self._offsets[token] = buffer.offset
        if len(self._offsets) > _OFFSETS_MAX:
            del self._offsets[next(iter(self._offsets))]

    def _pieces(self) -> list[_Piece]:
        """Take the pieces of the next request: short output and last lines first, and then in turns."""
        now, free = monotonic(), _REQUEST_BYTES_MAX
        pieces: list[_Piece] = []
        due = [(token, it) for token, it in self._buffers.items() if it.retry_at <= now]
        due.sort(key=lambda it: (it[1].size > _SMALL_BYTES and (it[1].is_end_stored or not it[1].has_ended), it[1].sent_at))
        for token, buffer in due:
            if len(pieces) < _ITEMS_MAX and (chunks := buffer.take(free)):
                pieces.append((token, buffer, chunks))
                free, buffer.sent_at = free - (chunks[-1].end - chunks[0].start), now
        return pieces

    def _note(self, pieces: list[_Piece], items: list[dict[str, Any]], response: tuple[int, dict[str, Any]] | None) -> bool:
        """Handle a response. Returns whether all pieces are stored."""
        status, body = response or (0, {})
        if status not in (0, 200, 401, 429):
            self._paused_until = monotonic() + _BACKOFF_MAX  # A prompt retry would be refused too.
        receipts = body.get("items", ()) if status == 200 else ()
        for index, (token, buffer, chunks) in enumerate(pieces):
            receipt = receipts[index] if index < len(receipts) else {}
            if is_stored := receipt.get("status") == "stored":
                buffer.drops, buffer.is_end_stored = (
                    0,
                    buffer.is_end_stored or (items[index]["last"] and buffer.is_last(chunks)),
                )
            else:
                buffer.put_back(chunks)
                buffer.retry_at = monotonic() + min(_BACKOFF_MIN * 2 ** min(buffer.drops, 9), _BACKOFF_MAX)
                buffer.drops += 1
            is_given_up = "code" in receipt or (receipt and buffer.has_ended and buffer.drops >= _DROPS_MAX)
            if is_given_up or (is_stored and buffer.is_end_stored and buffer.is_empty):
                self._forget(token, buffer)
        return not any(buffer.drops for _, buffer, _ in pieces)


def _item(token: int, buffer: OutputBuffer, chunks: list[Chunk]) -> dict[str, Any]:
    text = "".join(it.text for it in chunks)
    return {"work_id": buffer.job, "token": token, "offset": chunks[0].start, "text": text, "last": buffer.is_last(chunks)}
