"""The output of one attempt that no server has stored yet. The heartbeat process runs this file: it imports no other."""

import re
from collections.abc import Callable
from typing import NamedTuple

#: The most unsent output, and how much a running job may send per second, bytes. Readers see a gap for what is lost.
_BYTES_MAX, _BYTES_PER_TICK = 4 << 20, 256 << 10
#: The most characters of a chunk, and of an unfinished line.
_CHUNK_MAX, _LINE_MAX = 16 << 10, 64 << 10

_ESCAPES = re.compile(
    r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~])|[\0-\x08\v\f\x0e-\x1f\x7f-\x9f]"
)
_TOKEN_START = re.compile(r"\bq(?:[01](?:_[\w-]*)?)?$")
_SURROGATES = re.compile("[\ud800-\udfff]")


def plain(text: str) -> str:
    """Return a text without control characters. A line that was redrawn has its last state."""
    text = _SURROGATES.sub("\ufffd", _ESCAPES.sub("", text))
    return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n")) if "\r" in text else text


class Chunk(NamedTuple):
    """A part of the output, with the offsets of its first byte and of the byte after it."""

    start: int
    end: int
    text: str


class OutputBuffer:
    """Turns what a job prints into plain, masked chunks, and keeps the newest of them."""

    def __init__(self, job: str, offset: int, mask: Callable[[str], str]) -> None:
        self.job, self.offset, self._mask = job, offset, mask
        self._line, self._allowance = "", 0
        self.chunks: list[Chunk] = []
        #: The bytes in `chunks`.
        self.size = 0
        self.has_ended = self.is_end_stored = False
        #: When the job last printed, when a piece was last sent, and the time before which none is sent.
        self.printed_at = self.sent_at = self.retry_at = 0.0
        #: How many pieces in a row the servers have dropped.
        self.drops = 0

    def write(self, text: str) -> None:
        """Take what the job has printed."""
        lines, newline, self._line = (self._line + text).rpartition("\n")
        self._push(lines + newline)
        self.is_end_stored = False
        if len(self._line) > _LINE_MAX:
            self._flush_line()

    def tick(self) -> None:
        """Take the unfinished line, and renew the allowance."""
        self._flush_line()
        self._allowance = _BYTES_PER_TICK

    def end(self) -> None:
        """Note that the attempt has ended."""
        self._push(self._line)
        self._line, self.has_ended = "", True

    def _flush_line(self) -> None:
        line = self._line
        if self.has_ended or ("\r" in line and not _TOKEN_START.search(plain(line[-256:]))):
            cut, line = len(line) + 1, line + "\n" * bool(line)
        else:
            # The last word may be the beginning of an access token, or of an escape sequence.
            cut = line.rfind(" ") + 1 if line[-1:].isalnum() or line[-1:] in "_-\x1b[;" else len(line)
            if len(line) - cut > _LINE_MAX:
                cuts = (len(line) - back for back in (256, 1024, 4096))
                cut = next((at for at in cuts if self._mask(line).startswith(self._mask(line[:at]))), len(line))
        self._push(line[:cut])
        self._line = line[cut:]

    def _push(self, text: str) -> None:
        text = self._mask(plain(text))
        for at in range(0, len(text), _CHUNK_MAX):
            part = text[at : at + _CHUNK_MAX]
            start, self.offset = self.offset, self.offset + len(part.encode())
            self.size += self.offset - start
            if self.chunks and self.chunks[-1].end == start and len(self.chunks[-1].text) + len(part) <= _CHUNK_MAX:
                start, _, before = self.chunks.pop()
                part = before + part
            self.chunks.append(Chunk(start, self.offset, part))
            while self.size > _BYTES_MAX:
                lost = self.chunks.pop(0)
                self.size -= lost.end - lost.start

    def take(self, bytes_max: int) -> list[Chunk]:
        """Remove the chunks of the next piece. After the attempt's end the newest go first: they have a failure's cause."""
        if self.has_ended and not (self.chunks or self.is_end_stored):
            return [Chunk(self.offset, self.offset, "")]
        taken: list[Chunk] = []
        side, left = (-1, bytes_max) if self.has_ended else (0, min(bytes_max, self._allowance))
        while self.chunks and (size := (it := self.chunks[side]).end - it.start) <= left:
            if taken and it.start != taken[-1].end and it.end != taken[-1].start:
                break
            taken.append(self.chunks.pop(side))
            left, self.size, self._allowance = left - size, self.size - size, self._allowance - size
        if not self.chunks:
            self._allowance = 0  # Later output waits for the next tick, so that it shares a request.
        return sorted(taken)

    def put_back(self, chunks: list[Chunk]) -> None:
        """Keep chunks that no server has stored."""
        self.chunks = sorted([*self.chunks, *(it for it in chunks if it.text)])
        self.size += chunks[-1].end - chunks[0].start

    def is_last(self, chunks: list[Chunk]) -> bool:
        """Return whether the output ends with these chunks."""
        return self.has_ended and chunks[-1].end == self.offset

    @property
    def is_empty(self) -> bool:
        """Whether all that the job has printed is stored."""
        return not (self.chunks or self._line)
