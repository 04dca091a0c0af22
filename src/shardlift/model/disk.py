"""Disk watermarks as the engines read them from their settings. Pure.

A watermark is a used share (`85%`, `0.85`) or the bytes that must stay free (`50gb`). Where a version has
`max_headroom`, a share never keeps more than that free (DiskThresholdSettings of both engines).
"""

from __future__ import annotations

from shardlift.model.observation import ClusterSettings
from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import size

_DISK = "cluster.routing.allocation.disk."
WATERMARK_LOW = f"{_DISK}watermark.low"
_HIGH = f"{_DISK}watermark.high"
_FLOOD = f"{_DISK}watermark.flood_stage"
_LOW_DEFAULT, _HIGH_DEFAULT, _FLOOD_DEFAULT = "85%", "90%", "95%"  # of both engines, all versions


def size_bytes(text: str) -> int | None:
    """`50gb`, `1.5t` or `1024` in bytes (units are powers of 1024); None for anything else, -1 too."""
    try:
        found = size(text)
    except WrongValueError:
        return None
    return found if found >= 0 else None


def thresholds_enabled(settings: ClusterSettings) -> bool:
    """Whether the engine heeds watermarks at all."""
    return (settings.effective(f"{_DISK}threshold_enabled") or "true").strip().lower() != "false"


def watermark_low(settings: ClusterSettings) -> str:
    """The low watermark in force, as text."""
    return (settings.effective(WATERMARK_LOW) or _LOW_DEFAULT).strip()


def free_at_low(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Bytes that are free on a disk of that size at the low watermark; None when its value cannot be read."""
    return _free_at(settings, WATERMARK_LOW, watermark_low(settings), total_bytes)


def free_at_high(settings: ClusterSettings, total_bytes: int) -> int | None:
    """The same at the high watermark."""
    return _free_at(settings, _HIGH, (settings.effective(_HIGH) or _HIGH_DEFAULT).strip(), total_bytes)


def free_at_flood_stage(settings: ClusterSettings, total_bytes: int) -> int | None:
    """The same at the flood stage, above which the engine blocks writes to each index with a shard on the node."""
    return _free_at(settings, _FLOOD, (settings.effective(_FLOOD) or _FLOOD_DEFAULT).strip(), total_bytes)


def _free_at(settings: ClusterSettings, watermark: str, text: str, total_bytes: int) -> int | None:
    share = _share(text)
    if share is None:
        return size_bytes(text)
    free = total_bytes - int(total_bytes * share)
    headroom = _headroom(settings, watermark)
    return free if headroom is None else min(free, headroom)


def _headroom(settings: ClusterSettings, watermark: str) -> int | None:
    """As set, or, as long as nobody has set the watermark itself, by default."""
    key, set_by_hand = f"{watermark}.max_headroom", {**settings.persistent, **settings.transient}
    text = set_by_hand.get(key) or ("" if watermark in set_by_hand else settings.defaults.get(key, ""))
    return size_bytes(text)


def _share(text: str) -> float | None:
    try:
        share = float(text.removesuffix("%")) / 100 if text.endswith("%") else float(text)
    except ValueError:
        return None
    return share if 0 <= share <= 1 else None
