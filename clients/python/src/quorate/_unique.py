"""The key of a job with `unique=True`. The TypeScript client makes the same key of the same payload."""

import hashlib
import json
from decimal import Decimal
from typing import Any

from ._json import encoded

#: JavaScript writes whole numbers below this without an exponent.
_DIGITS_BELOW = 1e21


def key_of(payload: Any) -> str:
    """Return the first 32 hex digits of the SHA-256 of a payload as compact JSON with sorted keys."""
    # The key is that of the payload as it is sent: there, all keys of objects are text.
    sent = json.loads(encoded({"payload": payload}), parse_float=_number)["payload"]
    text = json.dumps(sent, ensure_ascii=False, separators=(",", ":"), sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _number(text: str) -> int | float:
    """Read `1.0` as `1`, because JavaScript can't tell them apart."""
    number = float(text)
    return int(Decimal(text)) if number.is_integer() and abs(number) < _DIGITS_BELOW else number
