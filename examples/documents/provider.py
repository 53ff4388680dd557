"""A mock provider of a language model, with a strict quota. Each word is a token."""

import math
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self

#: It accepts at most so many tokens within any so many seconds.
QUOTA, WINDOW = 6000, 3.0


class Provider(ThreadingHTTPServer):
    """Serves on loopback within a `with` block. After `outage_after` accepted calls, it is down for `outage` seconds."""

    request_queue_size = 64

    def __init__(self, port: int, *, outage: float = 0, outage_after: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.outage, self._outage_after, self._down_since = outage, outage_after, math.inf
        self._lock = threading.Lock()
        #: The time and the tokens of each accepted call.
        self._accepted: list[tuple[float, int]] = []
        #: The number of responses with each HTTP status.
        self.statuses: Counter[int] = Counter()

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def time_of(self, _key: str) -> float:
        """Return the time at which the call with this idempotency key counts."""
        return time.monotonic()

    def decide(self, key: str, tokens: int) -> tuple[int, int | None]:
        """Return a call's HTTP status and its `Retry-After`."""
        with self._lock:
            now, status, retry_after = self.time_of(key), 200, None
            if len(self._accepted) >= self._outage_after:
                self._down_since = min(self._down_since, now)
            recent = [(at, used) for at, used in self._accepted if now - WINDOW < at <= now]

            if self._down_since <= now < self._down_since + self.outage:
                status = 503
            elif tokens + sum(used for _, used in recent) > QUOTA:
                status, retry_after = 429, math.ceil(max((at for at, _ in recent), default=now) + WINDOW - now)
            else:
                self._accepted.append((now, tokens))
            self.statuses[status] += 1
            return status, retry_after

    def use_of_quota(self) -> float:
        """Return how full the window was on average, from the first call to the last."""
        first, last = self._accepted[0][0], self._accepted[-1][0]
        return sum(tokens * min(WINDOW, last - at) for at, tokens in self._accepted) / (QUOTA * (last - first))


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def do_POST(self) -> None:
        tokens = len(self.rfile.read(int(self.headers["Content-Length"])).split())
        status, retry_after = self.server.decide(self.headers["Idempotency-Key"], tokens)
        self.send_response_only(status)
        if retry_after is not None:
            self.send_header("Retry-After", str(retry_after))
        self.end_headers()
        self.wfile.write(f"{tokens} words".encode() if status == 200 else b"")
