"""Pure functions that interpret disk watermark settings the way the engines do.

A watermark is either a usage ratio (`85%`, `0.85`) or a minimum of free space (`50gb`). In versions that have
`max_headroom`, it caps the free space that a ratio requires (DiskThresholdSettings in both engines).
"""

from collections.abc import Callable

from shardlift.model.cluster_settings import ClusterSettings
from shardlift.model.observation import Disk
from shardlift.model.values import InvalidValueError
from shardlift.model.values.numbers import parse_size

Watermark = Callable[[ClusterSettings, int], int | None]

_DISK = "cluster.routing.allocation.disk."
WATERMARK_LOW = f"{_DISK}watermark.low"
_HIGH = f"{_DISK}watermark.high"
_FLOOD = f"{_DISK}watermark.flood_stage"
_LOW_DEFAULT, _HIGH_DEFAULT, _FLOOD_DEFAULT = "85%", "90%", "95%"  # the same in all versions of both engines


def parse_size_setting(text: str) -> int | None:
    """Convert a size such as `50gb`, `1.5t` or `1024` to bytes, or return None if it is invalid or negative.

    Units are powers of 1024.
    """
    try:
        size = parse_size(text)
    except InvalidValueError:
        return None
    return size if size >= 0 else None


def is_disk_threshold_enabled(settings: ClusterSettings) -> bool:
    """Return whether the engine enforces disk watermarks."""
    return (settings.get_effective_value(f"{_DISK}threshold_enabled") or "true").strip().lower() != "false"


def get_low_watermark(settings: ClusterSettings) -> str:
    """Return the effective low watermark as a string."""
    return (settings.get_effective_value(WATERMARK_LOW) or _LOW_DEFAULT).strip()


def get_low_watermark_headroom(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the low watermark, or None if the setting is invalid."""
    return _compute_headroom(settings, WATERMARK_LOW, get_low_watermark(settings), total_bytes)


def get_high_watermark_headroom(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the high watermark, or None if the setting is invalid."""
    return _compute_headroom(
        settings, _HIGH, (settings.get_effective_value(_HIGH) or _HIGH_DEFAULT).strip(), total_bytes
    )


def get_flood_stage_headroom(settings: ClusterSettings, total_bytes: int) -> int | None:
    """Return the free bytes left on a disk at the flood stage, or None if the setting is invalid.

    Above the flood stage, the engine blocks writes to every index with a shard on the node.
    """
    return _compute_headroom(
        settings, _FLOOD, (settings.get_effective_value(_FLOOD) or _FLOOD_DEFAULT).strip(), total_bytes
    )


def is_above_watermark(disk: Disk, watermark: Watermark, settings: ClusterSettings) -> bool:
    needed = watermark(settings, disk.total_bytes) if is_disk_threshold_enabled(settings) else None
    return needed is not None and disk.available_bytes <= needed


def _compute_headroom(settings: ClusterSettings, watermark: str, text: str, total_bytes: int) -> int | None:
    ratio = _parse_ratio(text)
    if ratio is None:
        return parse_size_setting(text)
    free = total_bytes - int(total_bytes * ratio)
    headroom = _get_max_headroom(settings, watermark)
    return free if headroom is None else min(free, headroom)


def _get_max_headroom(settings: ClusterSettings, watermark: str) -> int | None:
    """Return a watermark's `max_headroom` in bytes. The default applies only if the watermark is not set explicitly."""
    key = f"{watermark}.max_headroom"
    explicit = {**settings.persistent, **settings.transient}
    text = explicit.get(key) or ("" if watermark in explicit else settings.defaults.get(key, ""))
    return parse_size_setting(text)


def _parse_ratio(text: str) -> float | None:
    try:
        ratio = float(text.removesuffix("%")) / 100 if text.endswith("%") else float(text)
    except ValueError:
        return None
    return ratio if 0 <= ratio <= 1 else None
