"""Parsers for gate limits, such as `heap_percent=85` or `Heap-Percent: 85 %, search_latency <= 0.2s`."""

from __future__ import annotations

import re

from shardlift.model.values import WrongValueError, match_keyword, short, spelled
from shardlift.model.values.numbers import duration, number, percent

LIMITS = ("search_latency_ms", "write_latency_ms", "rejections", "heap_percent", "disk_percent")
GATE_NAMES = (*LIMITS, "on_breach", "wait_timeout_s")
_BY_SPELLING = {spelled(name): name for name in GATE_NAMES}
_BY_SPELLING |= {
    word.rpartition("-")[0]: name for word, name in _BY_SPELLING.items() if word.endswith(("-ms", "-s", "-percent"))
}
_NAMED = re.compile(r"(?:^|[ ,;])([a-z][\w-]{0,40}) ?(?:<=|==|[=:\u2264])", re.IGNORECASE)


def gate_name(typed: str) -> str:
    """Return the canonical name of a gate, with or without its unit suffix. Unknown names are returned unchanged."""
    return _BY_SPELLING.get(match_keyword(typed, _BY_SPELLING), typed)


def gate_pairs(text: str) -> list[tuple[str, str]]:
    """Split text into (gate name, value) pairs, allowing decimal commas as in `85,5`. Raises WrongValueError."""
    before, *parts = _NAMED.split(" ".join(short(text).split()))
    if before or not parts:
        raise WrongValueError(f"{short(text)!r} is not NAME=VALUE", "write it as search_latency_ms=200")
    return [(gate_name(name), value.strip(" ,;")) for name, value in zip(parts[::2], parts[1::2], strict=True)]


def gate_limit(name: str, value: object) -> float:
    """Parse a gate's limit in the unit given by the suffix of its name. Raises WrongValueError."""
    if name.endswith("_percent"):
        return percent(value)
    return duration(value, name.rpartition("_")[2]) if name.endswith(("_ms", "_s")) else number(value)
