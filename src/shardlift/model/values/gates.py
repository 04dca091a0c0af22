"""Parsers for gate limits, such as `heap_percent=85` or `heap<=85%, search_latency=0.2s`."""

import re

from shardlift.model.values import InvalidValueError, match_keyword, normalize_keyword, require_short_input
from shardlift.model.values.numbers import parse_duration, parse_number, parse_percent

LIMITS = ("search_latency_ms", "write_latency_ms", "rejections", "heap_percent", "disk_percent")
GATE_NAMES = (*LIMITS, "on_breach", "wait_timeout_s")
_BY_SPELLING = {normalize_keyword(name): name for name in GATE_NAMES}
_BY_SPELLING |= {
    spelling.rpartition("-")[0]: name
    for spelling, name in _BY_SPELLING.items()
    if spelling.endswith(("-ms", "-s", "-percent"))
}
_NAMED = re.compile(r"(?:^|[ ,;])([a-z][\w-]{0,40}) ?<?=", re.IGNORECASE)


def normalize_gate_name(typed: str) -> str:
    """Return the canonical name of a gate, with or without its unit suffix. Unknown names are returned unchanged."""
    return _BY_SPELLING.get(match_keyword(typed, _BY_SPELLING), typed)


def parse_gate_pairs(text: str) -> list[tuple[str, str]]:
    """Split text into (gate name, value) pairs, allowing decimal commas as in `85,5`. Raises InvalidValueError."""
    before, *parts = _NAMED.split(" ".join(require_short_input(text).split()))
    if before or not parts:
        raise InvalidValueError(f"{require_short_input(text)!r} is not NAME=VALUE", "write it as search_latency_ms=200")
    return [
        (normalize_gate_name(name), value.strip(" ,;")) for name, value in zip(parts[::2], parts[1::2], strict=True)
    ]


def parse_gate_limit(name: str, value: object) -> float:
    """Parse a gate's limit in the unit given by the suffix of its name. Raises InvalidValueError."""
    if name.endswith("_percent"):
        return parse_percent(value)
    return parse_duration(value, name.rpartition("_")[2]) if name.endswith(("_ms", "_s")) else parse_number(value)
