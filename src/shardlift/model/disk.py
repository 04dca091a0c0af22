"""Pure functions that interpret disk watermark settings the way the engines do.

A watermark is either a usage ratio (`85%`, `0.85`) or a minimum of free space (`50gb`). In versions that have
`max_headroom`, it caps the free space that a ratio requires (DiskThresholdSettings in both engines).
"""

from __future__ import annotations

from shardlift.model.observation import ClusterSettings
from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import size

_DISK = "cluster.routing.allocation.disk."
WATERMARK_LOW = f"{_DISK}watermark.low"
_HIGH = f"{_DISK}watermark.high"
_FLOOD = f"{_DISK}watermark.flood_stage"
_LOW_DEFAULT, _HIGH_DEFAULT, _FLOOD_DEFAULT = "85%", "90%", "95%"  # the same in all versions of both engines


def size_bytes(text: str) -> int | None:
    """Convert a size such as `50gb`, `1.5t` or `1024` to bytes, or return None if it is invalid or negative.

    Units are powers of 1024.
    """
    try:
        found = size(text)
    except WrongValueError:
        return None
    return found if found >= 0 else None


def thresholds_enabled(settings: ClusterSettings) -> bool:
    """Return whether the engine enforces disk watermarks."""
    return (settings.effective(f"{_DISK}threshold_enabled") or "true").strip().lower() != "false"


def watermark_low(settings: ClusterSettings) -> str:
    """Return the effective low watermark as a string."""
    return (settings.effective(WATERMARK_LOW) or _LOW_DEFAULT).strip()


def free_at_low(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the low watermark, or None if the setting is invalid."""
    return _free_at(settings, WATERMARK_LOW, watermark_low(settings), total_bytes)


def free_at_high(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the high watermark, or None if the setting is invalid."""
    return _free_at(settings, _HIGH, (settings.effective(_HIGH) or _HIGH_DEFAULT).strip(), total_bytes)


def free_at_flood_stage(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the flood stage, or None if the setting is invalid.

    Above the flood stage, the engine blocks writes to every index with a shard on the node.
    """
    return _free_at(settings, _FLOOD, (settings.effective(_FLOOD) or _FLOOD_DEFAULT).strip(), total_bytes)


def _free_at(settings: ClusterSettings, watermark: str, text: str, total_bytes: int) -> int | None:
    share = _share(text)
    if share is None:
        return size_bytes(text)
    free = total_bytes - int(total_bytes * share)
    headroom = _headroom(settings, watermark)
    return free if headroom is None else min(free, headroom)


def _headroom(settings: ClusterSettings, watermark: str) -> int | None:
    """Return a watermark's `max_headroom` in bytes. The default applies only if the watermark is not set explicitly."""
    key, set_by_hand = f"{watermark}.max_headroom", {**settings.persistent, **settings.transient}
    text = set_by_hand.get(key) or ("" if watermark in set_by_hand else settings.defaults.get(key, ""))
    return size_bytes(text)


def _share(text: str) -> float | None:
    try:
        share = float(text.removesuffix("%")) / 100 if text.endswith("%") else float(text)
    except ValueError:
        return None
    return share if 0 <= share <= 1 else None
