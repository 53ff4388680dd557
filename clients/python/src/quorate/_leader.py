"""Sends the writes of jobs straight to the leader, if it is among the client's servers.

Responses name their server and its leader, so the spelling of addresses doesn't matter. All other calls stay at the client's
current server: a follower carries long polls through a failover, and reports that a hung leader is replaced.
"""

from typing import NamedTuple

from ._clock import monotonic
from ._http import Response
from ._token import REFUSALS

#: The paths that add, claim or finish jobs.
JOB_WRITES = frozenset(f"/work/{verb}{end}" for verb in ("add", "claim", "complete", "fail") for end in ("", "_batch"))
#: The largest body that a blocking client sends directly, bytes. A larger one could block while the leader hangs.
BLOCKING_BYTES_MAX = 64 << 10
#: How long a server may take to say who leads, s. A more distant leader isn't called directly.
ASK_TIMEOUT = 0.1
#: A call with less time left stays at the follower, because it couldn't return there from a silent leader, s.
TIME_LEFT_MIN = 2.0
#: How often the follower is asked who leads while the leader is silent, until the first health check, s.
WATCH_INTERVAL = 0.05
#: The pause after a follower hasn't responded, s. Each such request costs it a new connection, and delays a write.
_WATCH_PAUSE = 1.0
#: How many writes go through a follower before a search. A short program would gain nothing from one.
_SEARCH_AFTER_WRITES = 16
#: The pauses between two searches for the same leader, s: the first, and the longest.
_SEARCH_PAUSE_MIN, _SEARCH_PAUSE_MAX = 5.0, 600.0


class Role(NamedTuple):
    """A server's cluster, the leader that it names, and whether that is the server itself."""

    cluster: str
    leader: str
    leads: bool

    @classmethod
    def of(cls, response: Response) -> Role | None:
        """Return the role in a response; `None` if its server knows no leader, is unavailable or refuses this client."""
        cluster, leader = response.headers.get("x-queue-cluster"), response.headers.get("x-queue-leader")
        # A token's rate limits apply to each server, so a limited client returns to its follower.
        if not cluster or not leader or response.status >= 500 or response.status in REFUSALS or response.status == 429:
            return None
        return cls(cluster, leader, response.headers.get("x-queue-node") == leader)


class LeaderSearch:
    """Limits how often the calls of a client ask who leads. A race between threads costs only an extra request."""

    def __init__(self) -> None:
        self._leader, self._writes, self._pause = "", 0, 0.0
        self._searched_at = self._next_watch = float("-inf")

    def count_write(self, leader: str) -> bool:
        """Count a write that a follower forwards to this leader. Return whether the caller must search now."""
        if leader != self._leader:
            self._leader, self._writes, self._pause = leader, 0, 0.0
        self._writes += 1
        if is_due := self._writes >= _SEARCH_AFTER_WRITES and monotonic() - self._searched_at >= self._pause:
            self._writes, self._searched_at = 0, monotonic()
            self._pause = min(max(self._pause * 2, _SEARCH_PAUSE_MIN), _SEARCH_PAUSE_MAX)
        return is_due

    def take_watch(self) -> bool:
        """Return whether it is the caller's turn to ask the follower about a silent leader."""
        if is_due := monotonic() >= self._next_watch:
            self._next_watch = monotonic() + _WATCH_PAUSE
        return is_due

    def note_watch_response(self, asked_at: float) -> None:
        """Bring the next turn forward, because the follower has responded."""
        self._next_watch = asked_at + WATCH_INTERVAL
