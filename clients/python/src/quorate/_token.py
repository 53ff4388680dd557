"""A client's access token: where it comes from, how it is replaced, and how it stays out of texts.

The heartbeat process runs this file, too: it imports nothing of the package but `_background`.
"""

import os
import re
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from ._background import BackgroundCall

#: The statuses after which another token may help. A cluster that was closed returns 403 to a token without a pin.
REFUSALS = (401, 403)
#: Stands in a text where a secret stood.
HIDDEN = "[hidden]"

#: How much of a token's file is read, characters.
_FILE_MAX = 1 << 16
#: How long a refused call waits for the file, which may be on a hung mount, s.
_READ_TIMEOUT = 2.0
#: The shortest token that a server accepts.
_LENGTH_MIN = 16

_PINNED = re.compile(r"q1_([a-z2-7]{52})_(.+)")
_CLUSTER_TOKEN = re.compile(r"q[01]_[a-z0-9_]{32,}", re.IGNORECASE)
#: Cluster keys are hexadecimal. A token of an access file is any text, so a long name that is no usual path may be one.
_MAYBE_SECRET = re.compile(r"[0-9a-f]{32,}|^(?!/)[^.]{16,}$", re.IGNORECASE)


class Secret(str):
    """An access token, or empty for none. Its `repr` hides it: debuggers and error trackers show local variables."""

    @cached_property
    def pin(self) -> str:
        """The pin in a token `q1_PIN_SECRET`; empty for other tokens."""
        found = _PINNED.match(self)
        return found[1] if found else ""

    def __repr__(self) -> str:
        return HIDDEN if self else "''"


class AccessToken:
    """The token that a client sends. Threads share it."""

    def __init__(self, text: str, file: str | None = None) -> None:
        #: The token for the next call.
        self.current = Secret(text)
        #: The absolute path of the file that `renew` reads.
        self.file = file
        self._reload = BackgroundCall(self._read_file)

    def __reduce__(self) -> tuple[Any, ...]:
        return AccessToken, (self.current, self.file)

    @classmethod
    def of(cls, text: str | None, file: str | os.PathLike[str] | None) -> AccessToken:
        """Check the arguments; without them, `QUEUE_ACCESS_TOKEN` counts, then `QUEUE_ACCESS_TOKEN_FILE`.

        Raises `ValueError`, or `OSError` for a file that can't be read. Neither shows a token.
        """
        if text is not None and file:
            raise ValueError("set either access_token or access_token_file, not both")
        if text is None and not file:
            text = os.environ.get("QUEUE_ACCESS_TOKEN", "").strip() or None
            file = os.environ.get("QUEUE_ACCESS_TOKEN_FILE")
        if text is not None or not file:
            return cls(_checked(text or "", "access_token (QUEUE_ACCESS_TOKEN)"))
        setting, path = f"access_token_file (QUEUE_ACCESS_TOKEN_FILE): {shown_name(os.fspath(file))}", Path(file)
        try:
            # A pipe has its token only once. Links are followed at each read, because Kubernetes replaces a secret by one.
            return cls(_checked(_read(path), setting), str(path.absolute()) if path.is_file() else None)
        except OSError as error:
            hint = ". It must be a file's name; the token itself belongs in QUEUE_ACCESS_TOKEN" if HIDDEN in setting else ""
            unreadable = OSError(error.errno, f"{setting} can't be read: {error.strerror}{hint}")
        # Outside `except`, or the first error would come along, with the name.
        raise unreadable

    def renew(self, used: Secret, *, is_refused: bool) -> bool:
        """Read the file again after a call with `used` has failed. Returns whether there is another token now.

        Only a refused call waits for the file: a reconnect must not.
        """
        if self.file and self.current == used:
            self._reload.start(is_awaited=is_refused)
            if is_refused:
                self._reload.wait(_READ_TIMEOUT)
        return self.current != used

    def _read_file(self) -> None:
        assert self.file
        # While the file is being replaced, it may be missing or empty.
        with suppress(OSError, ValueError):
            self.current = Secret(_checked(_read(Path(self.file)), self.file)) or self.current

    def advice(self) -> str:
        """Say what to do about a refused token."""
        if self.file:
            return f"Write a valid token into {shown_name(self.file)}."
        return "Give the client a valid token: QUEUE_ACCESS_TOKEN or QUEUE_ACCESS_TOKEN_FILE."

    def masked(self, text: str) -> str:
        """Return a text without this token, and without any token of a cluster."""
        token = self.current
        secret = token.split("_", 2)[2] if token.pin else token.removeprefix("q0_")
        text = without_tokens(text)
        return text.replace(secret, HIDDEN) if len(secret) >= _LENGTH_MIN else text


def without_tokens(text: str) -> str:
    """Return a text without anything that `queue token create` may have made."""
    return _CLUSTER_TOKEN.sub(HIDDEN, text)


def shown_name(name: str) -> str:
    """Return a file's name for a message. A user may have given a token or a key in its place."""
    return name if os.path.lexists(name) else _MAYBE_SECRET.sub(HIDDEN, without_tokens(name.strip()))


def _read(file: Path) -> str:
    with file.open(encoding="utf-8-sig", errors="replace") as opened:
        return opened.read(_FILE_MAX)


def _checked(text: str, setting: str) -> Secret:
    text = Secret(text.strip())
    if not (text.isascii() and text.isprintable()):
        raise ValueError(f"{setting} contains invalid characters; it must be only the token, on one line")
    # Without its pin, the token would be sent in clear.
    if not text.pin and any(found[1] == "1" for found in _CLUSTER_TOKEN.findall(text)):
        raise ValueError(f"{setting} has a malformed token: it must be q1_PIN_SECRET alone, without quotes or `Bearer`")
    return text
